//! The messages between nodes that may be in different eras.

use consensus_api::{Entries, Era, LogIndex};
use serde::{Deserialize, Serialize};

/// A value that belongs to one of the three protocols.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OneOf<A, B, C> {
    /// The value for the protocol `A`.
    First(A),
    /// The value for the protocol `B`.
    Second(B),
    /// The value for the protocol `C`.
    Third(C),
}

impl<A, B, C> OneOf<A, B, C> {
    pub(super) fn first(self) -> Option<A> {
        if let OneOf::First(first) = self { Some(first) } else { None }
    }

    pub(super) fn second(self) -> Option<B> {
        if let OneOf::Second(second) = self { Some(second) } else { None }
    }

    pub(super) fn third(self) -> Option<C> {
        if let OneOf::Third(third) = self { Some(third) } else { None }
    }
}

/// A message between two [`Switchable`](super::Switchable) nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EraMessage<A, B, C> {
    /// A message of the protocol that runs in `era`.
    Protocol {
        /// The sender's era.
        era: Era,
        /// The message, which is delivered only in the same era.
        message: OneOf<A, B, C>,
    },
    /// Responds to a message from an earlier era.
    EraNotice {
        /// The sender's era.
        era: Era,
    },
    /// Requests the data that the sender needs because it has missed the end of its era.
    Fetch {
        /// The sequence number of the request, which the response repeats.
        request: u64,
        /// The data to send.
        wanted: Wanted,
    },
    /// Responds to a `Fetch`.
    Fetched {
        /// The sequence number of the request.
        request: u64,
        /// Committed entries of eras that have ended, in order. Empty in response to a probe.
        entries: Entries,
    },
}

/// What a [`Fetch`](EraMessage::Fetch) asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wanted {
    /// A page of entries from this index on, or a snapshot if they are trimmed.
    Entries(LogIndex),
    /// A snapshot of the receiver's era.
    Snapshot,
    /// An empty response. It travels behind the page, so it shows whether the page is lost or only slow.
    Probe,
}
