//! The values on which a protocol agrees, and votes for them.

use std::fmt;
use std::sync::Arc;

use consensus_api::{Ballot, Entry, LogIndex, LogTime, Payload, RequestId};
use serde::{Deserialize, Serialize};

/// The content of a slot. It is cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Value {
    pub(crate) payload: Arc<Payload>,
    pub(crate) log_time: LogTime,
}

/// A short name for a [`Value`]. Two values are equal if their ids are equal.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ValueId {
    // A no-op has no log time, and a tick has no request.
    log_time: Option<LogTime>,
    request: Option<RequestId>,
    // Two attempts of one request may differ in this part of their serials.
    pending_from: u64,
}

/// A value in a slot under a ballot: a proposal, or an acceptor's vote for it.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The slot.
    pub slot: LogIndex,
    /// The ballot. It must name a node, and its round must be below 2³².
    pub ballot: Ballot,
    /// The value.
    pub value: Value,
}

impl Value {
    /// Returns the value that fills a slot without a command. All no-ops are equal.
    pub fn noop() -> Value {
        Value::new(Payload::Noop, LogTime::default())
    }

    /// Returns whether this is the [no-op](Self::noop).
    pub fn is_noop(&self) -> bool {
        matches!(*self.payload, Payload::Noop)
    }

    /// Returns the id, with which a message can name the value without carrying it.
    pub fn id(&self) -> ValueId {
        let pending_from = if let Payload::Hedged { serial, .. } = *self.payload { serial.pending_from } else { 0 };
        let log_time = Some(self.log_time).filter(|_| !self.is_noop());
        ValueId { log_time, request: self.request(), pending_from }
    }

    /// Returns the request that tells this value from others. An epoch takes the sequence number that no request has.
    fn request(&self) -> Option<RequestId> {
        match *self.payload {
            Payload::Leader(epoch) => Some(RequestId { origin: epoch.ballot.node, boot: epoch.boot, sequence: 0 }),
            _ => self.payload.request_id(),
        }
    }

    pub(crate) fn new(payload: Payload, log_time: LogTime) -> Value {
        Value { payload: Arc::new(payload), log_time }
    }

    pub(crate) fn of_entry(entry: &Entry) -> Value {
        Value::new(entry.payload.clone(), entry.log_time)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        Entry::FLAT_BYTES + self.payload.size_bytes()
    }
}

impl ValueId {
    pub(crate) fn is_noop(self) -> bool {
        self.log_time.is_none()
    }
}

impl Vote {
    /// The ballot of a value that is known to be decided. It outranks every other ballot, so a proposer that adopts the
    /// highest vote adopts that value.
    pub const DECIDED: Ballot = Ballot::new(u64::MAX, consensus_api::NodeId::NONE);

    /// Returns whether the ballot is [`Vote::DECIDED`].
    pub fn is_decided(&self) -> bool {
        self.ballot == Vote::DECIDED
    }
}

impl fmt::Debug for ValueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.request {
            Some(request) if request.sequence == 0 => write!(f, "leader:{}", request.origin),
            Some(request) => write!(f, "{request}"),
            None => f.write_str(if self.is_noop() { "noop" } else { "tick" }),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id().fmt(f)
    }
}

impl fmt::Debug for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Vote { slot, ballot, value } = self;
        if self.is_decided() { write!(f, "{slot}@decided {value:?}") } else { write!(f, "{slot}@{ballot} {value:?}") }
    }
}
