//! The settings of a node, before defaults and checks.
//!
//! ```text
//!   flags  >  QUORATE_* environment  >  --config FILE.toml  >  defaults
//!   ╰──────── clap ────────╯            ╰─ serde ─╯            ╰─ config.rs ─╯
//! ```
//!
//! One struct defines the flags, the environment variables and the file. [`crate::config`] adds the defaults and checks
//! the result.

use std::convert::Infallible;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::{ArgMatches, Args, FromArgMatches};
use input::size;
use input::text::TextError;
use kv_cli::commands::flags::whole_millis;
use serde::{Deserialize, Deserializer};

use crate::error::ServiceError;
use crate::telemetry::LogFormat;

// The headings of the help. They appear in the order of the fields, and a flag without a heading is listed under "Node".
const CLUSTER: &str = "Cluster";
const ADDRESSES: &str = "Addresses";
const SECURITY: &str = "Security";
const READS: &str = "Reads";
const TIMEOUTS: &str = "Timeouts";
const LIMITS: &str = "Limits";
const SNAPSHOTS: &str = "Snapshots and scrubbing";
const LOGGING: &str = "Logging";
const EXPERIMENTS: &str = "Experiments";

// This struct has no doc comment, because clap would use it as the program's description.
#[derive(Args, Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
#[command(next_help_heading = "Node")]
pub(crate) struct Settings {
    /// Whether a simulator hosts the node. DNS does not know the names of its peers then.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) is_hosted: bool,
    /// The consensus engine. Not needed with --join. 'engine switch' changes it in a running cluster
    #[arg(long, env = "QUORATE_ENGINE", value_name = "ENGINE")]
    pub(crate) engine: Option<String>,
    /// Set an option of the engine; repeat the flag for each. 'engine options' lists them
    #[arg(long = "engine-option", env = "QUORATE_ENGINE_OPTIONS", value_name = "NAME=VALUE", value_delimiter = ',')]
    pub(crate) engine_options: Option<Vec<String>>,
    /// The id of this node, unique in its cluster [default: 1]
    #[arg(long, env = "QUORATE_ID", value_name = "ID")]
    pub(crate) id: Option<u64>,
    /// Keep data on disk, or in memory until this node stops [default: disk]
    #[arg(long, env = "QUORATE_STORE", value_name = "disk|memory")]
    pub(crate) store: Option<String>,
    /// The data directory [default: ./quorate-data]
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    #[serde(deserialize_with = "path_in_file")]
    pub(crate) data_dir: Option<PathBuf>,

