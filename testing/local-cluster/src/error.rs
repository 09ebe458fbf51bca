//! The errors of starting and operating a cluster.

use std::io;
use std::path::PathBuf;

use kv_client::{ClientError, HttpError};
use kv_relay::RelayError;

/// The reason why a cluster could not be started, changed or observed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Other processes hold all ports that a cluster may use.
    #[error("no port is free; stop other clusters")]
    NoFreePort,
    /// The operation needs the process of this node, but the node is stopped.
    #[error("node {0} does not run; start it first")]
    NotRunning(u64),
    /// A node exited by itself while the caller waited for the cluster.
    #[error("node {id} has ended: {last_line}")]
    Exited {
        /// The id of the node.
        id: u64,
        /// The last line of the node's log.
        last_line: String,
    },
    /// The cluster did not reach the expected state in time.
    #[error("{problem}; read the logs in {}", directory.display())]
    TimedOut {
        /// What did not happen.
        problem: &'static str,
        /// The directory with the nodes' logs.
        directory: PathBuf,
    },
    /// A node did not respond to a probe with status 200.
    #[error("node {id} responds to GET {path} with {response:?}; read its log")]
    Probe {
        /// The id of the node.
        id: u64,
        /// The requested path.
        path: String,
        /// The whole response.
        response: String,
    },
    /// A process, a file or a socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The relay could not be started.
    #[error(transparent)]
    Relay(#[from] RelayError),
    /// A request over HTTP failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A client could not connect over the native protocol.
    #[error(transparent)]
    Client(#[from] ClientError),
}
