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

use kv_api::{Change, Item};

use crate::state::derived::DerivedItem;
use crate::state::index::index_key::IndexKey;
use crate::tables::record::change_bytes;

/// The memory that a recent put uses beyond [`change_bytes`], which already covers its slot and the allocator's
/// overhead. For small values, this is most of the memory.
const PUT_BYTES: usize = size_of::<Change>();
/// The maximum initial capacity of a chunk.
const CAPACITY_MAX: usize = 4096;

/// A change in memory.
#[derive(Clone, Copy)]
pub(crate) enum RecentChange<'a> {
    Put(&'a Change),
    Derived { key: &'a [u8], item: &'a Arc<DerivedItem> },
    Deletion { revision: u64, key: &'a [u8] },
}

impl<'a> RecentChange<'a> {
    pub(crate) fn revision(self) -> u64 {
        match self {
            RecentChange::Put(change) => change.revision,
            RecentChange::Derived { item, .. } => item.indexed.mod_revision,
            RecentChange::Deletion { revision, .. } => revision,
        }
    }

    pub(crate) fn key(self) -> &'a [u8] {
        match self {
            RecentChange::Put(change) => &change.key,
            RecentChange::Derived { key, .. } | RecentChange::Deletion { key, .. } => key,
        }
    }

    /// Returns the length of the value, or zero for a deletion.
    pub(crate) fn value_bytes(self) -> usize {
        match self {
            RecentChange::Derived { item, .. } => item.indexed.value_bytes(),
            _ => self.item().map_or(0, |item| item.value.len()),
        }
    }

    /// Returns the new item if its value is in memory.
    pub(crate) fn item(self) -> Option<&'a Item> {
        match self {
            RecentChange::Put(change) => change.item.as_ref(),
            RecentChange::Derived { .. } | RecentChange::Deletion { .. } => None,
        }
    }
}

/// The place of a change in its chunk. A slot is small, because one entry may delete a million keys.
#[derive(Debug)]
enum Slot {
    /// A position in [`Chunk::puts`].
    Put(usize),
    Derived(Box<(IndexKey, Arc<DerivedItem>)>),
    Deletion {
        revision: u64,
        key: IndexKey,
    },
}

/// Consecutive changes.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// The number of the first change.
    pub(crate) first: u64,
    slots: Vec<Slot>,
    puts: Vec<Change>,
    memory_bytes: usize,
}

impl Chunk {
    fn new(first: u64, capacity: usize) -> Chunk {
        Chunk { first, slots: Vec::with_capacity(capacity), puts: Vec::with_capacity(capacity), memory_bytes: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Iterates over the changes with their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, RecentChange<'_>)> {
        (self.first..).zip(self.slots.iter().map(|slot| self.change_in(slot)))
    }

    fn change_in<'a>(&'a self, slot: &'a Slot) -> RecentChange<'a> {
        match slot {
            Slot::Put(at) => RecentChange::Put(&self.puts[*at]),
            Slot::Derived(put) => RecentChange::Derived { key: put.0.as_bytes(), item: &put.1 },
            Slot::Deletion { revision, key } => RecentChange::Deletion { revision: *revision, key: key.as_bytes() },
        }
    }

    fn end(&self) -> u64 {
        self.first + self.len() as u64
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
        Recent { closed: VecDeque::new(), closed_bytes: 0, open: Chunk::new(first, 0) }
    }

    /// Adds the next change, which is a put of this size.
    pub(crate) fn push_put(&mut self, change: Change, bytes: usize) {
        self.open.memory_bytes += PUT_BYTES + bytes;
        self.open.slots.push(Slot::Put(self.open.puts.len()));
        self.open.puts.push(change);
    }

    /// Adds the next change, which puts a derived item.
    pub(crate) fn push_derived(&mut self, key: &[u8], item: Arc<DerivedItem>) {
        self.open.memory_bytes += size_of::<(IndexKey, DerivedItem)>() + change_bytes(key, item.suffix.len());
        self.open.slots.push(Slot::Derived(Box::new((IndexKey::new(key), item))));
    }

    pub(crate) fn reserve(&mut self, deletions: usize) {
        self.open.slots.reserve(deletions);
    }

    /// Adds the next change, which is a deletion.
    pub(crate) fn push_deletion(&mut self, revision: u64, key: IndexKey) {
        self.open.memory_bytes += change_bytes(key.as_bytes(), 0);
        self.open.slots.push(Slot::Deletion { revision, key });
    }

    /// Returns the number of the first change.
    pub(crate) fn first(&self) -> u64 {
        self.closed.front().map_or(self.open.first, |chunk| chunk.first)
    }

    pub(crate) fn get(&self, number: u64) -> Option<RecentChange<'_>> {
        if number < self.first() {
            return None;
        }
        let chunk = self.first_chunk(|chunk| chunk.end() > number);
        // The cast is exact: an offset in memory.
        chunk.slots.get((number - chunk.first) as usize).map(|slot| chunk.change_in(slot))
    }

    /// Returns the number of the first change at or after `revision`, or else of the next change.
    pub(crate) fn seek(&self, revision: u64) -> u64 {
        let is_earlier = |chunk: &Chunk, slot: &Slot| chunk.change_in(slot).revision() < revision;
        let chunk = self.first_chunk(|chunk| chunk.slots.last().is_some_and(|last| !is_earlier(chunk, last)));
        chunk.first + chunk.slots.partition_point(|slot| is_earlier(chunk, slot)) as u64
    }

    /// Returns the first closed chunk from which on `is_reached` holds, or else the open chunk.
    fn first_chunk(&self, is_reached: impl Fn(&Chunk) -> bool) -> &Chunk {
        self.closed.get(self.closed.partition_point(|chunk| !is_reached(chunk))).map_or(&self.open, |chunk| chunk)
    }

    /// Returns the changes since the last call. The last of them must end its revision.
    pub(crate) fn close_chunk(&mut self) -> Arc<Chunk> {
        // The next chunk is probably about as long.
        let next = Chunk::new(self.open.end(), (self.open.puts.len() * 9 / 8).min(CAPACITY_MAX));
        let mut chunk = std::mem::replace(&mut self.open, next);
        chunk.slots.shrink_to_fit();
        chunk.puts.shrink_to_fit();
        let chunk = Arc::new(chunk);
        if !chunk.slots.is_empty() {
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
