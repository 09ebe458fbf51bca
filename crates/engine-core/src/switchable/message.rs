//! The messages between nodes that may be in different eras.

use bincode::{Decode, Encode};
use consensus_api::{Entries, Era, LogIndex};

/// Something of the protocol of even eras, or of the protocol of odd eras.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Either<A, B> {
    Even(A),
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

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum EraMessage<A, B> {
    /// A message of the protocol that runs in `era`.
    Protocol { era: Era, message: Either<A, B> },
    /// The answer to a message of an earlier era: the sender is in `era`.
    EraNotice { era: Era },
    /// From a node that has missed the end of its era. `request` counts its requests.
    Fetch { request: u64, wanted: Wanted },
    /// Committed entries of eras that have ended, in order.
    Fetched { request: u64, entries: Entries },
}

/// What a [`Fetch`](EraMessage::Fetch) asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Wanted {
    /// A page of entries from this index on, or a snapshot if they are trimmed.
    Entries(LogIndex),
    /// A snapshot of the receiver's era.
    Snapshot,
    /// An empty answer. It travels behind the page, so it shows whether the page is lost or only slow.
    Probe,
}
