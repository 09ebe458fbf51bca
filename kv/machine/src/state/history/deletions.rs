//! The recently deleted keys, in key order. With them, a range at an older revision finds the keys that the index no
//! longer has, without a scan of the change log.
//!
//! The set has every deletion from some change on. It forgets a deletion only once the change log no longer
//! keeps the deleted item. Its memory counts as memory of the history, so many deletions shorten the change log.

use std::collections::VecDeque;

use kv_api::KeyRange;

use crate::state::index::index_key::IndexKey;

/// A run is split at this length. Unit tests use short runs to get many of them.
const RUN_LENGTH_MAX: usize = if cfg!(test) { 8 } else { 512 };

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deletion {
    pub(crate) key: IndexKey,
    /// The number of the change that deleted the key.
    pub(crate) number: u64,
    /// The revision at which the deleted item was created.
    pub(crate) create_revision: u64,
}

impl Deletion {
    /// Returns the approximate memory use: the key, and a slot in the queue and in a run, both with spare capacity.
    fn memory_bytes(&self) -> usize {
        2 * (size_of::<Deletion>() + size_of::<u64>()) + IndexKey::heap_bytes(self.key.as_bytes())
    }
}

/// Deletions that are neighbours in the order of their keys and then of their numbers. Each is given by its *position*,
/// the number of deletions before it, so that no key is stored twice.
#[derive(Debug)]
struct Run {
    positions: Vec<u64>,
    /// No position of the run is higher.
    newest: u64,
}

impl Run {
    fn new(mut positions: Vec<u64>) -> Run {
        positions.shrink_to_fit();
        Run { newest: positions.iter().copied().max().unwrap_or(0), positions }
    }
}

#[derive(Debug)]
pub(crate) struct Deletions {
    /// No run is empty.
    by_key: Vec<Run>,
    by_number: VecDeque<Deletion>,
    /// The number of deletions that have left `by_number`.
    forgotten: u64,
    complete_from: u64,
    bytes: usize,
    /// The run and the offset after the last insertion, where the next key of a range belongs. It may be outdated.
    hint: (usize, usize),
}

impl Deletions {
    /// Creates an empty set that will get all deletions from the change `number` on.
    pub(in crate::state) fn starting_at(number: u64) -> Deletions {
        let (by_key, by_number) = (Vec::new(), VecDeque::new());
        Deletions { by_key, by_number, forgotten: 0, complete_from: number, bytes: 0, hint: (0, 0) }
    }

    /// Returns the change number from which no deletion is missing.
    pub(crate) fn complete_from(&self) -> u64 {
        self.complete_from
    }

    /// Returns the approximate memory use.
    pub(in crate::state) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::state) fn reserve(&mut self, count: usize) {
        self.by_number.reserve(count);
    }

    /// Adds the newest deletion. The deletions before the change `needed_from` may be forgotten.
    pub(in crate::state) fn push(&mut self, deletion: Deletion, needed_from: u64) {
        self.bytes += deletion.memory_bytes();
        self.insert(&deletion, self.forgotten + self.by_number.len() as u64);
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
        if !is_before {
            return false;
        }
        self.remove_oldest();
        if let Some(oldest) = self.by_number.pop_front() {
            self.forgotten += 1;
            self.bytes -= oldest.memory_bytes();
            self.complete_from = self.complete_from.max(oldest.number + 1);
        }
        true
    }

    /// Iterates in key order over the deletions in a range from the change `number` on.
    pub(crate) fn since<'a>(&'a self, range: &'a KeyRange, number: u64) -> impl Iterator<Item = &'a Deletion> {
        let first = self.forgotten + self.by_number.partition_point(|deletion| deletion.number < number) as u64;
        let (start, skipped) = self.search(|deletion| deletion.key.as_bytes() < &range.start[..]);
        let (last, _) = self.search(|deletion| range.end.as_deref().is_none_or(|end| deletion.key.as_bytes() < end));
        let runs =
            self.by_key.iter().enumerate().take(last + 1).skip(start).filter(move |(_, run)| run.newest >= first);
        let positions = runs.flat_map(move |(at, run)| &run.positions[if at == start { skipped } else { 0 }..]);
        let wanted = positions.filter(move |position| **position >= first).map(|position| self.at(*position));
        wanted.take_while(|deletion| range.contains(deletion.key.as_bytes()))
    }

    /// Returns the deletion at a position.
    fn at(&self, position: u64) -> &Deletion {
        // The cast is exact: an offset in memory.
        &self.by_number[(position - self.forgotten) as usize]
    }

    /// Returns the run, and the offset within it, right after the last deletion for which `is_before` holds.
    fn search(&self, is_before: impl Fn(&Deletion) -> bool) -> (usize, usize) {
        let is_before = |position: &u64| is_before(self.at(*position));
        let at = self.by_key.partition_point(|run| is_before(&run.positions[0])).saturating_sub(1);
        (at, self.by_key.get(at).map_or(0, |run| run.positions.partition_point(is_before)))
    }

    /// Returns whether [`Deletions::search`] would return the hint.
    fn is_hint_right(&self, is_before: impl Fn(&Deletion) -> bool) -> bool {
        let (at, offset) = self.hint;
        let holds = |at: usize, offset: usize| Some(is_before(self.at(*self.by_key.get(at)?.positions.get(offset)?)));
        offset > 0
            && holds(at, offset - 1) == Some(true)
            && holds(at, offset).or_else(|| holds(at + 1, 0)) != Some(true)
    }

    fn insert(&mut self, deletion: &Deletion, position: u64) {
        let is_before = |other: &Deletion| other.key <= deletion.key;
        let (at, offset) = if self.is_hint_right(is_before) { self.hint } else { self.search(is_before) };
        self.hint = (at, offset + 1);
        let Some(run) = self.by_key.get_mut(at) else { return self.by_key.push(Run::new(vec![position])) };
        run.positions.insert(offset, position);
        run.newest = position;
        if run.positions.len() >= RUN_LENGTH_MAX {
            let upper = Run::new(run.positions.split_off(RUN_LENGTH_MAX / 2));
            *run = Run::new(std::mem::take(&mut run.positions));
            self.by_key.insert(at + 1, upper);
        }
    }

    /// Removes the oldest deletion from its run, and merges a short run into the previous run if both fit.
    fn remove_oldest(&mut self) {
        let (at, end) = self.search(|other| other <= &self.by_number[0]);
        assert_eq!(self.by_key[at].positions.remove(end - 1), self.forgotten, "the deletions are not sorted");
        let length = |at: usize| self.by_key[at].positions.len();
        if length(at) == 0 {
            self.by_key.remove(at);
        } else if at > 0 && length(at - 1) + length(at) < RUN_LENGTH_MAX / 2 {
            let short = self.by_key.remove(at);
            self.by_key[at - 1] = Run::new([&self.by_key[at - 1].positions[..], &short.positions].concat());
        }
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
            expected.sort();
            prop_assert!(deletions.since(&range, needed_from).eq(&expected));
            deletions.forget_before(needed_from, usize::MAX);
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
