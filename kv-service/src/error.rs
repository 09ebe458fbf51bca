//! The errors of the program. Each message is one line: what failed, the value, what to do.

use std::error::Error;
use std::io;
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
    #[error(transparent)]
    Cli(#[from] kv_cli::CliError),
    /// The node cannot start, for a reason whose remedy needs no flag.
    #[error(transparent)]
    Start(Box<quorate::StartError>),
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
    Tls(#[from] kv_client::TlsError),
    #[error(transparent)]
    Relay(#[from] udp_fault_proxy::RelayError),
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

    pub fn storage(error: impl Error + Send + Sync + 'static) -> ServiceError {
        ServiceError::Storage(error.into())
    }

    /// Adds what failed to an error of the operating system.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> ServiceError {
        let what = what.into();
        move |source| ServiceError::Io { what, source }
    }
}
