//! The recently deleted keys, in key order. With them, a range at an older revision finds the keys that the index no
//! longer has, without a scan of the change log.
//!
//! The set has every deletion from some change on. It forgets a deletion only once the change log no longer
//! keeps the deleted item. Its memory counts as memory of the history, so many deletions shorten the change log.

use std::collections::VecDeque;

use kv_api::KeyRange;

use super::counted_tree::CountedTree;
use super::index_key::IndexKey;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deletion {
    pub(crate) key: IndexKey,
    /// The number of the change that deleted the key.
    pub(crate) number: u64,
    /// The revision at which the deleted item was created.
    pub(crate) create_revision: u64,
}

impl Deletion {
    /// Returns the approximate memory use: a slot in the tree and a slot in the queue, both with spare capacity.
    fn memory_bytes(&self) -> usize {
        3 * size_of::<Deletion>() + IndexKey::heap_bytes(self.key.as_bytes())
    }
}

#[derive(Debug)]
pub(crate) struct Deletions {
    /// The stamp of a deletion is its number.
    by_key: CountedTree<Deletion>,
    by_number: VecDeque<Deletion>,
    complete_from: u64,
    bytes: usize,
}

impl Deletions {
    /// Creates an empty set that will get all deletions from the change `number` on.
    pub(super) fn starting_at(number: u64) -> Deletions {
        Deletions { by_key: CountedTree::new(), by_number: VecDeque::new(), complete_from: number, bytes: 0 }
    }

    /// Returns the change number from which no deletion is missing.
    pub(crate) fn complete_from(&self) -> u64 {
        self.complete_from
    }

    /// Returns the approximate memory use.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the newest deletion. The deletions before the change `needed_from` may be forgotten.
    pub(super) fn push(&mut self, deletion: Deletion, needed_from: u64) {
        self.bytes += deletion.memory_bytes();
        self.by_key.insert(deletion.clone(), deletion.number);
        self.by_number.push_back(deletion);
        // Forget old deletions faster than new deletions arrive.
        self.forget_before(needed_from, 2);
    }

    /// Records that the change `number` is a deletion that the set does not get.
    pub(super) fn skip(&mut self, number: u64) {
        self.complete_from = number + 1;
    }

    /// Forgets at most `count_max` of the deletions before the change `end`, oldest first.
    pub(super) fn forget_before(&mut self, end: u64, count_max: usize) {
        let mut count = 0;
        while count < count_max && self.forget_oldest_before(end) {
            count += 1;
        }
        if count > 0 && self.by_number.len() < self.by_number.capacity() / 4 {
            self.by_number.shrink_to(2 * self.by_number.len());
        }
    }

    /// Forgets the oldest deletion if its number is below `end`. Returns whether there was such a deletion.
    fn forget_oldest_before(&mut self, end: u64) -> bool {
        let is_before = self.by_number.front().is_some_and(|oldest| oldest.number < end);
        if is_before && let Some(oldest) = self.by_number.pop_front() {
            self.by_key.remove(&oldest);
            self.bytes -= oldest.memory_bytes();
            self.complete_from = self.complete_from.max(oldest.number + 1);
        }
        is_before
    }

    /// Iterates in key order over the deletions in a range from the change `number` on. The iterator may also yield
    /// earlier deletions of neighbouring keys.
    pub(crate) fn since<'a>(&'a self, range: &'a KeyRange, number: u64) -> impl Iterator<Item = &'a Deletion> {
        let from_start = self.by_key.iter_from(|deletion| deletion.key.as_bytes() < &range.start[..], number);
        from_start.take_while(move |deletion| range.contains(deletion.key.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deletions_that_are_no_longer_needed_are_forgotten() {
        let deletion = |number| Deletion { key: IndexKey::new(&[7; 4000]), number, create_revision: 1 };
        let (mut deletions, all) = (Deletions::starting_at(1), KeyRange::default());
        (1..=3000).for_each(|number| deletions.push(deletion(number), 1));
        assert_eq!(deletions.complete_from(), 1);
        deletions.forget_before(2000, 100);
        assert_eq!(deletions.complete_from(), 101);
        assert!(deletions.since(&all, 0).map(|deletion| deletion.number).eq(101..=3000));
        (3001..=6000).for_each(|number| deletions.push(deletion(number), number));
        assert_eq!((deletions.complete_from(), deletions.bytes), (6000, deletion(0).memory_bytes()));
    }
}
