//! Manages the limit on open files (`ulimit -n`). If connections used all file descriptors, the store could not open
//! its own files, and the node would stop.
//!
//! ```text
//!   soft limit ─ raised to the hard limit ─▶ store │ sockets and other files │ the rest: clients' connections
//! ```
//!
//! Peers need no descriptors of their own, because they share one UDP socket.

use kv_core::listener::{HTTP_CONNECTIONS_MAX, threads_per_port};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::error::ServiceError;
use crate::store;

/// The files reserved for logs, sockets, snapshots being sent or received, and the main runtimes.
const OTHER_FILES: u64 = 112;
/// The files of one thread of the native port and one thread of etcd's port.
const THREAD_FILES: u64 = 8;
/// The minimum limit with which a node starts.
const FILES_MIN: u64 = 256;

/// Raises the soft limit to the hard one. Call it before the store is opened.
///
/// # Errors
/// [`ServiceError::Failed`] if the limit is too low for a node.
pub(crate) fn raise() -> Result<(), ServiceError> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the soft limit stays, and is checked below.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    match files_max() {
        FILES_MIN.. => Ok(()),
        found => Err(ServiceError::Failed(format!(
            "this process may open only {found} files, and a node needs {FILES_MIN}; raise the limit with 'ulimit -n 4096' (for \
             systemd: LimitNOFILE=4096), then start it again"
        ))),
    }
}

/// Returns how many connections to the HTTP port and etcd's port may be open: at most half of all connections.
pub(crate) fn http_connections_max() -> usize {
    (connections_max() / 2).min(HTTP_CONNECTIONS_MAX)
}

/// Returns how many files are left for the connections of the native protocol.
pub(crate) fn native_connections_max() -> usize {
    connections_max() - http_connections_max()
}

/// Returns how many connections may be open, so that enough files are left for everything else.
fn connections_max() -> usize {
    let reserved = store::open_files_max() + OTHER_FILES + THREAD_FILES * threads_per_port() as u64;
    let left = files_max().saturating_sub(reserved);
    usize::try_from(left).unwrap_or(usize::MAX).max(1)
}

fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
