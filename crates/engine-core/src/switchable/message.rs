//! The messages between nodes that may be in different eras.

use bincode::{Decode, Encode};
use consensus_api::{Entries, Era, LogIndex};

/// A value that belongs to one of the two protocols.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Either<A, B> {
    /// The value for the protocol that runs in even eras.
    Even(A),
    /// The value for the protocol that runs in odd eras.
    Odd(B),
}

impl<A, B> Either<A, B> {
    pub(super) fn even(self) -> Option<A> {
        if let Either::Even(even) = self { Some(even) } else { None }
    }

    pub(super) fn odd(self) -> Option<B> {
        if let Either::Odd(odd) = self { Some(odd) } else { None }
    }
}

/// A message between two [`Switchable`](super::Switchable) nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum EraMessage<A, B> {
    /// A message of the protocol that runs in `era`.
    Protocol {
        /// The sender's era.
        era: Era,
        /// The message, which is delivered only in the same era.
        message: Either<A, B>,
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Wanted {
    /// A page of entries from this index on, or a snapshot if they are trimmed.
    Entries(LogIndex),
    /// A snapshot of the receiver's era.
    Snapshot,
    /// An empty response. It travels behind the page, so it shows whether the page is lost or only slow.
    Probe,
}