    /// Another founder of the cluster; repeat the flag for each. Without any, the cluster has one node
    #[arg(long = "peer", env = "QUORATE_PEERS", value_name = "ID=HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = CLUSTER)]
    pub(crate) peers: Option<Vec<String>>,
    /// Join a running cluster: the HTTP addresses of one or more members. Requires an empty data directory
    #[arg(long, env = "QUORATE_JOIN", value_name = "HOST:PORT", value_delimiter = ',', help_heading = CLUSTER)]
    pub(crate) join: Option<Vec<String>>,
    /// Run as one of the pods NAME-0, NAME-1 and so on, which bootstrap, join and leave by themselves. --advertise names
    /// this pod. The value is their number, or 'kubernetes' to follow the size of their StatefulSet
    #[arg(long, env = "QUORATE_PODS", value_name = "NUMBER|kubernetes", help_heading = CLUSTER)]
    #[serde(deserialize_with = "number_or_text_in_file")]
    pub(crate) pods: Option<String>,
    /// With --join: stay a learner, which receives the log and does not vote
    #[arg(
        long,
        env = "QUORATE_LEARNER",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = BoolishValueParser::new(),
        help_heading = CLUSTER
    )]
    pub(crate) learner: Option<bool>,
    /// How many voters must hold a write. With fewer than a majority, elections need more. The same at all founders; a
    /// cluster keeps it for ever [default: a majority]
    #[arg(long, env = "QUORATE_WRITE_QUORUM", value_name = "VOTERS", help_heading = CLUSTER)]
    pub(crate) write_quorum: Option<u64>,

    /// The address for peers (UDP) and for the Rust client (TCP) [default: 127.0.0.1, port 7000 + id]
    #[arg(long, env = "QUORATE_LISTEN", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) listen: Option<String>,
    /// The address for clients (HTTP) [default: 127.0.0.1, port 8000 + id]
    #[arg(long, env = "QUORATE_HTTP", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) http: Option<String>,
    /// The address at which peers and Rust clients reach --listen; needed with 0.0.0.0, [::], NAT or a published port
    /// [default: --listen]
    #[arg(long, env = "QUORATE_ADVERTISE", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) advertise: Option<String>,
    /// The address at which clients and other nodes reach --http [default: the host of --advertise, the port of --http]
    #[arg(long, env = "QUORATE_ADVERTISE_HTTP", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) advertise_http: Option<String>,
    /// The address for clients of etcd's v3 API (gRPC and JSON), for example 127.0.0.1:2379 [default: none]
    #[arg(long, env = "QUORATE_ETCD", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) etcd: Option<String>,
    /// The address at which clients reach --etcd [default: the host of --advertise, the port of --etcd]
    #[arg(long, env = "QUORATE_ADVERTISE_ETCD", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub(crate) advertise_etcd: Option<String>,
    /// A name under which clients reach the HTTP address; repeat the flag for each. Numbers, names without a dot and this
    /// machine's name need none
    #[arg(long = "http-name", env = "QUORATE_HTTP_NAMES", value_name = "NAME", value_delimiter = ',')]
    #[arg(help_heading = ADDRESSES)]
    pub(crate) http_names: Option<Vec<String>>,

    /// Directory with ca.pem, node.pem and node.key (or ca.crt with tls.crt and tls.key, or peer.crt and peer.key), reloaded when they change [default: development certificates, on loopback only]
    #[arg(long, env = "QUORATE_TLS_DIR", value_name = "DIR", help_heading = SECURITY)]
    #[serde(deserialize_with = "path_in_file")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// Serve plain HTTP to other machines; without --tls-dir, also trust every host as a peer
    #[arg(
        long,
        env = "QUORATE_INSECURE",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = BoolishValueParser::new(),
        help_heading = SECURITY
    )]
    pub(crate) insecure: Option<bool>,

    /// How linearizable reads work: index (a round to a quorum), lease (no round; needs bounded clock drift, so it is
    /// unsafe if a virtual machine is paused), log (one entry per read), quorum (a round without the leader), local
    /// (experimental: no round at any node; needs synchronised clocks and the local-reads engine options) [default: index]
    #[arg(long, env = "QUORATE_READS", value_name = "HOW", help_heading = READS)]
    pub(crate) reads: Option<String>,
    /// With --reads lease: the largest clock drift, in parts per million [default: 10000]
    #[arg(long, env = "QUORATE_CLOCK_DRIFT_PPM", value_name = "PPM", help_heading = READS)]
    pub(crate) clock_drift_ppm: Option<u64>,

    /// Time without a message from the leader before an election, in milliseconds or with a unit [default: 500]
    #[arg(long, env = "QUORATE_ELECTION_TIMEOUT_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = TIMEOUTS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) election_timeout_ms: Option<u64>,
    /// The leader's heartbeat interval, in milliseconds or with a unit [default: 50]
    #[arg(long, env = "QUORATE_HEARTBEAT_INTERVAL_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = TIMEOUTS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) heartbeat_interval_ms: Option<u64>,
    /// The timeout of a client's request, in milliseconds or with a unit [default: 5000]
    #[arg(long, env = "QUORATE_REQUEST_TIMEOUT_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = TIMEOUTS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) request_timeout_ms: Option<u64>,
    /// How often an idle watch of etcd's API reports its progress, in milliseconds or with a unit [default: 60000]
    #[arg(long, env = "QUORATE_ETCD_PROGRESS_INTERVAL_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = TIMEOUTS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) etcd_progress_interval_ms: Option<u64>,

    /// The longest key, in bytes [default: 4096]
    #[arg(long, env = "QUORATE_KEY_BYTES_MAX", value_name = "BYTES", value_parser = size::bytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "bytes_in_file")]
    pub(crate) key_bytes_max: Option<u64>,
    /// The longest value, in bytes [default: 1572864]
    #[arg(long, env = "QUORATE_VALUE_BYTES_MAX", value_name = "BYTES", value_parser = size::bytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "bytes_in_file")]
    pub(crate) value_bytes_max: Option<u64>,
    /// The memory limit of the node without its index, in MiB, at least 256 [default: 1024, or half of the
    /// cgroup's limit if that is less]
    #[arg(long, env = "QUORATE_MEMORY_MB", value_name = "MIB", value_parser = size::mebibytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "mebibytes_in_file")]
    pub(crate) memory_mb: Option<u64>,
    /// The memory limit of the index of all keys, in MiB: about 40 bytes for each key, plus 1.25 times its length [default: 4096,
    /// or less within a cgroup's limit]
    #[arg(long, env = "QUORATE_INDEX_MEMORY_MB", value_name = "MIB", value_parser = size::mebibytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "mebibytes_in_file")]
    pub(crate) index_memory_mb: Option<u64>,
    /// Reject writes that add data once all keys and values take this many MiB; 0: no quota [default: 0]
    #[arg(long, env = "QUORATE_QUOTA_MB", value_name = "MIB", value_parser = size::mebibytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "mebibytes_in_file")]
    pub(crate) quota_mb: Option<u64>,
    /// The maximum size of the history of changes, in MiB [default: 1/16 of the disk, or 1/4 of --memory-mb with
    /// --store memory; from 64 to 2048]
    #[arg(long, env = "QUORATE_HISTORY_MB", value_name = "MIB", value_parser = size::mebibytes)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "mebibytes_in_file")]
    pub(crate) history_mb: Option<u64>,
    /// How long changes stay in the history beyond its newest 64 MiB, in milliseconds or with a unit [default: 300000
    /// with etcd's API or --history-mb, otherwise 0]
    #[arg(long, env = "QUORATE_HISTORY_AGE_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = LIMITS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) history_age_ms: Option<u64>,
    /// The most connections from one IP address, for HTTP and for Rust clients each [default: half of all]
    #[arg(long, env = "QUORATE_CONNECTIONS_PER_ADDRESS", value_name = "NUMBER", help_heading = LIMITS)]
    pub(crate) connections_per_address: Option<u64>,

    /// Take a snapshot after this many entries; 0: no limit [default: 100000]
    #[arg(long, env = "QUORATE_SNAPSHOT_ENTRIES", value_name = "ENTRIES", help_heading = SNAPSHOTS)]
    pub(crate) snapshot_entries: Option<u64>,
    /// Take a snapshot after this many bytes of entries; 0: no limit [default: 1/32 of the disk, from 32 to 256 MiB;
    /// 1/32 of --memory-mb with --store memory]
    #[arg(long, env = "QUORATE_SNAPSHOT_BYTES", value_name = "BYTES", value_parser = size::bytes)]
    #[arg(help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "bytes_in_file")]
    pub(crate) snapshot_bytes: Option<u64>,
    /// Entries to keep in the log before a snapshot, for peers that are slightly behind [default: 50000]
    #[arg(long, env = "QUORATE_LOG_TAIL_ENTRIES", value_name = "ENTRIES", help_heading = SNAPSHOTS)]
    pub(crate) log_tail_entries: Option<u64>,
    /// The total rate of snapshot transfers, in bytes per second [default: 67108864]
    #[arg(long, env = "QUORATE_SNAPSHOT_BYTES_PER_SECOND", value_name = "BYTES", value_parser = size::bytes)]
    #[arg(help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "bytes_in_file")]
    pub(crate) snapshot_bytes_per_second: Option<u64>,
    /// The rate of the background search for damage, in bytes per second; 0: no search [default: 4194304]
    #[arg(long, env = "QUORATE_SCRUB_BYTES_PER_SECOND", value_name = "BYTES", value_parser = size::bytes)]
    #[arg(help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "bytes_in_file")]
    pub(crate) scrub_bytes_per_second: Option<u64>,

    /// The log level: error, warn, info, debug, trace, or directives such as info,replica=debug [default: info]
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_name = "LEVEL", help_heading = LOGGING)]
    pub(crate) log_level: Option<String>,
    /// The log format [default: pretty]
    #[arg(long, env = "QUORATE_LOG_FORMAT", value_name = "FORMAT", value_enum, ignore_case = true)]
    #[arg(help_heading = LOGGING)]
    pub(crate) log_format: Option<LogFormat>,

    /// Do not wait for the disk. Faster, but a power failure loses acknowledged writes
    #[arg(
        long,
        env = "QUORATE_NO_SYNC",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = BoolishValueParser::new(),
        help_heading = EXPERIMENTS
    )]
    pub(crate) no_sync: Option<bool>,
    /// Delay each write to the log, in milliseconds or with a unit [default: 0]
    #[arg(long, env = "QUORATE_LOG_DELAY_MS", value_name = "TIME", value_parser = whole_millis)]
    #[arg(help_heading = EXPERIMENTS)]
    #[serde(deserialize_with = "millis_in_file")]
    pub(crate) log_delay_ms: Option<u64>,
    /// Streams for replication to each peer, 1 to 16. With more than one, a lost packet does not delay messages on the
    /// other streams, which helps Multi-Paxos [default: 1]
    #[arg(long, env = "QUORATE_REPLICATION_STREAMS", value_name = "STREAMS", help_heading = EXPERIMENTS)]
    pub(crate) replication_streams: Option<u64>,
    /// The seed of random timeouts [default: random]
    #[arg(long, env = "QUORATE_SEED", value_name = "NUMBER", help_heading = EXPERIMENTS)]
    pub(crate) seed: Option<u64>,
}

