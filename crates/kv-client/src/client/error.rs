use crate::tls::TlsError;

/// Why a request failed. After [`Unknown`](ClientError::Unknown) a write may or may not have been applied: read the
/// state before you retry. After every other error it was not applied and will not be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The condition did not hold.
    #[error("the key has version {version} and revision {mod_revision}, so nothing was written; read it again")]
    VersionMismatch { version: u64, mod_revision: u64 },
    /// The write was not applied, and will not be. It is safe to repeat.
    #[error("the write was not applied ({reason}); retry")]
    NotApplied { reason: String },
    /// The write was sent and got no definite answer in time. It may have been applied, or may still be.
    #[error("the write may or may not have been applied ({reason}); read the state before you retry")]
    Unknown { reason: String },
    /// A read got no answer in time. It is safe to repeat.
    #[error("the request failed ({reason}); retry, or use a longer timeout")]
    NoAnswer { reason: String },
    /// The session has expired or was closed, and its ephemeral keys are gone. The write was not applied. Later writes use
    /// a new session.
    #[error(
        "session expired: its ephemeral keys are gone, and the write was not applied; create the keys again, then repeat the write"
    )]
    SessionExpired,
    /// A size limit is exceeded.
    #[error("{message}")]
    TooLarge { message: String },
    /// The quota is reached, or the disk is full. Reads and deletes go on.
    #[error("{message}")]
    NoSpace { message: String },
    /// The request is invalid.
    #[error("{message}")]
    BadInput { message: String },
    /// The credentials are missing or wrong, or the user lacks a role.
    #[error("{message}")]
    Denied { message: String },
    /// The node or the connection had no room for another watch within the request timeout.
    #[error("{message}")]
    TooManyWatches { message: String },
    /// The node or its engine does not support this.
    #[error("{message}")]
    Unsupported { message: String },
    /// A watch starts at a revision whose changes the cluster no longer has.
    #[error("changes before revision {first} are no longer available; read the keys, then watch from there")]
    Compacted { first: u64 },
    /// The client's settings are invalid.
    #[error("{reason}")]
    Settings { reason: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node runs another version or belongs to another cluster.
    #[error("{reason}")]
    Incompatible { reason: String },
    /// No connection could be made, so nothing was sent.
    #[error("no node could be reached ({reason}); check the addresses and that the nodes are running")]
    Unreachable { reason: String },
}
