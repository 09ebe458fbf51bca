//! The errors of commands. Each message is one line: what failed, the value, and what to do.

use std::ffi::OsString;
use std::io::{self, ErrorKind};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// The command failed. The text says what to do.
    #[error("{0}")]
    Failed(String),
    #[error("{what}: {source}; fix the cause and retry")]
    Io { what: String, source: io::Error },
    /// The command under a lock cannot be started.
    #[error("cannot run '{}': {source}; check its name", .command.display())]
    NoSuchCommand { command: OsString, source: io::Error },
    #[error(transparent)]
    UnknownEngine(#[from] kv_api::UnknownEngine),
    #[error(transparent)]
    Certificate(#[from] transport_quic::TransportError),
    #[error(transparent)]
    Http(#[from] kv_client::HttpError),
    #[error(transparent)]
    Client(#[from] kv_client::ClientError),
    #[error(transparent)]
    Tls(#[from] kv_client::TlsError),
}

impl CliError {
    /// Returns the exit status: 2 for wrong usage, and 1 for a failure. For a command under a lock, it is the status that a
    /// shell returns.
    pub fn exit_status(&self) -> u8 {
        match self {
            CliError::Usage(_) | CliError::UnknownEngine(_) => 2,
            CliError::NoSuchCommand { source, .. } if source.kind() == ErrorKind::NotFound => 127,
            CliError::NoSuchCommand { .. } => 126,
            _ => 1,
        }
    }

    /// Adds what failed to an error of the operating system.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> CliError {
        let what = what.into();
        move |source| CliError::Io { what, source }
    }
}
