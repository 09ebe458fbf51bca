use crate::tls::TlsError;

/// The reason why a request failed. After [`Unknown`](ClientError::Unknown) a write may or may not have been applied:
/// read the state before you retry. After every other error the write was not applied and will not be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The condition did not hold.
    #[error("the key has version {version} and revision {mod_revision}, so nothing was written; read it again")]
    VersionMismatch {
        /// The key's version when the condition was checked, or zero if the key did not exist.
        version: u64,
        /// The revision of the key's last change, or zero if the key did not exist.
        mod_revision: u64,
    },
    /// The write was not applied, and will not be. It is safe to repeat.
    #[error("the write was not applied ({reason}); retry")]
    NotApplied {
        /// Why the write failed.
        reason: String,
    },
    /// The write was sent and got no definite response in time. It may have been applied, or may still be.
    #[error("the write may or may not have been applied ({reason}); read the state before you retry")]
    Unknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// A read got no response in time. It is safe to repeat.
    #[error("the request failed ({reason}); retry, or use a longer timeout")]
    NoResponse {
        /// Why no response arrived.
        reason: String,
    },
    /// The session has expired or was closed, and its ephemeral keys are gone. The write was not applied. Later writes
    /// use a new session.
    #[error(
        "session expired: its ephemeral keys are gone, and the write was not applied; create the keys again, then repeat the write"
    )]
    SessionExpired,
    /// A size limit is exceeded.
    #[error("{message}")]
    TooLarge {
        /// Which limit was exceeded.
        message: String,
    },
    /// The quota or the limit of the index is reached, or the disk is full. Reads and deletes still work.
    #[error("{message}")]
    NoSpace {
        /// The node's explanation.
        message: String,
    },
    /// The request is invalid.
    #[error("{message}")]
    BadInput {
        /// What is wrong with the request.
        message: String,
    },
    /// The credentials are missing or wrong, or the user lacks a role.
    #[error("{message}")]
    Denied {
        /// The node's explanation.
        message: String,
    },
    /// The node had no capacity for another watch within the request timeout.
    #[error("{message}")]
    TooManyWatches {
        /// Which limit was reached.
        message: String,
    },
    /// The node or its engine does not support this.
    #[error("{message}")]
    Unsupported {
        /// The node's explanation.
        message: String,
    },
    /// A watch starts at a revision whose changes the cluster no longer has.
    #[error("changes before revision {first} are no longer available; read the keys, then watch from there")]
    Compacted {
        /// The first revision that a watch can start from.
        first: u64,
    },
    /// The client's settings are invalid.
    #[error("{reason}")]
    Settings {
        /// Which setting is invalid, and what to use instead.
        reason: String,
    },
    /// The certificates cannot be loaded or used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node runs another version or belongs to another cluster.
    #[error("{reason}")]
    Incompatible {
        /// How the node differs from what the client expects.
        reason: String,
    },
    /// No connection could be made, so nothing was sent.
    #[error("no node could be reached ({reason}); check the addresses and that the nodes are running")]
    Unreachable {
        /// Why the last attempt to connect failed.
        reason: String,
    },
}
