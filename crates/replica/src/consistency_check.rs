//! Finds replicas that have applied different entries or reached different states, and stops the one that is wrong.
//!
//! ```text
//!   applier ── hash after each batch ──▶ recent hashes ── once a second ──▶ all members
//!                                             │ compare
//!   the other members' hashes ────────────────┴──▶ a majority of the voters shares another hash: stop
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
//!
//! A new [version](consensus_api::StateMachine::version) of a state machine may hash an equal state differently, so
//! replicas with different versions or [shapes](consensus_api::StateMachine::shape) compare only their entries.
//!
//! **Who stops.** Each report also says up to which index a majority of the voters has agreed with its sender. A replica
//! that differs from such a sender is *outvoted*: its data is wrong. If no majority agrees, for example because one of
//! three voters is down, nobody knows which data is wrong. The replicas that differ from the leader then stop, so that
//! clients see only one version, but their error says that their data may be the right one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{AppliedState, LogIndex, Membership, NodeId};
use serde::{Deserialize, Serialize};

use crate::error::{Difference, Divergence};

/// Every replica remembers its hash at the multiples of this index.
const INTERVAL: u64 = 4096;
const HASHES_MAX: usize = 64;
/// How often a replica sends its hashes.
pub(crate) const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// A replica stops without a majority after this many differing reports of the leader. Two reports suffice for the
/// other voters to agree.
const UNDECIDED_REPORTS_MAX: u32 = 5;

/// The hashes of the entries up to an index, and of the state there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedHash {
    pub(crate) index: LogIndex,
    hash: u64,
    state_hash: u64,
    /// The index of the state that `state_hash` describes.
    state_index: LogIndex,
}

/// What a replica sends to all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HashReport {
    pub(crate) hashes: Vec<AppliedHash>,
    /// The highest index at which a majority of the voters has agreed with the sender.
    confirmed: LogIndex,
    /// The version of the sender's state machine.
    pub(crate) version: u32,
    shape: u64,
}

/// No state has this index.
const NO_STATE: LogIndex = LogIndex(u64::MAX);

/// The index at which two replicas agree, or the index at which they differ.
type Outcome = Result<LogIndex, (LogIndex, Difference)>;

impl AppliedHash {
    /// Compares the hashes of two replicas at one index. Returns `None` if they have hashed different states.
    fn compare(&self, other: &AppliedHash) -> Option<Outcome> {
        if self.hash != other.hash {
            return Some(Err((self.index, Difference::Entries)));
        }
        let index = self.state_index;
        let outcome = if self.state_hash == other.state_hash { Ok(index) } else { Err((index, Difference::State)) };
        (index == other.state_index).then_some(outcome)
    }
}

impl From<&AppliedState> for AppliedHash {
    fn from(state: &AppliedState) -> AppliedHash {
        let (index, hash, state_hash) = (state.position.index, state.hash, state.state_hash);
        AppliedHash { index, hash, state_hash, state_index: state.state_hashed_at.unwrap_or(index) }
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

    /// Returns the first difference from another replica, or else the last agreement. Returns `None` if the two share no
    /// index. Index 0 does not count, because a blank replica has no state to compare yet.
    fn compare(&self, others: &[AppliedHash]) -> Option<Outcome> {
        let own = |index| self.0.iter().find(|applied| applied.index == index && index > LogIndex::ZERO);
        others.iter().take(HASHES_MAX).filter_map(|other| own(other.index)?.compare(other)).reduce(Result::and)
    }
}

/// How a member compares with this replica.
#[derive(Clone, Copy, Debug, Default)]
struct Comparison {
    /// The highest index at which the member has agreed.
    agreed: LogIndex,
    /// The first difference since the last agreement, and the number of reports that have differed since then.
    differs: Option<(LogIndex, Difference, u32)>,
}

/// The hashes of this replica, and how the other members compare with them.
#[derive(Debug)]
pub(crate) struct ConsistencyCheck {
    node: NodeId,
    version: u32,
    shape: u64,
    pub(crate) hashes: RecentHashes,
    members: BTreeMap<NodeId, Comparison>,
}

impl ConsistencyCheck {
    /// Starts with the tables' current state. The version and the shape are those of this node's state machine.
    pub(crate) fn new(node: NodeId, (version, shape): (u32, u64), applied: AppliedHash) -> ConsistencyCheck {
        ConsistencyCheck { node, version, shape, hashes: RecentHashes::new(applied), members: BTreeMap::new() }
    }

    /// Forgets all comparisons, because the tables were replaced and may have had another history.
    pub(crate) fn restart(&mut self, applied: AppliedHash) {
        *self = ConsistencyCheck::new(self.node, (self.version, self.shape), applied);
    }

    pub(crate) fn report(&self, membership: &Membership) -> HashReport {
        let hashes = self.hashes.0.iter().copied().collect();
        HashReport { hashes, confirmed: self.confirmed(membership), version: self.version, shape: self.shape }
    }

    /// Returns the highest index at which a majority of the voters has agreed with this replica.
    fn confirmed(&self, membership: &Membership) -> LogIndex {
        let own = self.hashes.0.back().map_or(LogIndex::ZERO, |last| last.index);
        let agreed = |node| self.members.get(&node).map_or(LogIndex::ZERO, |member| member.agreed);
        membership.quorums().highest(|node| if node == self.node { own } else { agreed(node) })
    }

    /// Compares the report of a member. Only voters count.
    ///
    /// # Errors
    /// Returns the reason why this replica must stop.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        report: &HashReport,
        membership: &Membership,
        leader: Option<NodeId>,
    ) -> Result<(), Divergence> {
        self.members.retain(|node, _| membership.is_voter(*node));
        let mut hashes = report.hashes.clone();
        if (report.version, report.shape) != (self.version, self.shape) {
            // Only the entries are compared.
            hashes.iter_mut().for_each(|hash| hash.state_index = NO_STATE);
        }
        let Some(outcome) = self.hashes.compare(&hashes).filter(|_| membership.is_voter(from)) else {
            return Ok(());
        };
        let confirmed = self.confirmed(membership);
        let member = self.members.entry(from).or_default();
        let (index, difference, reports) = match outcome {
            Ok(index) => {
                *member = Comparison { agreed: member.agreed.max(index), differs: None };
                return Ok(());
            }
            Err((index, difference)) => member.differs.get_or_insert((index, difference, 0)),
        };
        *reports = reports.saturating_add(1);
        let is_outvoted = report.confirmed >= *index;
        let is_undecided = leader == Some(from) && *reports >= UNDECIDED_REPORTS_MAX;
        if confirmed < *index && (is_outvoted || is_undecided) {
            return Err(Divergence { difference: *difference, index: *index, peer: from, is_outvoted });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
