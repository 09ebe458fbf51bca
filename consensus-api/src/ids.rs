//! Newtypes for ids, indexes and ballots.

use std::fmt;

use bincode::{Decode, Encode};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    /// A member of the cluster. Never zero.
    NodeId(u64), ""
);
number!(
    /// A position in the log (a *slot* in Paxos). The first entry has index 1.
    LogIndex(u64), ""
);
number!(
    /// Identifies an atomic write to the log store. The id grows by one with each write since the node started; zero is
    /// always durable.
    ///
    /// An index and a ballot would not identify a write: in Raft, an index can change from term 2 to term 3 and back to
    /// 2, and the late completion of the first write says nothing about the third.
    WriteId(u64), "w"
);
number!(
    /// A part of the log that one engine writes, ended by a StopSign. A new cluster begins in era zero.
    Era(u32), "e"
);
number!(
    /// Identifies a [`LogRead`](crate::LogRead).
    LogReadId(u64), "b"
);

impl Era {
    /// The number of low bits of a ballot's round that count within an era. At one election per second they last for
    /// 136 years.
    const ROUND_BITS: u32 = 32;

    /// Returns the era that follows this era's StopSign.
    pub fn next(self) -> Era {
        Era(self.0 + 1)
    }

    /// Returns whether the cluster's first engine runs in this era.
    pub fn is_even(self) -> bool {
        self.0.is_multiple_of(2)
    }

    /// Returns a ballot that is lower than every ballot used in this era, and higher than every ballot of earlier eras.
    pub fn first_ballot(self) -> Ballot {
        Ballot::new(u64::from(self.0) << Era::ROUND_BITS, NodeId::NONE)
    }
}

impl NodeId {
    /// The id that stands for no node: no vote was given, or no leader is known.
    pub const NONE: NodeId = NodeId(0);
}

impl LogIndex {
    /// The position before the first entry.
    pub const ZERO: LogIndex = LogIndex(0);

    /// Returns the following index.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// Returns the preceding index, saturating at zero.
    pub fn previous(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

/// A store's random id, chosen when the store is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct StoreId(pub u128);

/// The id of a cluster: a hash of its [`InitialCluster`](crate::InitialCluster).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClusterId(pub u128);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The name of an engine: at most eight ASCII bytes, padded with zeros.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct EngineName(pub [u8; 8]);

impl EngineName {
    /// Creates an engine name.
    ///
    /// # Panics
    /// If the name has more than eight bytes. In a `const`, this is a compile-time error.
    pub const fn new(name: &str) -> EngineName {
        let bytes = name.as_bytes();
        assert!(bytes.len() <= 8, "an engine name has at most eight bytes");
        let mut packed = [0; 8];
        let mut i = 0;
        while i < bytes.len() {
            packed[i] = bytes[i];
            i += 1;
        }
        EngineName(packed)
    }

    /// Returns the name, or `?` if the bytes are not valid UTF-8.
    pub const fn as_str(&self) -> &str {
        let mut length = 0;
        while length < self.0.len() && self.0[length] != 0 {
            length += 1;
        }
        match std::str::from_utf8(self.0.split_at(length).0) {
            Ok(name) => name,
            Err(_) => "?",
        }
    }
}

impl fmt::Display for EngineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_str().escape_default())
    }
}

impl fmt::Debug for EngineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EngineName({self})")
    }
}

/// A leader's epoch, ordered by round and then by node.
///
/// In Multi-Paxos each node has ballots of its own, so no two nodes share one. In Raft the round is the term. Only
/// rounds are compared there, and the node is the vote or the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Ballot {
    /// The round number, which is the term in Raft. Its upper 32 bits hold the [era](Ballot::era).
    pub round: u64,
    /// The vote or the leader in Raft; the owner of the ballot in Paxos.
    pub node: NodeId,
}

impl Ballot {
    /// A ballot that is lower than every ballot in use.
    pub const ZERO: Ballot = Ballot { round: 0, node: NodeId::NONE };

    /// Creates a ballot. `round` includes the era in its upper 32 bits.
    pub const fn new(round: u64, node: NodeId) -> Ballot {
        Ballot { round, node }
    }

    /// Returns the era. It is the upper half of the round, so that ballots keep growing when the engine is switched.
    pub fn era(self) -> Era {
        Era((self.round >> Era::ROUND_BITS) as u32)
    }

    /// Returns the lower half of the round, which restarts in each era.
    pub fn round_in_era(self) -> u64 {
        self.round - self.era().first_ballot().round
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.era() {
            Era(0) => write!(f, "{}.{}", self.round, self.node),
            era => write!(f, "{era}:{}.{}", self.round_in_era(), self.node),
        }
    }
}

/// The index and ballot of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LogId {
    /// The entry's position in the log.
    pub index: LogIndex,
    /// The ballot under which the entry was accepted.
    pub ballot: Ballot,
}

/// Identifies a client's request forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct RequestId {
    /// The node that received the request from the client.
    pub origin: NodeId,
    /// The boot count of that node.
    pub boot: u64,
    /// The number of the request since that node started, from 1.
    pub sequence: u64,
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.origin, self.boot, self.sequence)
    }
}

/// Returns the first 128 bits of a hash, for use as an id.
pub(crate) fn first_half(hash: &[u8; 32]) -> u128 {
    hash[..16].iter().fold(0, |number, byte| number << 8 | u128::from(*byte))
}
