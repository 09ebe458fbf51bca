//! The keys of the change log in sorted parts, which lagging watches share.
//!
//! A watch of a few keys would otherwise read every change of the history to find its own. The first watch that passes a
//! part reads it once, and keeps its keys. Later watches find their changes by a binary search.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use kv_api::KeyRange;
use parking_lot::Mutex;

use crate::tables::record::change_bytes;

/// Each part ends before a multiple of this number.
pub(crate) const PART_CHANGES: u64 = 1024;
/// The size of the kept parts. Lagging watches take turns, so they pass a part at about the same time.
const KEPT_BYTES_MAX: usize = 8 << 20;

struct Listed {
    key: Range<usize>,
    revision: u64,
    /// The size of the part's changes before this change.
    bytes_before: u64,
}

/// The keys and revisions of consecutive changes.
#[derive(Default)]
pub(crate) struct Part {
    first: u64,
    keys: Vec<u8>,
    changes: Vec<Listed>,
    /// The length of the prefix that all keys share.
    shared_bytes: usize,
    /// The [head](Part::head) and the position of each change, in the order of the keys. A search mostly compares
    /// heads, and so has few cache misses.
    sorted: Vec<(u64, usize)>,
    bytes: u64,
}

impl Part {
    /// Adds the next change.
    pub(crate) fn push(&mut self, revision: u64, key: &[u8], value_bytes: usize) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.changes.push(Listed { key: start..self.keys.len(), revision, bytes_before: self.bytes });
        self.bytes += change_bytes(key, value_bytes) as u64;
    }

    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.changes.len() as u64
    }

    fn key(&self, at: usize) -> &[u8] {
        &self.keys[self.changes[at].key.clone()]
    }

    /// Returns the eight bytes of a key after the shared prefix, padded with zeros, as a number that sorts like them.
    fn head(&self, key: &[u8]) -> u64 {
        let (mut head, rest) = ([0; 8], &key[self.shared_bytes..]);
        head.iter_mut().zip(rest).for_each(|(byte, of_key)| *byte = *of_key);
        u64::from_be_bytes(head)
    }

    fn sort(&mut self) {
        let keys = || (0..self.changes.len()).map(|at| self.key(at));
        let (lowest, highest) = (keys().min().unwrap_or_default(), keys().max().unwrap_or_default());
        self.shared_bytes = lowest.iter().zip(highest).take_while(|(one, other)| one == other).count();
        let mut sorted: Vec<_> = (0..self.changes.len()).map(|at| (self.head(self.key(at)), at)).collect();
        sorted.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| self.key(one.1).cmp(self.key(other.1))));
        self.sorted = sorted;
        self.keys.shrink_to_fit();
    }

    /// Returns the numbers of the changes in a range of keys, in no order.
    pub(crate) fn numbers_in(&self, range: &KeyRange) -> impl Iterator<Item = u64> {
        let (start, shared) = (&range.start[..], &self.keys[..self.shared_bytes]);
        let before = if start.starts_with(shared) {
            let head = self.head(start);
            self.sorted.partition_point(|(other, at)| *other < head || (*other == head && self.key(*at) < start))
        } else {
            usize::from(start > shared) * self.sorted.len()
        };
        let found = self.sorted[before..].iter().take_while(|(_, at)| range.contains(self.key(*at)));
        found.map(|(_, at)| self.first + *at as u64)
    }

    /// Returns the first and the last revision of some changes, and their size. The range must not be empty.
    pub(crate) fn extent(&self, numbers: Range<u64>) -> (u64, u64, u64) {
        // The casts are exact: offsets within a part.
        let (start, end) = ((numbers.start - self.first) as usize, (numbers.end - self.first) as usize);
        let end_bytes = self.changes.get(end).map_or(self.bytes, |next| next.bytes_before);
        (self.changes[start].revision, self.changes[end - 1].revision, end_bytes - self.changes[start].bytes_before)
    }

    /// Returns whether a restore has skipped revisions within the part.
    pub(crate) fn has_gap(&self) -> bool {
        let revisions =
            self.changes.first().zip(self.changes.last()).map(|(first, last)| last.revision - first.revision);
        // A restore skips far more revisions than a part has changes.
        revisions.is_some_and(|revisions| revisions >= PART_CHANGES)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.keys.capacity() + self.changes.capacity() * size_of::<Listed>() + size_of_val(&self.sorted[..])
    }
}

/// The parts that were read last, oldest first.
#[derive(Default)]
pub(crate) struct SortedKeys(Mutex<VecDeque<Arc<Part>>>);

impl SortedKeys {
    /// Returns the part that has the change `number`. If it is not kept, `read` must push the changes from `first` on.
    /// Other callers wait meanwhile, since they probably need the same part.
    pub(crate) fn get_or_read<E>(
        &self,
        number: u64,
        first: u64,
        read: impl FnOnce(&mut Part) -> Result<(), E>,
    ) -> Result<Arc<Part>, E> {
        let mut kept = self.0.lock();
        if let Some(part) = kept.iter().find(|part| part.numbers().contains(&number)) {
            return Ok(part.clone());
        }
        let mut part = Part { first, ..Part::default() };
        read(&mut part)?;
        part.sort();
        let part = Arc::new(part);
        kept.push_back(part.clone());
        while kept.len() > 1 && kept.iter().map(|part| part.memory_bytes()).sum::<usize>() > KEPT_BYTES_MAX {
            kept.pop_front();
        }
        Ok(part)
    }

    /// Forgets all parts. New tables may have had another history.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Generates keys that often share a prefix, a head, or differ only in trailing zeros.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (prop_oneof![8 => Just(3), 1 => Just(12), 1 => 0..3_usize], vec(0..3_u8, 0..3))
            .prop_map(|(shared, rest)| [vec![1; shared], rest].concat())
    }

    proptest! {
        #[test]
        fn a_search_finds_exactly_the_keys_of_its_range(keys in vec(key(), 0..8), start in key(), end in key()) {
            let (mut part, range) = (Part::default(), KeyRange::between(start, end));
            keys.iter().for_each(|key| part.push(1, key, 0));
            part.sort();
            let mut found: Vec<u64> = part.numbers_in(&range).collect();
            found.sort_unstable();
            prop_assert_eq!(found, (0..).zip(&keys).filter(|(_, key)| range.contains(key)).map(|(at, _)| at).collect::<Vec<u64>>());
        }
    }
}
