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
    /// The positions in `changes`, in the order of the keys.
    sorted: Vec<usize>,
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

    /// Returns the numbers of the changes in a range of keys, in no order.
    pub(crate) fn numbers_in(&self, range: &KeyRange) -> impl ExactSizeIterator<Item = u64> {
        let from = &self.sorted[self.sorted.partition_point(|at| self.key(*at) < &range.start[..])..];
        from[..from.partition_point(|at| range.contains(self.key(*at)))].iter().map(|at| self.first + *at as u64)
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

    fn memory_bytes(&self) -> usize {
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
        let mut sorted: Vec<usize> = (0..part.changes.len()).collect();
        sorted.sort_unstable_by_key(|at| part.key(*at));
        part.keys.shrink_to_fit();
        let part = Arc::new(Part { sorted, ..part });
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
