//! Flexible quorums (Howard, Malkhi & Spiegelman, "Flexible Paxos: Quorum Intersection Revisited", 2016): two write
//! quorums need not share a voter, as long as each shares a voter with every election quorum.

use std::fmt;
use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};

/// Returns the size of the smallest majority of `voters`. The result is one for zero voters, so that an empty set never
/// decides.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// How many voters must hold an entry before it is committed. The size of an election quorum follows from it.
///
/// | of n voters | size | counts for |
/// | --- | --- | --- |
/// | write quorum | w | commits; read rounds, leases and check-quorum, which must notice or prevent every election |
/// | election quorum | max(n − w + 1, majority) | pre-votes, votes, promises; quorum reads, to see every commit |
///
/// **Why an election needs at least a majority.** Raft's candidates share terms, so two disjoint election quorums could
/// elect two leaders in one term. Multi-Paxos could use fewer voters, but such a leader could commit nothing. So one
/// rule serves both, and the quorums of one protocol intersect the quorums of the other.
///
/// **The setting is the same at every node and never changes.** Of five voters, 1 and 2 could commit with w = 2, while
/// 3, 4 and 5 elect a leader by majority. So it is part of the [cluster's id](crate::InitialCluster::cluster_id).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteQuorum {
    /// More than half of the voters.
    #[default]
    Majority,
    /// A fixed number of voters, regardless of membership changes. A cluster with fewer voters cannot commit.
    Fixed(NonZeroU8),
}

impl WriteQuorum {
    /// Creates a write quorum of a fixed size, or a majority for `None` and for zero.
    pub fn from_size(size: Option<u8>) -> WriteQuorum {
        size.and_then(NonZeroU8::new).map_or(WriteQuorum::Majority, WriteQuorum::Fixed)
    }

    /// Returns the fixed size, or `None` for a majority.
    pub fn fixed_size(self) -> Option<u8> {
        match self {
            WriteQuorum::Majority => None,
            WriteQuorum::Fixed(size) => Some(size.get()),
        }
    }

    /// Returns how many of `voters` are needed to commit an entry. The result is at least one.
    pub fn write_size(self, voters: usize) -> usize {
        self.fixed_size().map_or(majority(voters), usize::from)
    }

    /// Returns how many of `voters` are needed to elect a leader. The result is at least one.
    pub fn election_size(self, voters: usize) -> usize {
        (voters + 1).saturating_sub(self.write_size(voters)).max(majority(voters))
    }

    /// Returns how many of `voters` are needed both to elect a leader and to commit.
    pub fn progress_size(self, voters: usize) -> usize {
        self.write_size(voters).max(self.election_size(voters))
    }
}

impl fmt::Display for WriteQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WriteQuorum::Majority => f.write_str("a majority"),
            WriteQuorum::Fixed(size) => size.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MEMBERS_MAX;

    #[test]
    fn an_election_quorum_is_the_smallest_that_intersects_all_quorums() {
        for voters in 1..=MEMBERS_MAX {
            for quorum in (0..=voters).map(|size| WriteQuorum::from_size(u8::try_from(size).ok())) {
                let intersects = |size: &usize| size + quorum.write_size(voters) > voters && 2 * size > voters;
                assert_eq!((1..=voters).find(intersects), Some(quorum.election_size(voters)), "{quorum} of {voters}");
            }
        }
    }
}
