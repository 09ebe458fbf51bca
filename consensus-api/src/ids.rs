//! Newtypes for ids, indexes and ballots.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
    /// Identifies a [`LogRead`](crate::LogRead).
    LogReadId(u64), "b"
);

/// A part of the log that one engine writes, ended by a StopSign. Eras are ordered by their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Era {
    /// The number of switches before this era. It is below 2²⁴.
    pub number: u32,
    /// The position of this era's engine among the engines that the cluster can switch to. The engine with which the
    /// cluster was bootstrapped has position zero.
    pub position: u8,
}

impl fmt::Display for Era {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.number)
    }
}

impl Era {
    /// The era in which a new cluster begins.
    pub const FIRST: Era = Era { number: 0, position: 0 };

    /// The number of low bits of a ballot's round that count within an era. At one election per second they last for
    /// 136 years.
    const ROUND_BITS: u32 = 32;

    /// Returns the era that follows this era's StopSign, if that names the engine at `position`.
    ///
    /// # Panics
    /// If this is the last of 2²⁴ eras.
    pub fn next(self, position: u8) -> Era {
        assert!(self.number + 1 < 1 << (u32::BITS - u8::BITS), "no era follows {self}");
        Era { number: self.number + 1, position }
    }

    /// Returns a ballot that is lower than every ballot used in this era, and higher than every ballot of earlier eras.
    pub fn first_ballot(self) -> Ballot {
        let upper_half = u64::from(self.number) << u8::BITS | u64::from(self.position);
        Ballot::new(upper_half << Era::ROUND_BITS, NodeId::NONE)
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreId(pub u128);

/// The id of a cluster: a hash of its [`InitialCluster`](crate::InitialCluster).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl StoreId {
    /// The store of a learner that was added before its node joined. No real store has this id, so no node can connect
    /// as that member.
    pub const NONE: StoreId = StoreId(0);
    const TIME_MASK: u128 = (1 << 56) - 1;

    /// Returns an id that has the time of the store's creation, in microseconds since 1970, in its lowest 56 bits.
    pub fn with_time(random: u128, unix_us: u64) -> StoreId {
        StoreId(random & !StoreId::TIME_MASK | u128::from(unix_us) & StoreId::TIME_MASK)
    }

    /// Returns the time of an id that was made by [`StoreId::with_time`], as the ids of stores on disk are.
    pub fn unix_us(self) -> u64 {
        // The cast is exact: the mask has 56 bits.
        (self.0 & StoreId::TIME_MASK) as u64
    }
}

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
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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

    /// Compares two names in a constant expression.
    pub const fn is(self, other: EngineName) -> bool {
        u64::from_ne_bytes(self.0) == u64::from_ne_bytes(other.0)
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

/// The identity of one leadership, ordered by round and then by node.
///
/// In Multi-Paxos each node has ballots of its own, so no two nodes share one. In Raft the round is the term. Only
/// rounds are compared there, and the node is the vote or the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
        let upper_half = (self.round >> Era::ROUND_BITS) as u32;
        Era { number: upper_half >> u8::BITS, position: upper_half as u8 }
    }

    /// Returns the lower half of the round, which restarts in each era.
    pub fn round_in_era(self) -> u64 {
        self.round - self.era().first_ballot().round
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.era() {
            Era::FIRST => write!(f, "{}.{}", self.round, self.node),
            era => write!(f, "{era}:{}.{}", self.round_in_era(), self.node),
        }
    }
}

/// The index and ballot of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// The entry's position in the log.
    pub index: LogIndex,
    /// The ballot under which the entry was accepted.
    pub ballot: Ballot,
}

/// Identifies a client's request forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that received the request from the client.
    pub origin: NodeId,
    /// The [boot id](crate::EngineConfig::boot) of that node's process.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballots_name_their_era_and_grow_with_it_whatever_its_engine() {
        let mut era = Era::FIRST;
        for position in [2, 0, u8::MAX, 1] {
            let last = Ballot::new(era.first_ballot().round + u64::from(u32::MAX), NodeId(9));
            let next = era.next(position);
            assert_eq!((last.era(), next.first_ballot().era()), (era, next));
            assert!(era < next && last < next.first_ballot());
            era = next;
        }
        assert_eq!((era, Era::FIRST.first_ballot()), (Era { number: 4, position: 1 }, Ballot::ZERO));
    }

    #[test]
    fn a_ballot_shows_only_the_number_of_its_era() {
        let text = |era: Era| Ballot::new(era.first_ballot().round + 3, NodeId(1)).to_string();
        assert_eq!([text(Era::FIRST), text(Era::FIRST.next(2))], ["3.1", "e1:3.1"]);
    }

    #[test]
    #[should_panic(expected = "no era follows")]
    fn the_last_era_has_no_successor() {
        let _ = Era { number: (1 << 24) - 1, position: 0 }.next(1);
    }
}
