//! The errors of the program. Each message is one line: what failed, the value, what to do.

use std::error::Error;
use std::io;
use std::net::SocketAddr;

use consensus_api::RequestError;

/// The reason why a node or a command failed.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The command line or the configuration is wrong.
    #[error("{0}")]
    Usage(String),
    /// A command failed; the text says what to do.
    #[error("{0}")]
    Failed(String),
    /// A system call or another I/O operation failed.
    #[error("{what}: {source}; fix the cause and retry")]
    Io {
        /// What failed, for example "cannot start the runtime".
        what: String,
        /// The underlying error.
        source: io::Error,
    },
    /// This program does not include the requested engine.
    #[error("there is no engine '{found}'; use --engine with one of: {known}")]
    UnknownEngine {
        /// The requested name.
        found: String,
        /// The names of the available engines, separated by commas.
        known: String,
    },
    /// The HTTP port cannot be bound.
    #[error("cannot serve HTTP on {address}: {source}; free that port, or choose another with --http")]
    HttpListen {
        /// The address that `--http` selects.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TCP port of the native protocol cannot be bound.
    #[error("cannot serve Rust clients on TCP {address}: {source}; free that port, or choose another with --listen")]
    NativeListen {
        /// The address that `--listen` selects.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The port of etcd's API cannot be bound.
    #[error("cannot serve etcd's API on {address}: {source}; free that port, or choose another with --etcd")]
    EtcdListen {
        /// The address that `--etcd` selects.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The new cluster cannot be bootstrapped, or this node is not one of its founders.
    #[error("cannot bootstrap the cluster: {reason}")]
    Founding {
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The cluster does not accept this node.
    #[error("cannot join the cluster: {reason}")]
    Joining {
        /// Why the node cannot join, and what to do.
        reason: String,
    },
    /// The running node had to stop because of a failure.
    #[error("the node has stopped: {reason}")]
    Stopped {
        /// The message of the failure.
        reason: String,
    },
    /// The node has stopped for this reason, which its next start removes.
    #[error("{0}; start the node again")]
    Restart(&'static str),
    /// A client command failed.
    #[error(transparent)]
    Cli(#[from] kv_cli::CliError),
    /// The node cannot start. Errors whose remedy is a flag are rephrased and use other variants.
    #[error(transparent)]
    Start(Box<quorate::StartError>),
    /// A request to the replicated log failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The store or a backup cannot be opened, read or written.
    #[error("{0}")]
    Storage(#[source] Box<dyn Error + Send + Sync>),
    /// The QUIC transport or its certificates cannot be set up.
    #[error(transparent)]
    Transport(#[from] transport_quic::TransportError),
    /// The key-value state machine failed.
    #[error(transparent)]
    Machine(#[from] kv_machine::KvError),
    /// An HTTP request to a node failed.
    #[error(transparent)]
    Http(#[from] kv_client::HttpError),
    /// A client's TLS files cannot be loaded.
    #[error(transparent)]
    Tls(#[from] kv_client::TlsError),
    /// The relay of a local cluster cannot be started or controlled.
    #[error(transparent)]
    Relay(#[from] kv_relay::RelayError),
}

impl ServiceError {
    /// Returns the exit status: 2 for wrong usage or configuration, 1 for a failure, such as a path that does not
    /// exist.
    pub fn exit_status(&self) -> u8 {
        match self {
            ServiceError::Usage(_) | ServiceError::UnknownEngine { .. } => 2,
            ServiceError::Relay(error) => error.exit_status(),
            ServiceError::Cli(error) => error.exit_status(),
            _ => 1,
        }
    }

    /// Wraps an error of a store in [`ServiceError::Storage`].
    pub fn storage(error: impl Error + Send + Sync + 'static) -> ServiceError {
        ServiceError::Storage(error.into())
    }

    /// Returns a function for `map_err` that wraps an I/O error in [`ServiceError::Io`]. `what` says what failed.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> ServiceError {
        let what = what.into();
        move |source| ServiceError::Io { what, source }
    }
}
