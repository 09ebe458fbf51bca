//! The failures of the state machine itself, as opposed to the rejections that a reply reports.

use consensus_api::StoreError;
use consensus_api::codec::CodecError;

/// A failure of the state machine, which usually stops the replica. An invalid command is not an error; its reply
/// reports the problem.
#[derive(Debug, thiserror::Error)]
pub enum KvError {
    /// A record or a reply could not be encoded.
    #[error("cannot encode a record or a reply: {0}")]
    Codec(#[from] CodecError),
    /// The storage failed to read or write the tables. Its error names the remedy.
    #[error("the state machine's tables failed: {0}")]
    Tables(#[source] StoreError),
    /// A write to the tables has failed on another thread or in an earlier call, so no further write is made.
    #[error("{reason}")]
    WriteFailed {
        /// The text of the first failure, which names the remedy.
        reason: String,
    },
    /// A stored record is missing, cannot be decoded, or contradicts other records.
    #[error(
        "{what} is damaged: {reason}; stop the node, move the folders \"tables*\" and \"snapshots\" out of its data \
         directory, and start the node again to rebuild the tables from its log or a peer"
    )]
    Damaged {
        /// The record that is damaged.
        what: String,
        /// What is wrong with the record.
        reason: String,
    },
    /// A snapshot or many writes replaced the state during a read. The read can be retried.
    #[error("a snapshot or a burst of writes replaced the data during the read; retry, or use another node")]
    BeingReplaced,
    /// The machine has other members, or has applied entries already.
    #[error(
        "the data directory belongs to a cluster with other members; start the node with the membership of that cluster"
    )]
    AlreadyBootstrapped,
}

impl From<StoreError> for KvError {
    /// Unwraps an error of the state machine itself. Any other error comes from its tables.
    fn from(error: StoreError) -> KvError {
        error.downcast().unwrap_or_else(KvError::Tables)
    }
}

impl From<KvError> for StoreError {
    fn from(error: KvError) -> StoreError {
        StoreError::fatal(error)
    }
}

impl KvError {
    pub(crate) fn damaged(what: impl Into<String>, reason: impl ToString) -> KvError {
        KvError::Damaged { what: what.into(), reason: reason.to_string() }
    }
}
