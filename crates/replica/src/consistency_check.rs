//! Finds replicas that have applied different entries or reached different states, and stops the one that is wrong.
//!
//! ```text
//!   applier ── hash after each batch ──▶ recent hashes ── once a second ──▶ all members
//!                                             │ compare
//!   the other members' hashes ────────────────┴──▶ most members differ from this one: stop
//! ```
//!
//! Replicas apply the same entries, unless a disk has lost writes that it had confirmed, or a node runs on an old copy
//! of its data. The same entries give the same [state](AppliedState::state_hash), unless two builds execute an entry
//! differently, or memory is faulty. Without this check the replicas would then serve different data forever.
//!
//! A replica knows its [hash](AppliedState::hash) only at the end of a batch, and each replica forms its own batches.
//! So every replica ends a batch at every [`INTERVAL`]th index and remembers the hash there. Two replicas that are up
//! to 260,000 entries apart still find an index that both know. The hash at the last applied index is remembered as
//! well, so that an idle cluster can be compared.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bincode::{Decode, Encode};
use consensus_api::{AppliedState, LogIndex, NodeId};

use crate::error::FatalError;

/// Every replica remembers its hash at the multiples of this index.
const INTERVAL: u64 = 4096;
const HASHES_MAX: usize = 64;
/// How often a replica sends its hashes.
pub(crate) const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// How often a replica evaluates the received hashes. The interval gives every other member time to report.
pub(crate) const JUDGE_INTERVAL: Duration = Duration::from_secs(3);

/// The hashes of the entries up to an index, and of the state there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AppliedHash {
    pub(crate) index: LogIndex,
    pub(crate) hash: u64,
    pub(crate) state_hash: u64,
}

/// How another replica differs at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Entries(LogIndex),
    /// The entries are the same.
    State(LogIndex),
}

impl AppliedHash {
    fn compare(&self, other: &AppliedHash) -> Result<(), Difference> {
        if self.hash != other.hash {
            Err(Difference::Entries(self.index))
        } else if self.state_hash != other.state_hash {
            Err(Difference::State(self.index))
        } else {
            Ok(())
        }
    }
}

impl From<&AppliedState> for AppliedHash {
    fn from(state: &AppliedState) -> AppliedHash {
        AppliedHash { index: state.position.index, hash: state.hash, state_hash: state.state_hash }
    }
}

/// Returns the maximum number of entries in a batch that starts at `first`.
pub(crate) fn batch_max(first: LogIndex) -> usize {
    // The cast is exact: the result is at most INTERVAL.
    (INTERVAL - first.previous().0 % INTERVAL) as usize
}

/// The recent hashes of this replica, in order.
#[derive(Debug)]
pub(crate) struct RecentHashes(VecDeque<AppliedHash>);

impl RecentHashes {
    /// Starts with the hash of the tables' current state.
    pub(crate) fn new(applied: AppliedHash) -> RecentHashes {
        RecentHashes([applied].into())
    }

    /// Adds the hash after a batch. The previous hash is kept only if its index is a multiple of [`INTERVAL`].
    pub(crate) fn add(&mut self, applied: AppliedHash) {
        if self.0.back().is_some_and(|last| !last.index.0.is_multiple_of(INTERVAL)) {
            self.0.pop_back();
        }
        if self.0.len() == HASHES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(applied);
    }

    pub(crate) fn to_vec(&self) -> Vec<AppliedHash> {
        self.0.iter().copied().collect()
    }

    /// Returns the first difference from another replica, `Ok` if there is none, or `None` if the two share no index.
    /// Index 0 does not count, because all replicas are equal before the first entry.
    fn compare(&self, others: &[AppliedHash]) -> Option<Result<(), Difference>> {
        let own = |index| self.0.iter().find(|applied| applied.index == index && index > LogIndex::ZERO);
        let common = others.iter().take(HASHES_MAX).filter_map(|other| Some((own(other.index)?, other)));
        common.map(|(own, other)| own.compare(other)).reduce(Result::and)
    }
}

/// How each other member compares with this replica, since the last judgement.
#[derive(Debug, Default)]
pub(crate) struct Comparisons(BTreeMap<NodeId, Result<(), Difference>>);

impl Comparisons {
    /// Adds the hashes of a member.
    pub(crate) fn add(&mut self, member: NodeId, own: &RecentHashes, hashes: &[AppliedHash]) {
        if let Some(outcome) = own.compare(hashes) {
            self.0.insert(member, outcome);
        }
    }

