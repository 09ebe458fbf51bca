//! Keeps the voters' recent positions, and derives a read index from them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use consensus_api::{Era, LogId, LogIndex, Membership, NodeId, QuorumView, WallTime, WriteQuorum};

use super::Position;
use crate::direct_acks::has_store;

/// The maximum number of positions of one voter. A read whose first position was dropped uses a later one.
const POSITIONS_MAX: usize = 2048;

/// The positions of each voter, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Positions(BTreeMap<NodeId, VecDeque<Position>>);

impl Positions {
    /// Records a position, unless a later position has overtaken it.
    pub(crate) fn record(&mut self, from: NodeId, position: Position) {
        let known = self.0.entry(from).or_default();
        if known.back().is_none_or(|last| last.at < position.at) {
            known.drain(..known.len().saturating_sub(POSITIONS_MAX - 1));
            known.push_back(position);
        }
    }

    /// Forgets the positions up to `time`, and the nodes that are not members.
    pub(crate) fn forget_through(&mut self, time: WallTime, members: &Membership) {
        self.0.retain(|node, _| members.contains(*node));
        for known in self.0.values_mut() {
            known.drain(..known.partition_point(|position| position.at <= time));
        }
    }

    /// Returns an index whose successor no write quorum held at the time `after`, once an election quorum has reported since.
    /// The result is valid only if it is committed, since a later entry may change the members.
    pub(crate) fn read_index(
        &self,
        after: WallTime,
        (view, era, write_quorum): (&QuorumView<'_>, Era, WriteQuorum),
        committed_at_most: impl Fn(LogId) -> LogIndex,
    ) -> Option<LogIndex> {
        let report = |node| {
            let known = self.0.get(&node)?;
            let first = known.get(known.partition_point(|position| position.at <= after))?;
            // The latest position is lower than the first if uncommitted entries were removed meanwhile.
            let valid = [first, known.back()?].into_iter();
            let valid = valid.filter(|position| position.era == era && has_store(view.members, node, position.store));
            valid.map(|position| committed_at_most(position.last)).min().map(Reverse)
        };
        let Reverse(lowest) = view.members.quorums().for_elections(write_quorum).highest(report)?;
        // New voters report less than their predecessors have committed, until they have caught up.
        Some(lowest.max(view.members_after))
    }
}
