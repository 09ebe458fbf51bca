//! The checked configuration of a node, with defaults.

mod addresses;
mod cgroup;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use consensus_api::{EngineName, LeaseTiming, MEMBERS_MAX, NodeId, ReadMode, Timing, WriteQuorum};
use kv_core::memory::MemoryBudget;
use kv_machine::KvLimits;
use replica::SnapshotSettings;
use replica::transfer::TransferSettings;
use transport_quic::REPLICATION_STREAMS_MAX;

use crate::engine_options;
use crate::engines;
use crate::error::ServiceError;
use crate::pods::PodsConfig;
use crate::settings::Settings;
use crate::store::{self, StoreKind};
use crate::telemetry::Telemetry;
use addresses::Addresses;

/// Kubernetes expects a revision to stay readable for five minutes.
const HISTORY_AGE_MS_DEFAULT: u64 = 300_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeConfig {
    /// The value of `--engine`, which a node that joins may leave out. After a switch another engine may run.
    pub engine: Option<EngineName>,
    /// The values of `--engine-option`, each `NAME=VALUE`. They are checked as soon as the engine is known.
    pub engine_options: Vec<String>,
    pub node: NodeId,
    /// The listening address for peers.
    pub listen: SocketAddr,
    /// The listening address for HTTP.
    pub http: SocketAddr,
    /// The `host:port` at which peers reach this node. `None` means `listen`.
    pub advertise: Option<String>,
    /// The value of `--advertise-http`; see [`NodeConfig::advertised_http`].
    pub advertise_http: Option<String>,
    /// The address for etcd's API, if the node serves it.
    pub etcd: Option<SocketAddr>,
    /// The value of `--advertise-etcd`; see [`NodeConfig::advertised_etcd`].
    pub advertise_etcd: Option<String>,
    /// Whether other machines may connect without certificates.
    pub insecure: bool,
    /// The names under which clients may reach the HTTP server.
    pub http_names: Vec<String>,
    pub store: StoreKind,
    /// The data directory. A store in memory does not use it.
    pub data_dir: PathBuf,
    /// The `host:port` of each other founder.
    pub peers: BTreeMap<NodeId, String>,
    /// How to join a running cluster; `None` for a founder.
    pub join: Option<Join>,
    /// The set of pods that this node belongs to. Its start then chooses `node`, `peers` and `join`.
    pub pods: Option<PodsConfig>,
    /// The directory of the certificates. `None` means development certificates.
    pub tls_dir: Option<PathBuf>,
    pub reads: ReadMode,
    /// The value of `--write-quorum`. Without the flag, a node that restarts or joins uses its cluster's write quorum.
    pub write_quorum: WriteQuorum,
    /// Whether a write waits for the disk.
    pub sync: bool,
    /// An artificial delay of each write to the log, for experiments.
    pub log_delay: Duration,
    /// The number of replication streams to each peer.
    pub replication_streams: usize,
    pub telemetry: Telemetry,
    pub timing: Timing,
    pub request_timeout: Duration,
    pub etcd_progress_interval: Duration,
    pub limits: KvLimits,
    pub memory: MemoryBudget,
    /// The maximum total size of all keys and values.
    pub quota_bytes: Option<u64>,
    /// The maximum size of the history. `None` means a share of the disk or the memory; see [`crate::history`].
    pub history_bytes: Option<u64>,
    /// How long changes stay in the history beyond its base size.
    pub history_age: Duration,
    /// Whether `--history-mb` or `--history-age-ms` is set. If not, the age applies only with etcd's API.
    pub has_history_flag: bool,
    /// The maximum number of connections from one address. `None` means half of each listener's connections.
    pub connections_per_address: Option<usize>,
    pub snapshots: SnapshotSettings,
    /// Whether `--snapshot-bytes` is set. If not, the node adapts the default to its disk.
    pub has_snapshot_bytes: bool,
    /// The rate of the background scrub, or `None` if the node scrubs only on request.
    pub scrub_bytes_per_second: Option<NonZeroU64>,
    /// The seed of random timeouts. `None` means a new seed at each start.
    pub seed: Option<u64>,
    /// Stop when standard input ends, because the process that started this node holds the other end.
    pub exit_with_parent: bool,
    /// Whether the node was started with `--config`.
    pub has_config_file: bool,
}

/// How a node joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Join {
    /// The HTTP addresses of at least one member, excluding this node. Addresses with `https://` never get plain HTTP.
    pub endpoints: Vec<String>,
    /// Whether the node stays a learner.
    pub learner: bool,
}

