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

#[cfg(test)]
mod tests {
    use consensus_api::{Member, StoreId};

    use super::*;

    fn position(micros: u64, last: u64, era: Era) -> Position {
        Position {
            at: WallTime { micros },
            last: LogId { index: LogIndex(last), ..LogId::default() },
            era,
            store: None,
        }
    }

    /// Returns the read index in the first era, if two of three voters report 3, and the members have changed at this index.
    fn read_index(reported_in: Era, members_after: u64) -> Option<LogIndex> {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        let members = &Membership::of_voters((1..=3).map(|id| (NodeId(id), member.clone())));
        let (commit, members_after) = (LogIndex(9), LogIndex(members_after));
        let view = QuorumView { commit, last: LogId::default(), members, members_after, has_pending_change: false };
        let mut positions = Positions::default();
        (1..=2).for_each(|node| positions.record(NodeId(node), position(1, 3, reported_in)));
        positions.read_index(WallTime::default(), (&view, Era::FIRST, WriteQuorum::Majority), |last| last.index)
    }

    #[test]
    fn new_voters_that_lag_do_not_lower_the_index_below_their_configuration() {
        assert_eq!([0, 7].map(|change| read_index(Era::FIRST, change)), [Some(LogIndex(3)), Some(LogIndex(7))]);
    }

    #[test]
    fn positions_of_another_era_do_not_count() {
        assert_eq!(read_index(Era::FIRST.next(1), 0), None);
    }

    #[test]
    fn a_bounded_number_of_positions_are_kept() {
        let mut positions = Positions::default();
        (1..).take(2 * POSITIONS_MAX).for_each(|micros| positions.record(NodeId(1), position(micros, 0, Era::FIRST)));
        assert_eq!(positions.0[&NodeId(1)].len(), POSITIONS_MAX);
    }
}
