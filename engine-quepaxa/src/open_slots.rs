//! The slots in which the leader has used its priority, and the voters that have recorded its proposal first.

use std::collections::VecDeque;

use consensus_api::{Entries, Entry, Limits, LogIndex, Membership, NodeId, SharedEntry, majority};

/// The consecutive slots from the first undecided slot to the leader's last slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OpenSlots {
    // The voters of the epoch, in order.
    voters: Vec<NodeId>,
    first: LogIndex,
    slots: VecDeque<OpenSlot>,
    // The number and the size of the leader's entries.
    entries: usize,
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OpenSlot {
    // `None` if another proposer had reached this node's recorder first.
    entry: Option<SharedEntry>,
    // A bit for each position in `voters`.
    recorded_by: u128,
}

/// Returns how many bytes of values the leader may have in flight to one peer.
pub(crate) fn inflight_bytes_max(limits: &Limits) -> usize {
    // Without batches, a message is as large as its one entry, so the number of messages says nothing about the bytes.
    let message_bytes =
        if limits.message_bytes_max < Entry::FLAT_BYTES { usize::MAX } else { limits.message_bytes_max };
    limits.inflight_bytes_max.min(limits.inflight_messages_max.saturating_mul(message_bytes))
}

impl OpenSlots {
    pub(crate) fn new(config: &Membership, first: LogIndex) -> OpenSlots {
        let voters: Vec<NodeId> = config.voters.iter().copied().collect();
        assert!(voters.len() <= u128::BITS as usize, "{} voters are too many", voters.len());
        OpenSlots { voters, first, slots: VecDeque::new(), entries: 0, bytes: 0 }
    }

    /// Returns the first slot that the leader has not used.
    pub(crate) fn next(&self) -> LogIndex {
        LogIndex(self.first.0 + self.slots.len() as u64)
    }

    /// Returns whether the leader may propose another value. The slots of other proposers do not count: hedges could keep
    /// that many slots open for ever.
    ///
    /// A value gets its slot only shortly before it can be sent. A hedge takes a slot that the recorders have not heard
    /// of, and the displaced value would wait behind all the unsent slots again.
    pub(crate) fn has_capacity(&self, limits: &Limits) -> bool {
        let bytes_max = limits.uncommitted_bytes_max.min(inflight_bytes_max(limits).saturating_mul(2));
        self.entries < limits.uncommitted_entries_max && self.bytes < bytes_max
    }

    /// Opens the next slot, with the leader's entry if it has one there.
    pub(crate) fn push(&mut self, entry: Option<SharedEntry>) {
        self.entries += usize::from(entry.is_some());
        self.bytes += entry.as_ref().map_or(0, |entry| entry.size_bytes());
        self.slots.push_back(OpenSlot { entry, recorded_by: 0 });
    }

    fn get(&self, slot: LogIndex) -> Option<&OpenSlot> {
        self.slots.get(usize::try_from(slot.0.checked_sub(self.first.0)?).ok()?)
    }

    /// Returns the open slots among `first..=last`, as positions in `slots`.
    fn positions(&self, first: LogIndex, last: LogIndex) -> std::ops::Range<usize> {
        let position = |slot: u64| slot.saturating_sub(self.first.0).min(self.slots.len() as u64) as usize;
        position(first.0)..position(last.0.saturating_add(1)).max(position(first.0))
    }

    pub(crate) fn entry(&self, slot: LogIndex) -> Option<&SharedEntry> {
        self.get(slot)?.entry.as_ref()
    }

    /// Counts that `voter` has durably recorded the leader's proposal first in these slots.
    pub(crate) fn count(&mut self, voter: NodeId, first: LogIndex, last: LogIndex) {
        if let Ok(position) = self.voters.binary_search(&voter) {
            let positions = self.positions(first, last);
            self.slots.range_mut(positions).for_each(|slot| slot.recorded_by |= 1 << position);
        }
    }

    fn has_majority(&self, slot: &OpenSlot) -> bool {
        slot.recorded_by.count_ones() as usize >= majority(self.voters.len())
    }

    /// Returns the last slot up to which all open slots have decided on the fast path, if there is one.
    pub(crate) fn decided_through(&self) -> Option<LogIndex> {
        let count = self.slots.iter().take_while(|slot| self.has_majority(slot)).count() as u64;
        (count > 0).then(|| LogIndex(self.first.0 + count - 1))
    }

    /// Removes the slots up to `last`, which are decided.
    pub(crate) fn close_through(&mut self, last: LogIndex) {
        let positions = self.positions(self.first, last);
        for entry in self.slots.drain(positions).filter_map(|slot| slot.entry) {
            self.entries -= 1;
            self.bytes -= entry.size_bytes();
        }
        self.first = self.first.max(last.next());
    }

    /// Returns the first consecutive entries among `first..=last`, up to `bytes_max` but at least one entry.
    pub(crate) fn run(&self, first: LogIndex, last: LogIndex, bytes_max: usize) -> Option<Entries> {
        let slots = self.slots.range(self.positions(first, last)).skip_while(|slot| slot.entry.is_none());
        let mut bytes = 0;
        let fits = |entry: &&SharedEntry| {
            let is_first = bytes == 0;
            bytes += entry.size_bytes();
            is_first || bytes <= bytes_max
        };
        let entries: Vec<SharedEntry> = slots.map_while(|slot| slot.entry.as_ref()).take_while(fits).cloned().collect();
        (!entries.is_empty()).then(|| entries.into())
    }
}
