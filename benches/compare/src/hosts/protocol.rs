//! The messages between `compare` and a supervisor. Both are the same build, so the format may change freely.
//!
//! A message is one line of JSON: a number with a [`Request`], or that number with the result. Requests run
//! concurrently. A process is named `CLUSTER/NAME`, which is also its working directory below the supervisor's.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use compare::machine::{MachineTime, ProcessUse};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::tls::Certificates;

/// The interval between pings.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without a message, each side considers the connection lost. TCP alone may take hours to notice.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The result of a request, or the text of its error.
pub(super) type Response = Result<Value, String>;

/// A request. Its comment names the type of its result, if it has a result.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Ping,
    /// Returns a [`Machine`].
    Describe,
    /// Returns the directory below which the processes have their files and their development certificates.
    Directory,
    /// Returns a free port.
    Port,
    /// Stores the certificates for the processes, and uses them for all later requests to nodes.
    UseTls(Certificates),
    /// Prepares a `RoundTrip` to this host, and returns its `to`.
    Echo {
        address: IpAddr,
    },
    /// Returns the median round trip in microseconds.
    RoundTrip {
        from: IpAddr,
        to: SocketAddr,
    },
    Start(Start),
    /// Starts a process, and waits until it has succeeded.
    Run(Start),
    Signal {
        process: String,
        signal: Signal,
    },
    /// Returns the next line that an interactive process prints.
    ReadLine {
        process: String,
    },
    /// Sends an empty line to an interactive process.
    WriteLine {
        process: String,
    },
    /// Fails if a node of the cluster has exited by itself.
    CheckRunning {
        cluster: String,
    },
    /// Returns a [`Usage`].
    Usage {
        cluster: String,
    },
    /// Checks the file `history.jsonl` of a process, and returns a [`HistoryCheck`].
    CheckHistory {
        process: String,
    },
    /// Returns the logs and histories of the cluster's processes, as a map from names to texts.
    Collect {
        cluster: String,
    },
    /// Kills the cluster's processes and deletes their files.
    Remove {
        cluster: String,
    },
    /// Sends one GET without retries, and returns the body, or null if there is no successful response in time.
    Probe {
        address: SocketAddr,
        path: String,
        timeout: Duration,
    },
    /// Sends a text over TCP, and returns the text until the other side closes, or null if that does not happen in time.
    Exchange {
        address: SocketAddr,
        text: String,
        timeout: Duration,
    },
    /// Calls a node's HTTP API with JSON, and returns the JSON of the response.
    Call {
        address: SocketAddr,
        method: String,
        path: String,
        body: Option<Value>,
    },
    /// Puts random bytes through a node's HTTP API.
    Put {
        address: SocketAddr,
        key: String,
        value_bytes: usize,
    },
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Start {
    pub process: String,
    /// The program's path on the host: absolute, or relative to the supervisor's directory.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// Whether requests read the process's output and write its input. Otherwise its output goes to its log.
    pub is_interactive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Signal {
    Pause,
    Resume,
    /// The response follows when the process is gone. Its files stay, so it can be started again.
    Kill,
}

/// A machine, as the results record it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub name: String,
    pub processor: String,
    pub cores: u64,
    pub memory_bytes: u64,
    pub kernel: String,
    /// The file system and the device of the data directories.
    pub disk: String,
    /// The median time of a 4 KiB fsync on that disk, measured before the first point.
    pub fsync_us: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub machine: MachineTime,
    /// The usage of the nodes, by the names of their processes.
    pub nodes: BTreeMap<String, ProcessUse>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HistoryCheck {
    Linearizable,
    /// The text describes a counterexample.
    NotLinearizable(String),
}
