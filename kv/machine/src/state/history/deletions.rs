//! The recently deleted keys, in key order. With them, a range at an older revision finds the keys that the index no
//! longer has, without a scan of the change log.
//!
//! The set has every deletion from some change on. It forgets a deletion only once the change log no longer
//! keeps the deleted item. Its memory counts as memory of the history, so many deletions shorten the change log.

use std::collections::VecDeque;

use kv_api::KeyRange;

use crate::state::index::counted_tree::{CountedTree, tree_bytes};
use crate::state::index::index_key::IndexKey;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deletion {
    pub(crate) key: IndexKey,
    /// The number of the change that deleted the key.
    pub(crate) number: u64,
    /// The revision at which the deleted item was created.
    pub(crate) create_revision: u64,
}

impl Deletion {
    /// Returns the approximate memory use: a slot in the queue with spare capacity, and an entry in the tree.
    fn memory_bytes(&self) -> usize {
        let key = self.key.as_bytes();
        2 * size_of::<Deletion>() + IndexKey::heap_bytes(key) + tree_bytes(1, tree_key(key, 0).len())
    }
}

/// Returns the key in the tree for a deletion that has `earlier` deletions before it. These keys sort by the deleted
/// key, and then by age: two zero bytes end the deleted key, in which 255 follows each zero byte.
fn tree_key(key: &[u8], earlier: u64) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + 2 + size_of::<u64>());
    for part in key.split_inclusive(|byte| *byte == 0) {
        escaped.extend_from_slice(part);
        if part.ends_with(&[0]) {
            escaped.push(255);
        }
    }
    escaped.extend_from_slice(&[0, 0]);
    escaped.extend_from_slice(&earlier.to_be_bytes());
    escaped
}

#[derive(Debug)]
pub(crate) struct Deletions {
    /// The [`tree_key`] of each deletion, without a value. The stamp of a deletion is its number.
    by_key: CountedTree,
    by_number: VecDeque<Deletion>,
    /// The number of deletions that have left `by_number`.
    forgotten: u64,
    complete_from: u64,
    bytes: usize,
}

impl Deletions {
    /// Creates an empty set that will get all deletions from the change `number` on.
    pub(in crate::state) fn starting_at(number: u64) -> Deletions {
        let (by_key, by_number) = (CountedTree::default(), VecDeque::new());
        Deletions { by_key, by_number, forgotten: 0, complete_from: number, bytes: 0 }
    }

    /// Returns the change number from which no deletion is missing.
    pub(crate) fn complete_from(&self) -> u64 {
        self.complete_from
    }

    /// Returns the approximate memory use.
    pub(in crate::state) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the newest deletion. The deletions before the change `needed_from` may be forgotten.
    pub(in crate::state) fn push(&mut self, deletion: Deletion, needed_from: u64) {
        self.bytes += deletion.memory_bytes();
        let earlier = self.forgotten + self.by_number.len() as u64;
        self.by_key.insert(&tree_key(deletion.key.as_bytes(), earlier), &[], deletion.number);
        self.by_number.push_back(deletion);
        // Forget old deletions faster than new deletions arrive.
        self.forget_before(needed_from, 2);
    }

    /// Records that the change `number` is a deletion that the set does not get.
    pub(in crate::state) fn skip(&mut self, number: u64) {
        self.complete_from = number + 1;
    }

    /// Forgets at most `count_max` of the deletions before the change `end`, oldest first.
    pub(in crate::state) fn forget_before(&mut self, end: u64, count_max: usize) {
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
            self.by_key.remove(&tree_key(oldest.key.as_bytes(), self.forgotten));
            self.forgotten += 1;
            self.bytes -= oldest.memory_bytes();
            self.complete_from = self.complete_from.max(oldest.number + 1);
        }
        is_before
    }

    /// Iterates in key order over the deletions in a range from the change `number` on. The iterator may also yield
    /// earlier deletions of neighbouring keys.
    pub(crate) fn since<'a>(&'a self, range: &'a KeyRange, number: u64) -> impl Iterator<Item = &'a Deletion> {
        let entries = self.by_key.iter_from(&tree_key(&range.start[..], 0), number);
        let from_start = entries.map(move |(key, _)| self.deletion_of(key));
        from_start.take_while(move |deletion| range.contains(deletion.key.as_bytes()))
    }

    /// Returns the deletion that a key of the tree stands for.
    fn deletion_of(&self, key: &[u8]) -> &Deletion {
        let Some(earlier) = key.last_chunk::<8>() else { unreachable!("a key of the tree ends with a number") };
        // The cast is exact: an offset in memory.
        &self.by_number[(u64::from_be_bytes(*earlier) - self.forgotten) as usize]
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::index::counted_tree::tests::any_key;

    proptest! {
        #[test]
        fn the_deletions_of_a_range_are_sorted_by_key_and_number(
            keys in proptest::collection::vec(any_key(), 0..100),
            start in any_key(),
            needed_from in 1_u64..50,
        ) {
            let (mut deletions, mut expected) = (Deletions::starting_at(1), Vec::new());
            let range = KeyRange { start: start.into(), end: None };
            for (key, number) in keys.iter().zip(1_u64..) {
                let deletion = Deletion { key: IndexKey::new(key), number, create_revision: 1 };
                deletions.push(deletion.clone(), 1);
                if number >= needed_from && range.contains(key) {
                    expected.push(deletion);
                }
            }
            deletions.forget_before(needed_from, usize::MAX);
            expected.sort();
            prop_assert_eq!(deletions.since(&range, 0).cloned().collect::<Vec<_>>(), expected);
        }
    }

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
