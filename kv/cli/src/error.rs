//! The errors of commands. Each message is one line: what failed, the value, and what to do.

use std::ffi::OsString;
use std::io::{self, ErrorKind};

use input::text::TextError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// The command failed. The text says what to do.
    #[error("{0}")]
    Failed(String),
    /// A system call or another I/O operation failed.
    #[error("{what}: {source}; fix the cause and retry")]
    Io {
        /// What failed, for example "cannot read the password".
        what: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The command that `lock` should run cannot be started.
    #[error("cannot run '{}': {source}; check its name", .command.display())]
    NoSuchCommand {
        /// The program's name, as the user gave it.
        command: OsString,
        /// The operating system's error.
        source: io::Error,
    },
    /// The command names an engine that this program does not include.
    #[error(transparent)]
    UnknownEngine(#[from] kv_api::UnknownEngine),
    /// A certificate cannot be created, read or written.
    #[error(transparent)]
    Certificate(#[from] transport_quic::TransportError),
    /// A request over HTTP failed.
    #[error(transparent)]
    Http(#[from] kv_client::HttpError),
    /// A request over QUIC failed.
    #[error(transparent)]
    Client(#[from] kv_client::ClientError),
    /// The client's TLS files cannot be loaded.
    #[error(transparent)]
    Tls(#[from] kv_client::TlsError),
}

impl CliError {
    /// Returns the exit status: 2 for wrong usage, and 1 for a failure. If `lock` cannot start its command, the status
    /// is 127 (not found) or 126 (any other reason), as in a shell.
    pub fn exit_status(&self) -> u8 {
        match self {
            CliError::Usage(_) | CliError::UnknownEngine(_) => 2,
            CliError::NoSuchCommand { source, .. } if source.kind() == ErrorKind::NotFound => 127,
            CliError::NoSuchCommand { .. } => 126,
            _ => 1,
        }
    }

    /// Returns a function for `map_err` that wraps an I/O error in [`CliError::Io`]. `what` says what failed.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> CliError {
        let what = what.into();
        move |source| CliError::Io { what, source }
    }

    /// Works like [`CliError::io`] for a text, whose wrong encoding is a usage error.
    pub(crate) fn text(what: impl Into<String>) -> impl FnOnce(TextError) -> CliError {
        let what = what.into();
        move |error| match error {
            TextError::Io(source) => CliError::Io { what, source },
            TextError::Encoding { .. } => CliError::Usage(format!("{what}: {error}")),
        }
    }
}