impl NodeConfig {
    pub(crate) fn check(settings: Settings) -> Result<NodeConfig, ServiceError> {
        let engine = settings.engine.as_deref().map(engines::parse).transpose()?;
        if engine.is_none() && settings.join.as_ref().is_none_or(Vec::is_empty) {
            return Err(engines::none_chosen());
        }
        let engine_options = settings.engine_options.clone().unwrap_or_default();
        let given_options = engine.map(|engine| engine_options::parse(engine, &engine_options)).transpose()?;
        let store = settings.store.as_deref().map(StoreKind::parse).transpose()?.unwrap_or_default();
        if store.is_volatile() && settings.data_dir.is_some() {
            return usage(format!("data in memory has no --data-dir; leave it out, or use {}", store::DISK));
        }
        let snapshots = snapshots(&settings)?;
        let memory = memory(&settings)?;
        let limits = limits(&settings)?;
        let reads = read_mode(settings.reads.as_deref().unwrap_or("index"), engine)?;
        engine_options::check_reads(reads, &engine_options)?;
        let timing = timing(&settings, reads)?;
        given_options.map(|options| quorate::engine::check_settings(&options, &timing)).transpose()?;
        let pods = PodsConfig::check(&settings)?;
        let node = NodeId(in_range("id", settings.id.unwrap_or(1), 1, u64::MAX)?);
        let Addresses { listen, http, advertise, advertise_http, etcd, advertise_etcd, http_names, peers, join } =
            Addresses::check(&settings, node)?;
        let streams = settings.replication_streams.unwrap_or(1);
        Ok(NodeConfig {
            engine,
            engine_options,
            node,
            listen,
            http,
            advertise,
            advertise_http,
            etcd,
            advertise_etcd,
            insecure: settings.insecure.unwrap_or(false),
            http_names,
            store,
            data_dir: settings.data_dir.unwrap_or_else(|| PathBuf::from("./quorate-data")),
            join,
            peers,
            pods,
            tls_dir: settings.tls_dir,
            reads,
            write_quorum: write_quorum(settings.write_quorum, engine)?,
            sync: !settings.no_sync.unwrap_or(false),
            // With a longer delay no cluster keeps a leader.
            log_delay: Duration::from_millis(in_range("log-delay-ms", settings.log_delay_ms.unwrap_or(0), 0, 10_000)?),
            // The cast is exact: it is at most REPLICATION_STREAMS_MAX.
            replication_streams: in_range("replication-streams", streams, 1, REPLICATION_STREAMS_MAX as u64)? as usize,
            telemetry: Telemetry::new(
                settings.log_level.as_deref().unwrap_or("info"),
                settings.log_format.unwrap_or_default(),
            )?,
            timing,
            request_timeout: millis("request-timeout-ms", settings.request_timeout_ms, Duration::from_secs(5))?,
            etcd_progress_interval: millis(
                "etcd-progress-interval-ms",
                settings.etcd_progress_interval_ms,
                Duration::from_secs(60),
            )?,
            limits,
            memory,
            quota_bytes: quota_bytes(settings.quota_mb)?,
            history_bytes: history_bytes(settings.history_mb)?,
            history_age: Duration::from_millis(settings.history_age_ms.unwrap_or(HISTORY_AGE_MS_DEFAULT)),
            has_history_flag: settings.history_mb.is_some() || settings.history_age_ms.is_some(),
            connections_per_address: connections_per_address(settings.connections_per_address)?,
            snapshots,
            has_snapshot_bytes: settings.snapshot_bytes.is_some(),
            scrub_bytes_per_second: NonZeroU64::new(
                settings.scrub_bytes_per_second.unwrap_or(replica::scrub::BYTES_PER_SECOND_DEFAULT),
            ),
            seed: settings.seed,
            exit_with_parent: false,
            has_config_file: false,
        })
    }
}

fn usage<T>(message: String) -> Result<T, ServiceError> {
    Err(ServiceError::Usage(message))
}

fn in_range(setting: &str, found: u64, least: u64, most: u64) -> Result<u64, ServiceError> {
    match (least..=most).contains(&found) {
        true => Ok(found),
        false if most == u64::MAX => usage(format!("--{setting} is {found}; it must be at least {least}")),
        false => usage(format!("--{setting} is {found}; it must be between {least} and {most}")),
    }
}

fn millis(setting: &str, given: Option<u64>, default: Duration) -> Result<Duration, ServiceError> {
    const HOUR_MS: u64 = 3_600_000;
    given.map_or(Ok(default), |given| in_range(setting, given, 1, HOUR_MS).map(Duration::from_millis))
}

fn timing(settings: &Settings, reads: ReadMode) -> Result<Timing, ServiceError> {
    // A lease is shortened by twice the drift. With this maximum it still lasts half of the election timeout.
    const PPM_MAX: u64 = 250_000;
    let defaults = Timing::default();
    let election_timeout = millis("election-timeout-ms", settings.election_timeout_ms, defaults.election_timeout)?;
    let heartbeat_interval =
        millis("heartbeat-interval-ms", settings.heartbeat_interval_ms, defaults.heartbeat_interval)?;
    // One lost heartbeat must not look like a dead leader.
    if heartbeat_interval * 2 > election_timeout {
        return usage(format!(
            "--heartbeat-interval-ms is {}; it must be at most half of --election-timeout-ms, which is {}",
            heartbeat_interval.as_millis(),
            election_timeout.as_millis()
        ));
    }
    let drift = settings.clock_drift_ppm.unwrap_or(LeaseTiming::default().clock_drift_ppm.into());
    // The cast is exact: it is at most PPM_MAX.
    let clock_drift_ppm = in_range("clock-drift-ppm", drift, 0, PPM_MAX)? as u32;
    let lease = (reads == ReadMode::Lease)
        .then_some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = clock_drift_ppm));
    Ok(defaults.with(|timing| {
        timing.election_timeout = election_timeout;
        timing.heartbeat_interval = heartbeat_interval;
        timing.lease = lease;
    }))
}

