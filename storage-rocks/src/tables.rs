//! The state machine's tables: a RocksDB with one column family per table.
//!
//! ```text
//!   write ──▶ memory, all tables in one batch ──flush──▶ files, all tables as of one batch
//!   get · scan · view: memory and files           get_persisted: files only
//! ```
//!
//! There is no write-ahead log. After a crash, the node reapplies the entries whose effects were only in memory, so the
//! log is trimmed no further than [`get_persisted`](Tables::get_persisted) allows. All column families are flushed
//! together, so the files always contain the state after some batch.
//!
//! An error that reports damage marks the tables for a [repair](crate::repair).
//!
//! Installing a snapshot replaces the database atomically. Readers keep the old database until they are done.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use parking_lot::{Mutex, RwLock};
use rocksdb::{
    ColumnFamily, DBAccess, DBRawIteratorWithThreadMode, FlushOptions, ReadOptions, ReadTier, Snapshot, WriteBatch,
    WriteOptions, properties,
};
use self_cell::self_cell;

use crate::database::check_background;
use crate::error::StorageError;
use crate::generations::Generation;

/// Ordered [`Tables`] on RocksDB, opened by [`RocksStore::open`](crate::RocksStore::open).
pub struct RocksTables {
    live: RwLock<Arc<Generation>>,
    writes: AtomicU64,
    /// A checkpoint holds this lock, and so does a writer that [delays snapshots](Tables::delay_snapshots).
    pub(crate) checkpoint: Mutex<()>,
}

impl RocksTables {
    pub(crate) fn new(live: Generation) -> RocksTables {
        RocksTables { live: RwLock::new(Arc::new(live)), writes: AtomicU64::new(0), checkpoint: Mutex::new(()) }
    }

    pub(crate) fn live(&self) -> Arc<Generation> {
        self.live.read().clone()
    }

    /// Returns the number of batches written since the tables were opened.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(crate) fn replace(&self, next: Generation) -> Arc<Generation> {
        std::mem::replace(&mut *self.live.write(), Arc::new(next))
    }
}

impl Generation {
    pub(crate) fn is_blank(&self) -> Result<bool, StorageError> {
        let mut blank = true;
        for table in (0..=u8::MAX).map(Table).take(self.names.len()) {
            self.scan(table, &[], None, &mut |_, _| {
                blank = false;
                ControlFlow::Break(())
            })?;
        }
        Ok(blank)
    }

