//! The newest changes with their values, which reads find without the tables.
//!
//! ```text
//!   [ chunk ][ chunk ][ chunk ][ chunk ][ open …
//!    in the tables     queued            not queued yet
//! ```
//!
//! Each write to the tables closes a chunk. The table writer shares that chunk, so it needs neither a copy nor the lock
//! of the state. A chunk ends with a revision, so a revision is in memory as a whole or not at all.

use std::collections::VecDeque;
use std::sync::Arc;

use kv_api::Change;

/// The memory that a recent change uses beyond [`change_bytes`](crate::tables::record::change_bytes), which already
/// covers the allocator's overhead. For small values, this is most of the memory.
const RECENT_CHANGE_BYTES: usize = size_of::<Change>();
/// The maximum initial capacity of a chunk.
const CAPACITY_MAX: usize = 4096;

/// Consecutive changes.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// The number of the first change.
    pub(crate) first: u64,
    pub(crate) changes: Vec<Change>,
    memory_bytes: usize,
}

impl Chunk {
    fn end(&self) -> u64 {
        self.first + self.changes.len() as u64
    }
}

#[derive(Debug)]
pub(crate) struct Recent {
    /// No closed chunk is empty.
    closed: VecDeque<Arc<Chunk>>,
    closed_bytes: usize,
    open: Chunk,
}

impl Recent {
    /// Creates an empty list whose next change has this number.
    pub(crate) fn starting_at(first: u64) -> Recent {
        Recent { closed: VecDeque::new(), closed_bytes: 0, open: Chunk { first, changes: Vec::new(), memory_bytes: 0 } }
    }

    /// Adds the next change, which has this size.
    pub(crate) fn push(&mut self, change: Change, bytes: usize) {
        self.open.memory_bytes += RECENT_CHANGE_BYTES + bytes;
        self.open.changes.push(change);
    }

    /// Returns the number of the first change.
    pub(crate) fn first(&self) -> u64 {
        self.closed.front().map_or(self.open.first, |chunk| chunk.first)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Change> {
        if number < self.first() {
            return None;
        }
        let chunk = self.first_chunk(|chunk| chunk.end() > number);
        // The cast is exact: an offset in memory.
        chunk.changes.get((number - chunk.first) as usize)
    }

    /// Returns the number of the first change at or after `revision`, or else of the next change.
    pub(crate) fn seek(&self, revision: u64) -> u64 {
        let chunk = self.first_chunk(|chunk| chunk.changes.last().is_some_and(|last| last.revision >= revision));
        chunk.first + chunk.changes.partition_point(|change| change.revision < revision) as u64
    }

    /// Returns the first closed chunk from which on `is_reached` holds, or else the open chunk.
    fn first_chunk(&self, is_reached: impl Fn(&Chunk) -> bool) -> &Chunk {
        self.closed.get(self.closed.partition_point(|chunk| !is_reached(chunk))).map_or(&self.open, |chunk| chunk)
    }

    /// Returns the changes since the last call. The last of them must end its revision.
    pub(crate) fn close_chunk(&mut self) -> Arc<Chunk> {
        // The next chunk is probably about as long.
        let changes = Vec::with_capacity((self.open.changes.len() * 9 / 8).min(CAPACITY_MAX));
        let next = Chunk { first: self.open.end(), changes, memory_bytes: 0 };
        let mut chunk = std::mem::replace(&mut self.open, next);
        chunk.changes.shrink_to_fit();
        let chunk = Arc::new(chunk);
        if !chunk.changes.is_empty() {
            self.closed_bytes += chunk.memory_bytes;
            self.closed.push_back(chunk.clone());
        }
        chunk
    }

    /// Evicts the oldest chunks beyond `bytes_max`, but no change after the number `written`. Returns them so that the
    /// caller can drop them outside the lock.
    pub(crate) fn evict(&mut self, written: u64, bytes_max: usize) -> Vec<Arc<Chunk>> {
        let mut evicted = Vec::new();
        while let Some(oldest) = self.closed.front()
            && oldest.end() <= written + 1
            && self.closed_bytes + self.open.memory_bytes > bytes_max
        {
            self.closed_bytes -= oldest.memory_bytes;
            evicted.extend(self.closed.pop_front());
        }
        evicted
    }
}
