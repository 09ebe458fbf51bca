//! Sorts many keys with short values in little memory. Entries are sorted and packed in runs as they arrive, and the
//! runs are merged at the end. The merge frees each block of a run as soon as it has read the block.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use super::index_key::IndexKey;
use super::packed_list::{ListBuilder, PackedList, PackedValue};

/// A run ends at this number of entries. Unit tests use short runs and blocks to get many of them.
const RUN_ENTRIES_MAX: usize = if cfg!(test) { 16 } else { 1 << 17 };
/// A run also ends when its keys reach this size.
const RUN_KEY_BYTES_MAX: usize = 16 << 20;
const BLOCK_ENTRIES_MAX: usize = if cfg!(test) { 3 } else { 512 };

#[derive(Default)]
pub(in crate::state) struct SortedRuns {
    runs: Vec<Run>,
    /// The keys of the next run, each with the start and the end of its value in `values`.
    keys: Vec<(IndexKey, u32, u32)>,
    values: Vec<u8>,
    key_bytes: usize,
    count: u64,
}

impl SortedRuns {
    /// Returns the number of entries.
    pub(in crate::state) fn count(&self) -> u64 {
        self.count
    }

    /// Adds entries that count as having arrived after the entries so far.
    pub(in crate::state) fn append(&mut self, mut later: SortedRuns) {
        self.finish_run();
        later.finish_run();
        self.runs.append(&mut later.runs);
        self.count += later.count;
    }

    pub(in crate::state) fn push(&mut self, key: IndexKey, value: &PackedValue) {
        // The casts are exact: a run has a few megabytes of values.
        let start = self.values.len() as u32;
        self.values.extend_from_slice(value);
        self.count += 1;
        self.key_bytes += key.as_bytes().len();
        self.keys.push((key, start, self.values.len() as u32));
        if self.keys.len() == RUN_ENTRIES_MAX || self.key_bytes >= RUN_KEY_BYTES_MAX {
            self.finish_run();
        }
    }

    fn finish_run(&mut self) {
        if self.keys.is_empty() {
            return;
        }
        // The offsets of the values keep equal keys in the order of their arrival.
        self.keys.sort_unstable();
        let (mut run, mut block) = (Run::default(), ListBuilder::default());
        for keys in self.keys.chunks(BLOCK_ENTRIES_MAX) {
            for (key, start, end) in keys {
                block.push(key.as_bytes(), &self.values[*start as usize..*end as usize]);
            }
            run.blocks.push_back(block.finish());
        }
        self.runs.push(run);
        self.keys.clear();
        self.values.clear();
        self.key_bytes = 0;
    }

    /// Returns all entries in key order, in blocks. Entries with equal keys are in the same block, in the order of
    /// their arrival.
    pub(in crate::state) fn merge(mut self) -> MergedRuns {
        self.finish_run();
        let next_keys = self.runs.iter().enumerate().filter_map(|(at, run)| Some(Reverse((run.key()?, at)))).collect();
        MergedRuns { runs: self.runs, next_keys, block: ListBuilder::default() }
    }
}

#[derive(Default)]
struct Run {
    /// No block is empty.
    blocks: VecDeque<PackedList>,
    /// The position of the next entry in the first block.
    at: usize,
}

impl Run {
    /// Returns the key of the next entry.
    #[inline]
    fn key(&self) -> Option<IndexKey> {
        Some(IndexKey::new(self.blocks.front()?.key(self.at)))
    }

    /// Moves the next entry, which must exist, to `merged`.
    #[inline]
    fn move_entry(&mut self, merged: &mut ListBuilder) {
        let (key, value) = self.blocks[0].get(self.at);
        merged.push(key, value);
        self.at += 1;
        if self.at == self.blocks[0].len() {
            self.blocks.pop_front();
            self.at = 0;
        }
    }
}

/// See [`SortedRuns::merge`].
pub(in crate::state) struct MergedRuns {
    runs: Vec<Run>,
    /// The next key of each unfinished run, with the position of that run.
    next_keys: BinaryHeap<Reverse<(IndexKey, usize)>>,
    block: ListBuilder,
}

impl Iterator for MergedRuns {
    type Item = PackedList;

    fn next(&mut self) -> Option<PackedList> {
        // The key that has filled the block.
        let mut last_key = None;
        while let Some(mut lowest) = self.next_keys.peek_mut() {
            let Reverse((key, at)) = &*lowest;
            if self.block.len() >= BLOCK_ENTRIES_MAX - 1 && last_key.get_or_insert_with(|| key.clone()) != key {
                break;
            }
            let run = &mut self.runs[*at];
            run.move_entry(&mut self.block);
            match run.key() {
                Some(next) => lowest.0.0 = next,
                None => drop(PeekMut::pop(lowest)),
            }
        }
        (self.block.len() > 0).then(|| self.block.finish())
    }
}
