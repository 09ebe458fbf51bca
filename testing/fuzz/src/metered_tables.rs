//! Tables in memory that limit the bytes read from them. Unlike time, this measure of work is the same in every run.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use memory::MemoryTables;

/// Tables whose reads panic beyond a limit, so that a command with unbounded work fails at once.
#[derive(Debug)]
pub(crate) struct MeteredTables {
    tables: MemoryTables,
    read_bytes: AtomicUsize,
    read_bytes_max: usize,
}

impl MeteredTables {
    pub(crate) fn new(read_bytes_max: usize) -> MeteredTables {
        MeteredTables { tables: MemoryTables::new(), read_bytes: AtomicUsize::new(0), read_bytes_max }
    }

    /// Starts to count from zero again.
    pub(crate) fn reset(&self) {
        self.read_bytes.store(0, Ordering::Relaxed);
    }

    fn charge(&self, bytes: usize) {
        let (total, limit) = (self.read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes, self.read_bytes_max);
        assert!(total <= limit, "one entry reads more than {limit} bytes from the tables");
    }
}

impl TableRead for MeteredTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.tables.get(table, key)?;
        self.charge(key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.tables.scan(table, start, end, &mut |key, value| {
            self.charge(key.len() + value.len());
            visit(key, value)
        })
    }
}

impl Tables for MeteredTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        self.tables.view()
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        self.tables.write(batch)
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.tables.get_persisted(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.tables.flush()
    }
}
