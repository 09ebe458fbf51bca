//! A cache of what was read from the tables: values, so that the thread that serves a get finds them without waiting, and
//! blocks, of which a page has needed only a part.
//!
//! The value of a change never changes, so nothing is invalidated: the value of a replaced item is no longer read, and
//! is evicted in time. A rewrite only removes changes from a block, so the cached block still has all that remain.
//! The eviction policy is S3-FIFO (Yang et al., SOSP 2023), so what is read once does not displace what is read often.

use std::sync::OnceLock;

use bytes::Bytes;
use consensus_api::Data;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::IndexedItem;
use crate::tables::block::IndexedBlock;

/// The memory that a cached value uses beyond its allocation: its slot and its reference count.
const ENTRY_BYTES: usize = 144;
/// The size of a typical value. It decides how many evicted keys the policy remembers.
const TYPICAL_VALUE_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    /// The number of a change and the hash of its item. After a repair, the tables may have had another history.
    Value(u64, u64),
    Block(BlockId),
}

/// A block of the tables that the state was loaded from.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct BlockId {
    /// See [`Store::generation`](super::store::Store::generation).
    pub(crate) generation: u64,
    /// The key of the block.
    pub(crate) last: u64,
}

#[derive(Clone)]
struct MemoryBytes;

impl Weighter<Key, Bytes> for MemoryBytes {
    /// The allocator has four sizes for each doubling.
    fn weight(&self, _: &Key, bytes: &Bytes) -> u64 {
        (ENTRY_BYTES + bytes.len().next_multiple_of(bytes.len().max(128).next_power_of_two() / 8)) as u64
    }
}

/// The cache holds nothing until it is enabled. What is inserted must not keep a larger allocation alive.
#[derive(Default)]
pub(crate) struct ValueCache(OnceLock<Cache<Key, Bytes, MemoryBytes>>);

impl ValueCache {
    pub(crate) fn enable(&self, bytes_max: usize) {
        self.0.get_or_init(|| Cache::with_weighter(bytes_max / TYPICAL_VALUE_BYTES, bytes_max as u64, MemoryBytes));
    }

    pub(crate) fn get(&self, indexed: &IndexedItem) -> Option<Data> {
        self.0.get()?.get(&Key::Value(indexed.number, indexed.hash)).map(Data)
    }

    pub(crate) fn insert(&self, indexed: &IndexedItem, value: &Data) {
        if let Some(cache) = self.0.get() {
            cache.insert(Key::Value(indexed.number, indexed.hash), value.0.clone());
        }
    }

    pub(crate) fn get_block(&self, block: BlockId) -> Option<IndexedBlock> {
        self.0.get()?.get(&Key::Block(block)).map(IndexedBlock)
    }

    pub(crate) fn insert_block(&self, block: BlockId, IndexedBlock(bytes): IndexedBlock) {
        if let Some(cache) = self.0.get() {
            cache.insert(Key::Block(block), bytes);
        }
    }
}
