//! Tables that count their accesses, each of which could wait for the disk in the service.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use memory::MemoryTables;

#[derive(Debug)]
pub(crate) struct CountedTables {
    tables: Arc<MemoryTables>,
    accesses: AtomicU64,
}

impl CountedTables {
    pub(crate) fn new(tables: Arc<MemoryTables>) -> CountedTables {
        CountedTables { tables, accesses: AtomicU64::new(0) }
    }

    /// Returns the number of reads, writes and flushes so far.
    pub(crate) fn accesses(&self) -> u64 {
        self.accesses.load(Ordering::Relaxed)
    }

    fn access(&self) -> &MemoryTables {
        self.accesses.fetch_add(1, Ordering::Relaxed);
        &self.tables
    }
}

impl TableRead for CountedTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.access().get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.access().scan(table, start, end, visit)
    }
}

impl Tables for CountedTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        self.access().view()
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        self.access().write(batch)
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.access().get_persisted(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.access().flush()
    }
}
