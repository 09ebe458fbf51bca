//! Tables for the tests of writes in parts.

use std::sync::Mutex;

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use memory::MemoryTables;

/// Tables that accept writes in parts, and remember all batches.
#[derive(Default)]
pub(crate) struct RecordingTables(MemoryTables, Mutex<Vec<TableBatch>>);

impl RecordingTables {
    pub(crate) fn batches(&self) -> usize {
        self.1.lock().unwrap().len()
    }

    /// Returns the tables that a crash leaves if only the first `kept` batches are durable.
    pub(crate) fn after_crash(&self, kept: usize) -> MemoryTables {
        let tables = MemoryTables::new();
        self.1.lock().unwrap()[..kept].iter().for_each(|batch| tables.write(batch.clone()).unwrap());
        tables
    }
}

impl TableRead for RecordingTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.0.scan(table, start, end, visit)
    }
}

impl Tables for RecordingTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        self.0.view()
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        self.1.lock().unwrap().push(batch.clone());
        self.0.write(batch)
    }

    fn delay_snapshots(&self) -> Option<Box<dyn Sync + '_>> {
        Some(Box::new(()))
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get_persisted(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.0.flush()
    }
}
