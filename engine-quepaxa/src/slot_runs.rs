//! A list with an item for each of some slots, in which consecutive slots share an equal item.
//!
//! The slots that a proposer drives together mostly have equal requests, responses and decisions, because these only
//! name their values. So the size of a message does not grow with the number of its slots.

use consensus_api::LogIndex;
use serde::{Deserialize, Serialize};

/// Items by slot, in the order in which they were added.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotRuns<T>(Vec<SlotRun<T>>);

/// The item of each slot in `first..=last`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotRun<T> {
    /// The first slot.
    pub first: LogIndex,
    /// The last slot.
    pub last: LogIndex,
    /// The item.
    pub item: T,
}

impl<T> SlotRuns<T> {
    /// Returns the runs.
    pub fn runs(&self) -> &[SlotRun<T>] {
        &self.0
    }

    pub(crate) fn items_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|run| &mut run.item)
    }

    /// Returns each slot with its item.
    pub fn iter(&self) -> impl Iterator<Item = (LogIndex, &T)> {
        self.0.iter().flat_map(|run| (run.first.0..=run.last.0).map(|slot| (LogIndex(slot), &run.item)))
    }
}

impl<T> Default for SlotRuns<T> {
    fn default() -> SlotRuns<T> {
        SlotRuns(Vec::new())
    }
}

impl<T: PartialEq> FromIterator<(LogIndex, T)> for SlotRuns<T> {
    fn from_iter<I: IntoIterator<Item = (LogIndex, T)>>(items: I) -> SlotRuns<T> {
        let mut runs: Vec<SlotRun<T>> = Vec::new();
        for (slot, item) in items {
            match runs.last_mut() {
                Some(run) if run.last.next() == slot && run.item == item => run.last = slot,
                _ => runs.push(SlotRun { first: slot, last: slot, item }),
            }
        }
        SlotRuns(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_or_another_item_ends_a_run() {
        let items = [(1, 'a'), (2, 'a'), (4, 'a'), (5, 'b'), (3, 'b')].map(|(slot, item)| (LogIndex(slot), item));
        let list = SlotRuns::from_iter(items);
        assert_eq!(list.runs().len(), 4);
        assert_eq!(list.iter().map(|(slot, item)| (slot, *item)).collect::<Vec<_>>(), items);
    }
}