impl Settings {
    /// Reads a configuration file. Flags and environment variables override its settings. An engine option overrides
    /// only the file's option with the same name.
    pub(crate) fn load(file: &Path, matches: &ArgMatches) -> Result<Settings, ServiceError> {
        let mut settings = Settings::from_file(file)?;
        let from_file = settings.engine_options.take().unwrap_or_default();
        settings.update_from_arg_matches(matches).map_err(|error| ServiceError::Usage(error.to_string()))?;
        // If an option is assigned twice, the later assignment wins.
        settings.engine_options.get_or_insert_default().splice(..0, from_file);
        Ok(settings)
    }

    fn from_file(path: &Path) -> Result<Settings, ServiceError> {
        let name = path.display();
        let text = input::text::read_file(path).map_err(|error| match error {
            TextError::Encoding { line } => ServiceError::Usage(format!("{name}:{line}: {error}")),
            // As with every missing path, this is a failure and not a usage error.
            TextError::Io(error) => ServiceError::Failed(format!(
                "cannot read the configuration {name}: {error}; check the path given with --config"
            )),
        })?;
        toml::from_str(&text).map_err(|error| {
            let start = error.span().map_or(0, |span| span.start.min(text.len()));
            let line = text.as_bytes()[..start].iter().filter(|byte| **byte == b'\n').count() + 1;
            let reason = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
            ServiceError::Usage(format!("{name}:{line}: {reason}; correct that line"))
        })
    }
}

