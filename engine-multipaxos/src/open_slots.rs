//! The slots that a leader has proposed, and who has accepted them.
//!
//! ```text
//!             first                              next
//!   ────────────┬────────┬────────┬────────┬───────
//!     chosen    │ 1, 3   │ chosen │ 1      │
//!   ────────────┴────────┴────────┴────────┴───────
//! ```
//!
//! Each slot is decided by itself and by its own configuration: here the second slot was chosen before the first. The
//! commit index covers only the chosen prefix.

use std::collections::VecDeque;

use consensus_api::{LogIndex, NodeId};

/// The open slots of a leader. They are consecutive, and the first slot follows the commit index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OpenSlots {
    first: LogIndex,
    // The size of each slot's value, and their sum.
    sizes: VecDeque<usize>,
    bytes: usize,
    // The ranges are consecutive, and together cover all slots.
    ranges: VecDeque<OpenRange>,
}

/// Consecutive slots that the same nodes have accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OpenRange {
    last: LogIndex,
    accepted_by: Vec<NodeId>,
    is_chosen: bool,
}

impl OpenSlots {
    pub(crate) fn after(chosen_through: LogIndex) -> OpenSlots {
        OpenSlots { first: chosen_through.next(), sizes: VecDeque::new(), bytes: 0, ranges: VecDeque::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.sizes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the slot for the next proposal.
    pub(crate) fn next(&self) -> LogIndex {
        LogIndex(self.first.0 + self.sizes.len() as u64)
    }

    /// Opens the next slot.
    pub(crate) fn push(&mut self, size_bytes: usize) {
        self.push_many(size_bytes, 1);
    }

    /// Opens the next `count` slots, for values of the same size.
    #[inline]
    pub(crate) fn push_many(&mut self, size_bytes: usize, count: usize) {
        self.sizes.extend(std::iter::repeat_n(size_bytes, count));
        self.bytes += count * size_bytes;
        let slot = self.next().previous();
        match self.ranges.back_mut().filter(|range| range.accepted_by.is_empty() && !range.is_chosen) {
            Some(range) => range.last = slot,
            None => self.ranges.push_back(OpenRange { last: slot, accepted_by: Vec::new(), is_chosen: false }),
        }
    }

    /// Records that `node` has durably accepted the slots `first..=last`, which one configuration decides. Slots that
    /// are not open are ignored: they are chosen. `is_quorum` tells whether these nodes can choose a value in a slot.
    pub(crate) fn accepted(
        &mut self,
        node: NodeId,
        (first, last): (LogIndex, LogIndex),
        is_quorum: impl Fn(LogIndex, &[NodeId]) -> bool,
    ) {
        if first > last {
            return;
        }
        let (start, end) = (self.split_before(first), self.split_before(last.next()));
        for range in self.ranges.range_mut(start..end) {
            if !range.is_chosen && !range.accepted_by.contains(&node) {
                range.accepted_by.push(node);
                range.is_chosen = is_quorum(range.last, &range.accepted_by);
            }
        }
    }

    /// Marks all slots up to `last` as chosen, because another node has counted a quorum for them. Some of these slots
    /// may never have been opened here.
    pub(crate) fn mark_chosen_through(&mut self, last: LogIndex) {
        if self.is_empty() {
            self.first = self.first.max(last.next());
        }
        let end = self.split_before(last.next());
        self.ranges.range_mut(..end).for_each(|range| range.is_chosen = true);
    }

    /// Closes the chosen slots at the front, and returns the last slot before the first open slot.
    pub(crate) fn close_chosen(&mut self) -> LogIndex {
        while self.ranges.front().is_some_and(|range| range.is_chosen)
            && let Some(range) = self.ranges.pop_front()
        {
            let count = (range.last.next().0 - self.first.0) as usize;
            self.bytes -= self.sizes.drain(..count).sum::<usize>();
            self.first = range.last.next();
        }
        self.first.previous()
    }

    /// Ensures that no range contains both `slot` and the slot before it. Returns the position of the first range from
    /// `slot` on.
    fn split_before(&mut self, slot: LogIndex) -> usize {
        let at = self.ranges.partition_point(|range| range.last < slot);
        let begin = if at == 0 { self.first } else { self.ranges[at - 1].last.next() };
        if slot <= begin || at == self.ranges.len() {
            return at;
        }
        let before = OpenRange { last: slot.previous(), ..self.ranges[at].clone() };
        self.ranges.insert(at, before);
        at + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_of_three(_: LogIndex, accepted_by: &[NodeId]) -> bool {
        accepted_by.len() >= 2
    }

    #[test]
    fn slots_are_chosen_in_any_order_and_closed_in_order() {
        let mut open = OpenSlots::after(LogIndex(4));
        for _ in 5..=7 {
            open.push(10);
        }
        open.accepted(NodeId(1), (LogIndex(1), LogIndex(7)), two_of_three);
        open.accepted(NodeId(2), (LogIndex(6), LogIndex(7)), two_of_three);
        assert_eq!(open.close_chosen(), LogIndex(4), "6 and 7 are chosen, but 5 is not");
        open.accepted(NodeId(3), (LogIndex(5), LogIndex(900)), two_of_three);
        assert_eq!(open.close_chosen(), LogIndex(7));
        assert_eq!((open.len(), open.size_bytes(), open.next()), (0, 0, LogIndex(8)));
    }

    #[test]
    fn each_slot_is_decided_by_its_own_configuration() {
        let mut open = OpenSlots::after(LogIndex(4));
        open.push(10);
        open.push(10);
        let is_quorum = |slot: LogIndex, accepted_by: &[NodeId]| {
            accepted_by.contains(&NodeId(if slot < LogIndex(6) { 1 } else { 2 }))
        };
        let accepted = |open: &mut OpenSlots, node| {
            [5, 6].map(LogIndex).into_iter().for_each(|slot| open.accepted(NodeId(node), (slot, slot), is_quorum));
        };
        accepted(&mut open, 1);
        assert_eq!(open.close_chosen(), LogIndex(5));
        accepted(&mut open, 2);
        assert_eq!(open.close_chosen(), LogIndex(6));
        open.mark_chosen_through(LogIndex(9));
        assert_eq!(open.next(), LogIndex(10), "nothing was open");
    }

    #[test]
    fn an_acceptor_counts_once() {
        let mut open = OpenSlots::after(LogIndex::ZERO);
        open.push(10);
        for _ in 0..3 {
            open.accepted(NodeId(2), (LogIndex(1), LogIndex(1)), two_of_three);
        }
        assert_eq!(open.close_chosen(), LogIndex::ZERO);
    }
}
