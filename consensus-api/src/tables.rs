//! Ordered key-value tables for state machines.

use std::ops::ControlFlow;

use crate::StoreError;
use bytes::Bytes;

/// Identifies a table by its position in the list of names with which the store was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table(pub u8);

/// Changes that are applied atomically. Later changes to a key win.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableBatch {
    /// The table, key and new value of each change, in order. A value of `None` removes the key.
    pub changes: Vec<(Table, Bytes, Option<Bytes>)>,
}

impl TableBatch {
    /// Adds a change that sets `key` to `value`.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.push((table, key.into(), Some(value.into())));
    }

    /// Adds a change that removes `key`.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.changes.push((table, key.into(), None));
    }
}

/// A callback that receives each key and value of a scan, in key order. It returns `Break` to stop the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Read access to ordered tables.
pub trait TableRead {
    /// Returns the value of `key`, or `None` if the key does not exist.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the keys from `start` up to, but not including, `end`.
    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError>;
}

/// Ordered tables with one writer and any number of readers.
pub trait Tables: TableRead + Send + Sync + 'static {
    /// Returns a consistent view, which later writes do not change.
    fn view(&self) -> Box<dyn TableRead + '_>;

    /// Writes the batch atomically. It is visible immediately, but not yet durable: a power loss may remove the latest
    /// batches, but never part of a batch.
    fn write(&self, batch: TableBatch) -> Result<(), StoreError>;

    /// Keeps snapshots from being taken until the result is dropped, so that a change that is too large for one batch
    /// can be written in several. Returns `None` if these tables cannot do that, which is the default.
    fn delay_snapshots(&self) -> Option<Box<dyn Sync + '_>> {
        None
    }

    /// Returns the value of `key` that would survive a power loss now.
    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Makes every batch so far durable.
    fn flush(&self) -> Result<(), StoreError>;
}