    /// Decides whether this replica has diverged: more members differ from it than agree with it, counting itself. In a
    /// tie, the leader is right.
    ///
    /// # Errors
    /// Returns the reason to stop: the first index at which this replica differs, and what to do.
    pub(crate) fn judge(&mut self, leader: Option<NodeId>) -> Result<(), FatalError> {
        let members = std::mem::take(&mut self.0);
        let differing: BTreeMap<NodeId, Difference> =
            members.iter().filter_map(|(member, outcome)| Some((*member, outcome.err()?))).collect();
        let agreeing = 1 + members.len() - differing.len();
        let leader_differs = leader.is_some_and(|leader| differing.contains_key(&leader));
        if differing.len() < agreeing || differing.len() == agreeing && !leader_differs {
            return Ok(());
        }
        let nodes = differing.keys().copied().collect();
        match differing.values().min().copied() {
            Some(Difference::Entries(index)) => Err(FatalError::EntriesDiverged { index, nodes }),
            Some(Difference::State(index)) => Err(FatalError::StateDiverged { index, nodes }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the hashes of a replica whose batches end at `ends`. From entry `changed` on, its log differs.
    fn after_batches(ends: impl IntoIterator<Item = u64>, changed: u64) -> RecentHashes {
        let mut recent = RecentHashes::new(AppliedHash { index: LogIndex::ZERO, hash: 0, state_hash: 0 });
        for end in ends {
            recent.add(AppliedHash { index: LogIndex(end), hash: end + u64::from(end >= changed), state_hash: 0 });
        }
        recent
    }

    fn compare(own: &RecentHashes, other: &RecentHashes) -> Option<Result<(), Difference>> {
        own.compare(&other.to_vec())
    }

    #[test]
    fn a_batch_ends_at_each_multiple_of_the_interval() {
        assert_eq!(batch_max(LogIndex(1)), 4096);
        assert_eq!(batch_max(LogIndex(4096)), 1);
        assert_eq!(batch_max(LogIndex(4097)), 4096);
    }

    #[test]
    fn replicas_with_other_batches_are_compared_at_a_common_index() {
        let other = after_batches([100, 4096, 5000, 8192, 9000], u64::MAX);
        assert_eq!(compare(&after_batches([7, 4096, 8192, 12_288, 12_300], u64::MAX), &other), Some(Ok(())));
        let differs = compare(&after_batches([7, 4096, 8192, 12_288, 12_300], 5000), &other);
        assert_eq!(differs, Some(Err(Difference::Entries(LogIndex(8192)))));
    }

    #[test]
    fn an_idle_cluster_is_compared_at_its_last_index() {
        let other = after_batches([5, 9], u64::MAX);
        assert_eq!(compare(&after_batches([9], u64::MAX), &other), Some(Ok(())));
        assert_eq!(compare(&after_batches([9], 6), &other), Some(Err(Difference::Entries(LogIndex(9)))));
        assert_eq!(compare(&after_batches([8], 6), &other), None, "no common index yet");
    }

    #[test]
    fn the_replica_stops_that_differs_from_most_or_from_the_leader() {
        let (same, other) = (after_batches([9], u64::MAX), after_batches([9], 6));
        let is_wrong = |members: &[(u64, &RecentHashes)], leader: Option<u64>| {
            let mut comparisons = Comparisons::default();
            members.iter().for_each(|(member, hashes)| comparisons.add(NodeId(*member), &same, &hashes.to_vec()));
            let outcome = comparisons.judge(leader.map(NodeId));
            assert!(comparisons.judge(leader.map(NodeId)).is_ok(), "each report counts once");
            outcome.is_err()
        };
        assert!(is_wrong(&[(2, &other), (3, &other)], Some(1)), "a leader too");
        assert!(!is_wrong(&[(2, &other), (3, &same)], Some(2)), "the leader is the one that is wrong");
        assert!(is_wrong(&[(2, &other)], Some(2)));
        assert!(!is_wrong(&[(2, &other)], Some(1)) && !is_wrong(&[(2, &other)], None));
    }

    #[test]
    fn the_number_of_hashes_is_bounded() {
        let recent = after_batches((1..=1000).map(|number| number * INTERVAL), u64::MAX);
        assert_eq!(recent.to_vec().len(), HASHES_MAX);
        assert_eq!(recent.to_vec().last().map(|last| last.index), Some(LogIndex(1000 * INTERVAL)));
    }
}
