//! What the log holds for a typed command, and what the adapter replies.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Data, LogTime};
use serde::{Deserialize, Serialize};

/// A command is executed only within this log time after its creation, and a session outlives its last command by at
/// least as much. So no copy of a command is executed after its session has forgotten the first copy.
///
/// Suppose that a partitioned node holds a command with an idempotency key. The client repeats it at another node, and the
/// key expires. When the partition ends, the first node's copy is committed.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(60);

/// The owner of a sequence of commands.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SessionId {
    /// One run of a node, by its boot id.
    Process(u64),
    /// An idempotency key, whose session has a single command.
    Key(Arc<str>),
}

/// A command in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The mark of a batch's [format](super::format), or the version of the state machine that a single command requires.
    pub(crate) version: u32,
    pub(crate) session: SessionId,
    /// The command's number within the session, from 1.
    pub(crate) number: u64,
    /// The proposer no longer waits for any lower number.
    pub(crate) acked_below: u64,
    /// How long the session is kept beyond [`AGE_MAX`].
    pub(crate) ttl_ms: u64,
    /// A log time that the proposer had applied before the proposal.
    pub(crate) created: LogTime,
    pub(crate) command: Data,
}

impl Envelope {
    /// Returns the envelope of a command with an idempotency key, within this batch.
    pub(crate) fn with_key(key: &str, ttl_ms: u64, batch: &Envelope) -> Envelope {
        let (session, command) = (SessionId::Key(key.into()), Data::default());
        Envelope { session, number: 1, acked_below: 1, ttl_ms, command, ..*batch }
    }
}

/// The adapter's reply to an [`Envelope`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The command was executed with this encoded reply. It is `None` if the reply could not be encoded.
    Executed(Option<Data>),
    /// An earlier copy was executed with this reply. It is `None` if the reply was not kept.
    Repeated(Option<Data>),
    /// This copy was not executed, because it is older than [`AGE_MAX`], or because its proposer has given up.
    Expired,
    /// The command was not executed, because there is no capacity to remember it.
    Full,
    /// The entry holds no envelope.
    Invalid,
}