/// Checks the configured limits. A node can only tighten the limits that the state machine itself applies.
fn limits(settings: &Settings) -> Result<KvLimits, ServiceError> {
    let applied = KvLimits::APPLIED;
    let tightened = |setting, given: Option<u64>, most: usize| {
        given.map_or(Ok(most), |given| in_range(setting, given, 1, most as u64).map(|given| given as usize))
    };
    Ok(KvLimits {
        key_bytes_max: tightened("key-bytes-max", settings.key_bytes_max, applied.key_bytes_max)?,
        value_bytes_max: tightened("value-bytes-max", settings.value_bytes_max, applied.value_bytes_max)?,
        ..applied
    })
}

fn memory(settings: &Settings) -> Result<MemoryBudget, ServiceError> {
    const MB_MAX: u64 = 1 << 20;
    let (mb, index_mb) = cgroup::default_limits_mb();
    let mb = in_range("memory-mb", settings.memory_mb.unwrap_or(mb), MemoryBudget::MB_MIN, MB_MAX)?;
    let index_mb = in_range("index-memory-mb", settings.index_memory_mb.unwrap_or(index_mb), 1, MB_MAX)?;
    Ok(MemoryBudget::from_mb(mb, index_mb))
}

fn quota_bytes(mb: Option<u64>) -> Result<Option<u64>, ServiceError> {
    let mb = in_range("quota-mb", mb.unwrap_or(0), 0, 1 << 30)?;
    Ok((mb > 0).then_some(mb << 20))
}

/// Checks `--history-mb`. An idle watch advances its position only after every 4 MiB of changes, so a much shorter
/// history would end it. The maximum bounds the memory for the segments of the change log.
fn history_bytes(mb: Option<u64>) -> Result<Option<u64>, ServiceError> {
    mb.map(|mb| Ok(in_range("history-mb", mb, 16, 16_384)? << 20)).transpose()
}

/// Checks `--connections-per-address`. It must be at least four, because a quarter of the connections is reserved for
/// health checks.
fn connections_per_address(given: Option<u64>) -> Result<Option<usize>, ServiceError> {
    given.map(|given| Ok(in_range("connections-per-address", given, 4, 1 << 16)? as usize)).transpose()
}

fn snapshots(settings: &Settings) -> Result<SnapshotSettings, ServiceError> {
    const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
    let defaults = SnapshotSettings::default();
    let or_never = |given: Option<u64>, default| match given {
        Some(0) => u64::MAX,
        given => given.unwrap_or(default),
    };
    let rate = settings.snapshot_bytes_per_second.unwrap_or(defaults.transfer.bytes_per_second);
    let rate = in_range("snapshot-bytes-per-second", rate, BYTES_PER_SECOND_MIN, u64::MAX)?;
    Ok(SnapshotSettings::default().with(|it| {
        it.entries = or_never(settings.snapshot_entries, defaults.entries);
        it.bytes = or_never(settings.snapshot_bytes, defaults.bytes);
        it.tail_entries = settings.log_tail_entries.unwrap_or(defaults.tail_entries);
        it.transfer = TransferSettings { bytes_per_second: rate, ..defaults.transfer };
    }))
}

fn write_quorum(given: Option<u64>, engine: Option<EngineName>) -> Result<WriteQuorum, ServiceError> {
    let Some(size) = given else { return Ok(WriteQuorum::Majority) };
    if let Some(engine) =
        engine.filter(|engine| !engines::catalog().info(*engine).is_some_and(|it| it.has_flexible_quorums))
    {
        return usage(format!("engine {engine} supports only majorities; leave out --write-quorum"));
    }
    Ok(WriteQuorum::from_size(u8::try_from(in_range("write-quorum", size, 1, MEMBERS_MAX as u64)?).ok()))
}

fn read_mode(word: &str, engine: Option<EngineName>) -> Result<ReadMode, ServiceError> {
    let mode = match word.to_ascii_lowercase().as_str() {
        "index" => ReadMode::Index,
        "lease" => ReadMode::Lease,
        "log" => ReadMode::Log,
        "quorum" => ReadMode::Quorum,
        "local" => ReadMode::Local,
        _ => return usage(format!("--reads is '{word}'; it must be index, lease, log, quorum or local")),
    };
    engine.map_or(Ok(()), |engine| check_read_mode(mode, engine))?;
    Ok(mode)
}

pub(crate) fn check_read_mode(mode: ReadMode, engine: EngineName) -> Result<(), ServiceError> {
    if engines::catalog().info(engine).is_some_and(|info| info.reads.contains(&mode)) {
        return Ok(());
    }
    let word = format!("{mode:?}").to_lowercase();
    usage(format!("--reads {word} is not supported by --engine {engine}; use --reads index"))
}

#[cfg(test)]
mod tests;
