//! The tables, with simulated power failures.
//!
//! ```text
//!   persisted ──► survives a power failure
//!       + unflushed batches, oldest first: a power failure may lose the newest
//!       = live ──► what reads see
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use parking_lot::RwLock;

/// The maximum number of unflushed batches. Beyond it, the oldest batch is persisted, as if a memtable were full.
pub const UNFLUSHED_BATCHES_MAX: usize = 4096;
/// The maximum total size of the unflushed batches. This also bounds the in-memory log, which is trimmed only up to the
/// persisted index.
const UNFLUSHED_BYTES_MAX: usize = 16 << 20;

fn size_bytes(batch: &TableBatch) -> usize {
    batch.changes.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
}

/// The content by table number; tables that were never written may be missing. Views share the maps, which are copied
/// on write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents(Vec<Arc<BTreeMap<Bytes, Bytes>>>);

impl Contents {
    /// Returns the records of all tables, in order.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Table, &Bytes, &Bytes)> {
        let tables = (0..=u8::MAX).map(Table).zip(&self.0);
        tables.flat_map(|(table, records)| records.iter().map(move |(key, value)| (table, key, value)))
    }

    fn table_mut(&mut self, table: Table) -> &mut BTreeMap<Bytes, Bytes> {
        let at = usize::from(table.0);
        if self.0.len() <= at {
            self.0.resize_with(at + 1, Arc::default);
        }
        Arc::make_mut(&mut self.0[at])
    }

    pub(crate) fn change(&mut self, batch: &TableBatch) {
        for (table, key, value) in &batch.changes {
            let map = self.table_mut(*table);
            match value {
                Some(value) => map.insert(key.clone(), value.clone()),
                None => map.remove(key),
            };
        }
    }
}

impl TableRead for Contents {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.get(usize::from(table.0)).and_then(|map| map.get(key)).cloned())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let Some(map) = self.0.get(usize::from(table.0)) else { return Ok(()) };
        // `BTreeMap::range` panics if the bounds cross.
        if end.is_some_and(|end| end <= start) {
            return Ok(());
        }
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        for (key, value) in map.range::<[u8], _>((Bound::Included(start), end)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
struct State {
    live: Contents,
    persisted: Contents,
    unflushed: VecDeque<TableBatch>,
    unflushed_bytes: usize,
    writes: u64,
}

impl State {
    fn persist(&mut self, batches: usize) {
        for batch in self.unflushed.drain(..batches.min(self.unflushed.len())) {
            self.unflushed_bytes -= size_bytes(&batch);
            self.persisted.change(&batch);
        }
    }
}

/// In-memory [`Tables`] that can simulate the loss of unflushed batches in a power failure.
#[derive(Debug, Default)]
pub struct MemoryTables {
    state: RwLock<State>,
}

impl MemoryTables {
    /// Creates empty tables.
    pub fn new() -> MemoryTables {
        MemoryTables::default()
    }

    /// Returns the number of batches written since the tables were created.
    pub fn writes(&self) -> u64 {
        self.state.read().writes
    }

    /// Returns the number of batches that a power failure could lose now.
    pub fn unflushed(&self) -> usize {
        self.state.read().unflushed.len()
    }

    /// Persists the oldest `batches` unflushed batches, as a store may do at any time.
    pub fn persist(&self, batches: usize) {
        self.state.write().persist(batches);
    }

    /// Simulates a power failure: the oldest `kept` unflushed batches survive, the others are lost.
    pub fn crash(&self, kept: usize) {
        let mut state = self.state.write();
        state.persist(kept);
        state.unflushed.clear();
        state.unflushed_bytes = 0;
        state.live = state.persisted.clone();
    }

    /// Returns an independent copy of the live content, in which everything is persisted.
    #[must_use]
    pub fn checkpoint(&self) -> MemoryTables {
        let tables = MemoryTables::new();
        tables.replace(self.contents());
        tables
    }

    /// Returns the live content, for a snapshot.
    pub(crate) fn contents(&self) -> Contents {
        self.state.read().live.clone()
    }

    /// Replaces the content atomically and durably. Existing views keep the old content.
    pub(crate) fn replace(&self, contents: Contents) {
        let mut state = self.state.write();
        state.unflushed.clear();
        state.unflushed_bytes = 0;
        state.persisted = contents.clone();
        state.live = contents;
    }
}

impl TableRead for MemoryTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.state.read().live.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let live = self.state.read().live.clone();
        live.scan(table, start, end, visit)
    }
}

impl Tables for MemoryTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        Box::new(self.state.read().live.clone())
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        let mut state = self.state.write();
        state.writes += 1;
        state.live.change(&batch);
        state.unflushed_bytes += size_bytes(&batch);
        state.unflushed.push_back(batch);
        while state.unflushed.len() > UNFLUSHED_BATCHES_MAX || state.unflushed_bytes > UNFLUSHED_BYTES_MAX {
            state.persist(1);
        }
        Ok(())
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.state.read().persisted.get(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.persist(usize::MAX);
        Ok(())
    }
}
