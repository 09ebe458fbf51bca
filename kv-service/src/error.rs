//! The errors of the program. Each message is one line: what failed, the value, what to do.

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use consensus_api::RequestError;

#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The command line or the configuration is wrong.
    #[error("{0}")]
    Usage(String),
    /// A command failed; the text says what to do.
    #[error("{0}")]
    Failed(String),
    #[error("{what}: {source}; fix the cause and retry")]
    Io { what: String, source: io::Error },
    #[error("there is no engine '{found}'; use --engine with one of: {known}")]
    UnknownEngine { found: String, known: String },
    #[error("cannot serve HTTP on {address}: {source}; free that port, or choose another with --http")]
    HttpListen { address: SocketAddr, source: io::Error },
    #[error("cannot serve etcd's API on {address}: {source}; free that port, or choose another with --etcd")]
    EtcdListen { address: SocketAddr, source: io::Error },
    /// The new cluster cannot be formed, or this node is not one of its founders.
    #[error("cannot found the cluster: {reason}")]
    Founding { reason: String },
    /// The cluster does not accept this node.
    #[error("cannot join the cluster: {reason}")]
    Joining { reason: String },
    /// The node had to stop.
    #[error("the node has stopped: {reason}")]
    Stopped { reason: String },
    /// The command under a lock cannot be started.
    #[error("cannot run '{}': {source}; check its name", .command.display())]
    NoSuchCommand { command: OsString, source: io::Error },
    #[error(transparent)]
    Replica(#[from] replica::ReplicaError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("{0}")]
    Storage(#[source] Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Transport(#[from] transport_quic::TransportError),
    #[error(transparent)]
    Machine(#[from] kv_machine::KvError),
    #[error(transparent)]
    Http(#[from] kv_client::HttpError),
    #[error(transparent)]
    Client(#[from] kv_client::ClientError),
    #[error(transparent)]
    Tls(#[from] kv_client::TlsError),
    #[error(transparent)]
    Relay(#[from] udp_fault_proxy::RelayError),
}

impl ServiceError {
    /// Returns the exit status: 2 for wrong usage or configuration, 1 for a failure, such as a path that does not
    /// exist. For a command under a lock, it is the status that a shell returns.
    pub fn exit_status(&self) -> u8 {
        match self {
            ServiceError::Usage(_) | ServiceError::UnknownEngine { .. } => 2,
            ServiceError::Relay(error) => error.exit_status(),
            ServiceError::NoSuchCommand { source, .. } if source.kind() == ErrorKind::NotFound => 127,
            ServiceError::NoSuchCommand { .. } => 126,
            _ => 1,
        }
    }

    pub fn storage(error: impl Error + Send + Sync + 'static) -> ServiceError {
        ServiceError::Storage(error.into())
    }

    /// Adds what failed to an error of the operating system.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> ServiceError {
        let what = what.into();
        move |source| ServiceError::Io { what, source }
    }
}
