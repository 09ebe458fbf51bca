//! What a measurement records: the machine, the history's check, latencies and costs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The machine, the program and the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// RFC 3339, in UTC.
    pub began: String,
    /// The commit of the program, with `+` if there were uncommitted changes; `unknown` outside a checkout.
    pub commit: String,
    /// The measured program and its version.
    pub program: String,
    /// The SHA-256 of the program's file, in hexadecimal.
    #[serde(default)]
    pub program_digest: String,
    pub processor: String,
    pub cores: u64,
    pub memory_bytes: u64,
    pub kernel: String,
    /// File system and device of the data directories.
    pub disk: String,
    /// The median time of a 4 KiB fsync on that disk, measured before the first point.
    pub fsync_us: u64,
}

/// Whether the recorded operations are linearizable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "verdict")]
pub enum History {
    Linearizable {
        keys: u64,
        operations: u64,
    },
    NotLinearizable {
        /// A description of the counterexample.
        why: String,
    },
    /// The search reached a limit.
    Undecided {
        /// The limit that was reached.
        why: String,
    },
    NotRecorded,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The measured time.
    pub seconds: f64,
    /// The number of operations that completed within the measured time.
    pub operations: u64,
    pub rate_per_s: f64,
    /// The number of operations that were due within the measured time but had not started by its end. No latency
    /// includes them.
    #[serde(default)]
    pub not_started: u64,
    /// Failed operations by kind of error.
    pub errors: BTreeMap<String, u64>,
    /// The latency of all operations, counted from their intended start.
    pub all: Latency,
    /// The latency for each kind of operation.
    pub kinds: BTreeMap<String, Latency>,
    /// The costs of each node.
    pub costs: BTreeMap<u64, Cost>,
    pub generator_cpu_s: f64,
    /// The longest delay by the generator itself in starting an operation.
    pub generator_lag_us: u64,
}

/// A distribution of times.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub count: u64,
    pub mean_us: f64,
    pub p50_us: u64,
    pub p90_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
    /// The CDF, with at most 200 points. Each point is a time in microseconds and the share of operations that took at
    /// most that long.
    pub cdf: Vec<(u64, f64)>,
}

/// A node's usage within the measured time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    pub cpu_s: f64,
    /// Resident memory at the end.
    pub memory_bytes: u64,
    /// The bytes written to disk.
    #[serde(default)]
    pub written_bytes: u64,
}