    /// Returns the size of the table data that is only in memory, which is an upper bound on what a flush writes.
    pub(crate) fn unflushed_bytes(&self) -> Result<u64, StorageError> {
        self.sum_of(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    /// Writes every batch so far to the files. Other threads may write meanwhile.
    ///
    /// An atomic flush of RocksDB 11.8.1 can return as soon as an earlier flush has finished, so one call is not
    /// enough; see `findings/rocksdb-atomic-flush-returns-early.sh`. But each call waits for at least the oldest flush.
    /// The memtables that are left after the first call therefore bound the number of further calls.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let flush_and_count_memtables = || {
            self.db.flush_cfs_opt(&self.families(), &options).map_err(self.failed("flush the tables"))?;
            self.sum_of(properties::NUM_IMMUTABLE_MEM_TABLE)
        };
        for _ in 0..flush_and_count_memtables()? {
            if flush_and_count_memtables()? == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the sum of a property of the memtables over all tables.
    fn sum_of(&self, property: &properties::PropName) -> Result<u64, StorageError> {
        let values = self.families().into_iter().map(|family| {
            let value = self.db.property_int_value_cf(family, property);
            Ok(value.map_err(StorageError::rocks("read RocksDB's memory usage"))?.unwrap_or(0))
        });
        values.sum()
    }

    /// Returns the table's column family. It can be missing only after [`open_to_read`](Generation::open_to_read),
    /// which creates no tables.
    fn existing_family(&self, table: Table) -> Option<&ColumnFamily> {
        let Some(name) = self.names.get(usize::from(table.0)) else {
            unreachable!("{table:?} is not one of {:?}", self.names)
        };
        self.db.cf_handle(name)
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        let Some(family) = self.existing_family(table) else { unreachable!("{table:?} was not created") };
        family
    }

    /// Returns a `map_err` adapter for a failed RocksDB operation on the live tables.
    fn failed(&self, doing: &'static str) -> impl FnOnce(rocksdb::Error) -> StorageError + '_ {
        move |source| self.note_damage(StorageError::Rocks { doing, source })
    }

    pub(crate) fn families(&self) -> Vec<&ColumnFamily> {
        (0..=u8::MAX).map(Table).take(self.names.len()).map(|table| self.family(table)).collect()
    }
}

impl TableRead for Generation {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(family) = self.existing_family(table) else { return Ok(None) };
        let value = self.db.get_pinned_cf(family, key).map_err(StorageError::rocks("read a table"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let Some(family) = self.existing_family(table) else { return Ok(()) };
        Ok(iterate(self.db.raw_iterator_cf_opt(family, read_until(end)), start, visit)?)
    }
}

impl TableRead for RocksTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let live = self.live();
        Ok(live.get(table, key).map_err(|error| live.note_damage(error.into()))?)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let live = self.live();
        Ok(live.scan(table, start, end, visit).map_err(|error| live.note_damage(error.into()))?)
    }
}

impl Tables for RocksTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        Box::new(View(OwnedSnapshot::new(self.live(), |live| live.db.snapshot())))
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        let live = self.live();
        let families = live.families();
        let bytes =
            |(_, key, value): &(Table, Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len) + 16;
        let mut changes = WriteBatch::with_capacity_bytes(batch.changes.iter().map(bytes).sum());
        for (table, key, value) in &batch.changes {
            let family = families[usize::from(table.0)];
            match value {
                Some(value) => changes.put_cf(family, key, value),
                None => changes.delete_cf(family, key),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        live.db.write_opt(changes, &options).map_err(live.failed("write to the tables"))?;
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(check_background(&live.db)?)
    }

    fn delay_snapshots(&self) -> Option<Box<dyn Sync + '_>> {
        Some(Box::new(self.checkpoint.lock()))
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        // With this tier, RocksDB skips the memtables once anything was written without a write-ahead log, which is
        // true of every write here. Before the first write, the memtables are empty.
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        let live = self.live();
        let value = live.db.get_pinned_cf_opt(live.family(table), key, &options);
        Ok(value.map_err(live.failed("read a table"))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(self.live().flush()?)
    }
}

self_cell!(
    /// A RocksDB snapshot together with its database, which may have been replaced meanwhile.
    struct OwnedSnapshot {
        owner: Arc<Generation>,
        #[covariant]
        dependent: Snapshot,
    }
);

struct View(OwnedSnapshot);

impl TableRead for View {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let live = self.0.borrow_owner();
        let value = self.0.borrow_dependent().get_pinned_cf(live.family(table), key);
        Ok(value.map_err(live.failed("read a table"))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let family = self.0.borrow_owner().family(table);
        Ok(iterate(self.0.borrow_dependent().raw_iterator_cf_opt(family, read_until(end)), start, visit)
            .map_err(|error| self.0.borrow_owner().note_damage(error))?)
    }
}

fn read_until(end: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(end) = end {
        options.set_iterate_upper_bound(end);
    }
    options
}

fn iterate<D: DBAccess>(
    mut iterator: DBRawIteratorWithThreadMode<'_, D>,
    start: &[u8],
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    iterator.seek(start);
    while let Some((key, value)) = iterator.item() {
        if visit(key, value) == ControlFlow::Break(()) {
            break;
        }
        iterator.next();
    }
    iterator.status().map_err(StorageError::rocks("read a table"))
}
