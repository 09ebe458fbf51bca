//! The settings that decide how fast a node's replica is, for a simulator that takes the flags of a real node.

use std::time::Duration;

use clap::{Args, FromArgMatches};
use consensus_api::{EngineOptions, ReadMode, Timing, WriteQuorum};
use quorate::engine::EngineFactory;
use replica::SnapshotSettings;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::settings::Settings;
use crate::{engine_options, engines};

/// The flags that [`ReplicaSettings`] reflects.
const FLAGS: [&str; 16] = [
    "engine",
    "engine-option",
    "store",
    "no-sync",
    "write-quorum",
    "reads",
    "clock-drift-ppm",
    "election-timeout-ms",
    "heartbeat-interval-ms",
    "request-timeout-ms",
    "snapshot-entries",
    "snapshot-bytes",
    "log-tail-entries",
    "snapshot-bytes-per-second",
    "log-delay-ms",
    "replication-streams",
];

/// The checked settings, with the defaults of a node that stores its data on disk.
#[derive(Clone, Debug)]
pub struct ReplicaSettings {
    /// The engine, which is built in or was [added](engines::add).
    pub engine: EngineFactory,
    /// The values of `--engine-option`.
    pub options: EngineOptions,
    /// The timeouts, and the leases.
    pub timing: Timing,
    /// The value of `--write-quorum`.
    pub write_quorum: WriteQuorum,
    /// The mode of linearizable reads.
    pub reads: ReadMode,
    /// Whether a write waits for a disk.
    pub is_synced: bool,
    /// The value of `--log-delay-ms`.
    pub log_delay: Duration,
    /// The value of `--replication-streams`.
    pub replication_streams: usize,
    /// The value of `--request-timeout-ms`.
    pub request_timeout: Duration,
    /// When snapshots are taken, and how fast they are sent.
    pub snapshots: SnapshotSettings,
}

impl ReplicaSettings {
    /// Reads the flags of a node. Environment variables do not count.
    ///
    /// # Errors
    /// [`ServiceError::Usage`] if a node would reject the flags, or if a flag affects none of these settings.
    pub fn parse(flags: &[String]) -> Result<ReplicaSettings, ServiceError> {
        let mut names = flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split('=').next());
        if let Some(name) = names.find(|name| !FLAGS.contains(name)) {
            let known = FLAGS.join(", --");
            return Err(ServiceError::Usage(format!("--{name} has no meaning in a simulation; use only --{known}")));
        }
        let parser = Settings::augment_args(clap::Command::new("node").no_binary_name(true));
        let matches = parser.mut_args(|flag| flag.env(None::<&'static str>)).try_get_matches_from(flags);
        let usage = |error: clap::Error| ServiceError::Usage(error.to_string().lines().take(1).collect());
        let mut settings = matches.and_then(|matches| Settings::from_arg_matches(&matches)).map_err(usage)?;
        // A build without RocksDB can simulate a disk too.
        settings.store.take_if(|store| store.eq_ignore_ascii_case("disk"));
        let has_disk = settings.store.is_none();
        let config = NodeConfig::check(settings)?;
        let engine = config.engine.ok_or_else(engines::none_chosen)?;
        Ok(ReplicaSettings {
            engine: engines::factory(engine)?,
            options: engine_options::parse(engine, &config.engine_options)?,
            timing: config.timing,
            write_quorum: config.write_quorum,
            reads: config.reads,
            is_synced: has_disk && config.sync,
            log_delay: config.log_delay,
            replication_streams: config.replication_streams,
            request_timeout: config.request_timeout,
            snapshots: config.snapshots,
        })
    }
}
