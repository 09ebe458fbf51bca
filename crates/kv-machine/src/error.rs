use std::error::Error;

use consensus_api::codec::CodecError;

/// An error that stops the replica. An invalid command is no error; the reply reports it.
#[derive(Debug, thiserror::Error)]
pub enum KvError {
    #[error("the state cannot be encoded: {0}")]
    Codec(#[from] CodecError),
    #[error("the state machine's tables failed: {0}; see the storage error, then restart the node")]
    Tables(#[source] Box<dyn Error + Send + Sync>),
    #[error(
        "the record of {what} is damaged: {reason}; stop the node, delete the folder \"tables\" in its data directory and start it: the log brings them back"
    )]
    Damaged { what: String, reason: String },
    /// The read can be repeated.
    #[error("a snapshot or many writes have replaced the state during the read; retry, or ask another node")]
    BeingReplaced,
    /// The machine has other members, or has applied entries already.
    #[error(
        "the data directory belongs to a cluster with other members; start the node with the membership of that cluster"
    )]
    AlreadyBootstrapped,
}

impl KvError {
    pub(crate) fn tables(error: impl Error + Send + Sync + 'static) -> KvError {
        KvError::Tables(Box::new(error))
    }

    pub(crate) fn damaged(what: impl Into<String>, reason: impl ToString) -> KvError {
        KvError::Damaged { what: what.into(), reason: reason.to_string() }
    }
}