/// Reads a number or a string of the file with the parser of its flag.
fn in_file<'de, D: Deserializer<'de>, T, E: Display>(
    deserializer: D,
    parse: fn(&str) -> Result<T, E>,
) -> Result<Option<T>, D::Error> {
    let text = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse(&text).map(Some).map_err(serde::de::Error::custom)
}

fn number_or_text_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    in_file(deserializer, |text| Ok::<_, Infallible>(text.to_owned()))
}

fn millis_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    in_file(deserializer, whole_millis)
}

fn bytes_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    in_file(deserializer, size::bytes)
}

fn mebibytes_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    in_file(deserializer, size::mebibytes)
}

fn path_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<PathBuf>, D::Error> {
    input::path::expand(PathBuf::deserialize(deserializer)?).map(Some).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Write;

    use super::*;

    #[test]
    fn a_flag_overrides_one_engine_option_of_the_file_and_keeps_the_others() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"engine_options = [\"a=1\", \"b=1\"]").unwrap();
        let options = |flags: &[&str]| {
            let matches = Settings::augment_args(clap::Command::new("kv").no_binary_name(true)).get_matches_from(flags);
            Settings::load(file.path(), &matches).unwrap().engine_options.unwrap()
        };
        assert_eq!(options(&[]), ["a=1", "b=1"]);
        assert_eq!(options(&["--engine-option", "b=2"]), ["a=1", "b=1", "b=2"]);
    }

    #[test]
    fn a_duration_in_the_file_is_a_number_or_has_a_unit() {
        let settings: Settings = toml::from_str("election_timeout_ms = \"2s\"\nlog_delay_ms = 7").unwrap();
        let found = [settings.election_timeout_ms, settings.log_delay_ms, settings.history_age_ms];
        assert_eq!(found, [Some(2000), Some(7), None]);
    }

    #[test]
    fn a_size_has_the_same_units_in_the_file_and_in_a_flag() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}quota_mb = \"2GiB\"\r\nhistory_mb = 70\r\nkey_bytes_max = \"1k\"\r\n";
        file.write_all(&Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        let matches = Settings::augment_args(clap::Command::new("kv")).get_matches_from(["kv", "--memory-mb=1G"]);
        let Settings { quota_mb, history_mb, key_bytes_max, memory_mb, .. } =
            Settings::load(file.path(), &matches).unwrap();
        assert_eq!([quota_mb, history_mb, key_bytes_max, memory_mb], [2048, 70, 1024, 1024].map(Some));
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_line_number() {
        for (text, expected) in [
            ("engine = \"raft\"\nid = \"one\"\n", ":2: "),
            ("engine = \"raft\"\n\nelection_timeout = 500\n", ":3: unknown field `election_timeout`"),
            ("id = 1\nlog_delay_ms = \"soon\"\n", ":2: write a time"),
            ("history_age_ms = \"10M\"\n", ":1: the unit M could mean minutes or months"),
            ("data_dir = \"$HOME/data\"\n", ":1: only a shell can expand"),
            ("log_format = \"xml\"\n", ":1: unknown variant `xml`, expected `pretty` or `json`"),
        ] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(text.as_bytes()).unwrap();
            let error = Settings::from_file(file.path()).unwrap_err();
            assert!(error.to_string().contains(expected) && !error.to_string().contains('\n'), "{error}");
            assert_eq!(error.exit_status(), 2);
        }
        let error = Settings::from_file(Path::new("/nonexistent/quorate.toml")).unwrap_err();
        assert_eq!(error.exit_status(), 1);
        let error = error.to_string();
        assert!(error.contains("/nonexistent/quorate.toml") && error.contains("--config"), "{error}");
    }
}
