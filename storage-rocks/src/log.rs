//! The log: entries and slot states by index, the hard state and the base (the last trimmed entry), in one RocksDB.
//!
//! ```text
//!   write ──▶ one batch: mark · removals · entries · hard state ──▶ write-ahead log ──▶ one sync ──▶ durable
//!                                                               ╰─▶ memory ──▶ files, later
//!                                                                   (of a large entry only its locator)
//!   read ───▶ entries in order of key, each checked against the key under which it was found
//! ```
//!
//! A large entry is read from the [archive](crate::archive) of the write-ahead log.
//!
//! Reads start above the base. Entries at or below the base may remain in files until compaction, or in a run of no-ops
//! that ends above the base.
//!
//! Such a run is one [record](consensus_api::Record), and records never overlap. So a batch that replaces or removes a
//! part of a run writes the rest of the run again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    Data, HistoryUpdate, LogCounts, LogId, LogIndex, LogStore, RECORD_ENTRIES_MAX, Record, RecoveredLog, SharedEntry,
    StoreError, StoreId, StoredHistory, Write, records,
};
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB, ReadOptions};

use crate::archive::{Archive, FileName, OpenFile};
use crate::database::{Batch, Database, Durability, check_background};
use crate::disk_failure::DiskFailure;
use crate::error::StorageError;
use crate::integrity::STEP_BYTES;
use crate::last_seen;
use crate::preflight;
use crate::record::{
    BASE_KEY, HARD_STATE_KEY, Locator, RUNS_KEY, STAMP_KEY, Stored, decode_record, decode_value, entry_key, key_after,
    key_index,
};
use crate::slot_states::{self, SlotStates};

/// Up to this many entries are deleted one by one. A range tombstone would slow down every later read; single
/// tombstones disappear with the next compaction.
const SINGLE_DELETES_MAX: u64 = 1024;
/// The space that a record takes in a batch beyond its entry: its header, its key and its locator.
const RECORD_FLAT_BYTES: usize = 160;

/// A [`LogStore`] on RocksDB, opened by [`RocksStore::open`](crate::RocksStore::open).
pub struct RocksLog {
    database: Database,
    store: StoreId,
    base: Mutex<LogId>,
    /// An upper bound on the entries' indexes. It changes only while a batch is built, so one thread at a time writes
    /// it.
    highest: AtomicU64,
    pub(crate) slot_states: SlotStates,
    pub(crate) disk_failure: DiskFailure,
    delay_us: AtomicU64,
}

impl RocksLog {
    pub(crate) fn open(database: Database, store: StoreId) -> Result<RocksLog, StorageError> {
        let reader = LogReader { db: &database.db, entries: database.entries(), archive: &database.archive, store };
        let base = reader.base()?;
        let highest = reader.last_index()?.unwrap_or_default().max(base.index);
        reader.remove_unused_files(base.index)?;
        let slot_states = SlotStates::open(&database.db)?;
        Ok(RocksLog {
            database,
            store,
            base: Mutex::new(base),
            highest: AtomicU64::new(highest.0),
            slot_states,
            disk_failure: DiskFailure::default(),
            delay_us: AtomicU64::new(0),
        })
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    /// Returns counters of what was written since the log was opened.
    pub fn counts(&self) -> LogCounts {
        self.database.counter.read()
    }

    /// Simulates a slow disk: delays the return of every later write by `delay`. Blocks only the writing thread.
    pub fn delay_writes(&self, delay: Duration) {
        self.delay_us.store(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn reader(&self) -> LogReader<'_> {
        let database = &self.database;
        LogReader { db: &database.db, entries: database.entries(), archive: &database.archive, store: self.store }
    }

    fn set_base(&self, base: LogId) {
        *self.base.lock() = base;
    }

    /// Durably adopts the ballot of a snapshot that ends exactly at the base. Two nodes may hold the same
    /// committed entry under different ballots, and recovery requires that the log and the tables agree.
    pub(crate) fn adopt_base_ballot(&self, position: LogId) -> Result<(), StorageError> {
        let base = self.base();
        if position.index != base.index || position.ballot == base.ballot {
            return Ok(());
        }
        self.database.commit(0, None, Durability::Synced, |batch| batch.put(BASE_KEY, &(self.store, position)))?;
        self.set_base(position);
        Ok(())
    }

    pub(crate) fn highest(&self) -> LogIndex {
        LogIndex(self.highest.load(Ordering::Acquire))
    }

    /// Frees the space of all trimmed entries, except in archived files whose other entries do not fit on the disk.
    pub(crate) fn compact(&self) -> Result<(), StorageError> {
        let (database, archive) = (&self.database, &self.database.archive);
        let _flushes = database.allow_flushes();
        for (file, highest) in archive.partly_trimmed(self.base().index) {
            // A full disk would fail the write or its flush, and stop the node. The entries are written to the
            // write-ahead log, flushed and compacted.
            if 3 * self.remaining_bytes(file, highest)? > archive.available_bytes()? {
                continue;
            }
            // Move the file's remaining entries into the database. No write can replace them while the batch is built.
            database.commit(0, None, Durability::Synced, |batch| {
                let (reader, mut open) = (self.reader(), OpenFile::default());
                reader.scan_locators(self.base().index.next()..=highest, |locator| {
                    if archive.is_in(file, &locator) {
                        batch.put_record(self.store, &reader.load(&locator, &mut open)?)?;
                    }
                    Ok(ControlFlow::Continue(()))
                })
            })?;
            archive.remove_file(file);
        }
        archive.wait_for_removals();
        database.db.compact_range_cf(database.entries(), None::<&[u8]>, Some(key_after(self.base().index)));
        check_background(&database.db)
    }

    /// Returns the size of the records that are still in use in an archived file with this highest index.
    fn remaining_bytes(&self, file: FileName, highest: LogIndex) -> Result<u64, StorageError> {
        let mut bytes = 0;
        self.reader().scan_locators(self.base().index.next()..=highest, |locator| {
            if self.database.archive.is_in(file, &locator) {
                bytes += locator.bytes as u64;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(bytes)
    }

    /// Reads the next entries of `rest` for the scrub, and removes them from `rest`. Returns their size, or `None` if no
    /// entry remains or the archive is empty.
    pub(crate) fn check_archived(&self, rest: &mut RangeInclusive<LogIndex>) -> Result<Option<u64>, StorageError> {
        if self.database.archive.is_empty() {
            return Ok(None);
        }
        self.database.archive.retry_after_removal(|| self.check_next_entries(rest))
    }

    fn check_next_entries(&self, rest: &mut RangeInclusive<LogIndex>) -> Result<Option<u64>, StorageError> {
        let (reader, last, mut open) = (self.reader(), *rest.end(), OpenFile::default());
        let (mut next, mut bytes) = (self.base().index.next().max(*rest.start()), 0_u64);
        // The other records count too, or a step could pass any number of them.
        reader.scan_stored(next..=last, |stored| {
            let record = reader.load_stored(stored?, &mut open)?;
            next = record.last_index().next();
            bytes += record.first().size_bytes() as u64;
            Ok(if bytes < STEP_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        *rest = next..=last;
        Ok((bytes > 0).then_some(bytes))
    }

    /// Writes one atomic batch.
    fn write_batch(&self, writes: &[Write], history: Option<&HistoryUpdate>) -> Result<(), StoreError> {
        self.disk_failure.check()?;
        let ranges = writes.iter().flat_map(|write| write.entries.ranges());
        let bytes = ranges.map(|(entry, _)| entry.size_bytes() + RECORD_FLAT_BYTES).sum();
        let commit = writes.iter().rev().find_map(|write| write.commit);
        let runs = history.and_then(|history| history.runs.as_ref());
        let durability = runs.map_or(Durability::AsOpened, |_| Durability::Synced);
        let written = self.database.commit(bytes, commit, durability, |batch| {
            let highest = self.put_entries(batch, writes)?;
            self.highest.store(highest.0, Ordering::Release);
            self.slot_states.write(batch, self.store, writes)?;
            for (key, value) in [(RUNS_KEY, runs), (STAMP_KEY, history.map(|history| &history.stamp))] {
                value.map_or(Ok(()), |value| batch.put(key, &(self.store, Data(value.clone()))))?;
            }
            match writes.iter().rev().find_map(|write| write.hard_state.clone()) {
                Some(hard_state) => batch.put(HARD_STATE_KEY, &(self.store, Data(hard_state))),
                None => Ok(()),
            }
        });
        written.map_err(StoreError::fatal)?;
        self.database.counter.add_entries(writes);
        let delay = Duration::from_micros(self.delay_us.load(Ordering::Relaxed));
        if !delay.is_zero() {
            std::thread::sleep(delay);
        }
        Ok(())
    }

    /// Adds the entry changes of `writes` to the batch. Returns the new upper bound on the indexes.
    fn put_entries(&self, batch: &mut Batch<'_>, writes: &[Write]) -> Result<LogIndex, StorageError> {
        let mut highest = self.highest();
        let is_append = |write: &Write| {
            let is_next = |(entry, last): (&SharedEntry, _)| std::mem::replace(&mut highest, last) < entry.index;
            write.remove_from.is_none() && write.entries.ranges().all(is_next)
        };
        if !writes.iter().all(is_append) {
            return self.replace_entries(batch, writes);
        }
        for record in writes.iter().flat_map(|write| write.entries.records()) {
            batch.put_record(self.store, &record)?;
        }
        Ok(highest)
    }

    /// Works like [`put_entries`](Self::put_entries), for writes that may remove or replace stored entries.
    fn replace_entries(&self, batch: &mut Batch<'_>, writes: &[Write]) -> Result<LogIndex, StorageError> {
        let removed_from = writes.iter().filter_map(|write| write.remove_from).min();
        let kept_through = removed_from.map_or(self.highest(), |from| from.previous().min(self.highest()));
        let mut entries = remaining_entries(writes);
        // A stored run is divided where the removal or a range of new entries begins, or where such a range ends.
        let is_inner =
            |index: &LogIndex| entries.contains_key(&index.previous()) && entries.contains_key(&index.next());
        let edges = entries.keys().copied().filter(|index| *index <= kept_through && !is_inner(index));
        let edges: Vec<LogIndex> = edges.chain(removed_from).collect();
        let base = self.base().index;
        for edge in edges {
            let stored = self.reader().run_at(edge)?.into_iter().flat_map(Record::into_entries);
            for entry in stored.filter(|entry| base < entry.index && entry.index <= kept_through) {
                entries.entry(entry.index).or_insert(entry);
            }
        }
        delete_keys(batch, kept_through.next(), self.highest());
        let entries: Vec<SharedEntry> = entries.into_values().collect();
        for record in records(&entries) {
            delete_keys(batch, record.first().index, record.last_index().previous().min(kept_through));
            batch.put_record(self.store, &record)?;
        }
        Ok(entries.last().map_or(kept_through, |last| last.index.max(kept_through)))
    }
}

/// Returns the entries of these writes that no later write replaces or removes.
fn remaining_entries(writes: &[Write]) -> BTreeMap<LogIndex, SharedEntry> {
    let mut entries = BTreeMap::new();
    for write in writes {
        if let Some(from) = write.remove_from {
            entries.split_off(&from);
        }
        entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
    }
    entries
}

/// Deletes the records that end in `first..=last`, which may be empty.
fn delete_keys(batch: &mut Batch<'_>, first: LogIndex, last: LogIndex) {
    if last.0.saturating_sub(first.0) < SINGLE_DELETES_MAX {
        (first.0..=last.0).for_each(|index| batch.delete_entry(LogIndex(index)));
    } else {
        batch.delete_entries(first, last);
    }
}

/// Every error is [fatal](StoreError::is_fatal), because it stops the replica.
impl LogStore for RocksLog {
    fn is_synced(&self) -> bool {
        self.database.is_synced()
    }

    fn base(&self) -> LogId {
        *self.base.lock()
    }

    fn recover(&self, tail_bytes_max: usize) -> Result<RecoveredLog, StoreError> {
        let recovery = self.database.archive.retry_after_removal(|| {
            let mut recovery = Recovery { tail_bytes_max, ..Recovery::default() };
            self.reader().scan(self.base().index.next()..=LogIndex(u64::MAX), |entry| {
                recovery.add(entry?);
                Ok(ControlFlow::Continue(()))
            })?;
            Ok::<_, StorageError>(recovery)
        });
        let mut recovered = recovery.map_err(StoreError::fatal)?.finish();
        self.database.counter.opened_with(&recovered.ballots);
        recovered.commit = self.database.commit_index();
        recovered.hard_state = self.reader().hard_state().map_err(StoreError::fatal)?;
        let above = recovered.commit.max(self.base().index);
        recovered.slot_states = slot_states::read(&self.database.db, self.store, above).map_err(StoreError::fatal)?;
        Ok(recovered)
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        if writes.is_empty() {
            return Ok(());
        }
        self.write_batch(writes, None)
    }

    fn history(&self) -> Result<Option<StoredHistory>, StoreError> {
        let read = |key| {
            let decode = |bytes: &[u8]| decode_value::<Data>(self.store, "the history of the stores", bytes);
            preflight::get(&self.database.db, key, decode).map(|found| found.map(|data| data.0))
        };
        let stamps = [read(STAMP_KEY)].into_iter().chain(last_seen::read(self.database.db.path()));
        let stamps = stamps.filter_map(Result::transpose).collect::<Result<_, _>>();
        let (runs, stamps) = (read(RUNS_KEY).map_err(StoreError::fatal)?, stamps.map_err(StoreError::fatal)?);
        Ok(Some(StoredHistory { runs, stamps }))
    }

    fn write_with_history(&self, writes: &[Write], history: &HistoryUpdate) -> Result<(), StoreError> {
        if writes.is_empty() && history.runs.is_none() {
            last_seen::write(self.database.db.path(), &history.stamp);
            return Ok(());
        }
        self.write_batch(writes, Some(history))
    }

    fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Result<Vec<SharedEntry>, StoreError> {
        let entries = self.database.archive.retry_after_removal(|| {
            let first = self.base().index.next().max(*range.start());
            let mut entries: Vec<SharedEntry> = Vec::new();
            let mut bytes = 0;
            self.reader().scan(first..=*range.end(), |entry| {
                let entry = entry?;
                bytes += entry.size_bytes();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(ControlFlow::Break(()));
                }
                entries.push(entry);
                Ok(ControlFlow::Continue(()))
            })?;
            Ok::<_, StorageError>(entries)
        });
        entries.map_err(StoreError::fatal)
    }

    fn trim(&self, base: LogId) -> Result<(), StoreError> {
        let old = self.base();
        if base.index <= old.index {
            return Ok(());
        }
        // Always sync: the files are deleted next, and a crash must not restore the old base without them.
        let mut number = 0;
        let written = self.database.commit(0, None, Durability::Synced, |batch| {
            self.slot_states.trim(batch, base.index);
            number = batch.number;
            batch.delete_entries(old.index.next(), base.index);
            self.highest.fetch_max(base.index.0, Ordering::AcqRel);
            batch.put(BASE_KEY, &(self.store, base))
        });
        written.map_err(StoreError::fatal)?;
        self.set_base(base);
        self.database.counter.trim(base.index);
        self.database.archive.remove_trimmed(number, base.index);
        let (from, to) = (entry_key(LogIndex::ZERO), entry_key(base.index));
        if let Err(error) = self.database.db.delete_file_in_range_cf(self.database.entries(), from, to) {
            // This only costs disk space, until the next compaction.
            tracing::warn!(%error, "cannot delete the files of trimmed entries");
        }
        Ok(())
    }

    fn reset_to(&self, base: LogId) -> Result<(), StoreError> {
        let mut number = 0;
        let written = self.database.commit(0, None, Durability::Synced, |batch| {
            self.slot_states.clear(batch);
            number = batch.number;
            batch.delete_entries(LogIndex::ZERO, self.highest());
            self.highest.store(base.index.0, Ordering::Release);
            batch.put(BASE_KEY, &(self.store, base))
        });
        written.map_err(StoreError::fatal)?;
        self.set_base(base);
        self.database.counter.opened_with(&Default::default());
        self.database.archive.remove_trimmed(number, LogIndex(u64::MAX));
        self.database.archive.wait_for_removals();
        Ok(())
    }
}

/// Builds a [`RecoveredLog`] while a whole log is read.
#[derive(Default)]
pub(crate) struct Recovery {
    log: RecoveredLog,
    tail: VecDeque<SharedEntry>,
    tail_bytes: usize,
    tail_bytes_max: usize,
}

impl Recovery {
    pub(crate) fn add(&mut self, entry: SharedEntry) {
        self.log.add(&entry);
        self.tail_bytes += entry.size_bytes();
        self.tail.push_back(entry);
        while self.tail_bytes > self.tail_bytes_max && self.tail.len() > 1 {
            self.tail_bytes -= self.tail.pop_front().map_or(0, |oldest| oldest.size_bytes());
        }
    }

    pub(crate) fn finish(self) -> RecoveredLog {
        RecoveredLog { tail: self.tail.into(), ..self.log }
    }
}

pub(crate) struct LogReader<'a> {
    pub(crate) db: &'a DB,
    pub(crate) entries: &'a ColumnFamily,
    pub(crate) archive: &'a Archive,
    pub(crate) store: StoreId,
}

impl LogReader<'_> {
    pub(crate) fn base(&self) -> Result<LogId, StorageError> {
        let read = |bytes: &[u8]| decode_value(self.store, "the log's base", bytes);
        Ok(preflight::get(self.db, BASE_KEY, read)?.unwrap_or_default())
    }

    pub(crate) fn hard_state(&self) -> Result<Option<Bytes>, StorageError> {
        let read = |bytes: &[u8]| decode_value::<Data>(self.store, "the hard state", bytes);
        Ok(preflight::get(self.db, HARD_STATE_KEY, read)?.map(|hard_state| hard_state.0))
    }

    fn last_index(&self) -> Result<Option<LogIndex>, StorageError> {
        let mut iterator = self.db.raw_iterator_cf(self.entries);
        iterator.seek_to_last();
        let index = iterator.key().map(key_index);
        iterator.status().map_err(StorageError::rocks("read the log"))?;
        Ok(index)
    }

    /// Tells the archive which of its files are in use, and deletes the other files.
    fn remove_unused_files(&self, base: LogIndex) -> Result<(), StorageError> {
        if self.archive.is_empty() {
            return Ok(());
        }
        let scanned = self.scan_locators(base.next()..=LogIndex(u64::MAX), |locator| {
            self.archive.note_use(&locator);
            Ok(ControlFlow::Continue(()))
        });
        match scanned {
            Ok(()) => self.archive.remove_unused(),
            // Keep all files. Recovery reads the same records, and reports the damage.
            Err(error) if error.damage().is_some() || matches!(error, StorageError::MisplacedRecord { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the run of no-ops that contains this index.
    fn run_at(&self, index: LogIndex) -> Result<Option<Record>, StorageError> {
        let mut found = None;
        self.scan_stored(index..=index, |stored| {
            if let Stored::Record(record) = stored? {
                found = Some(record).filter(Record::is_run);
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Reads a record from the archive, and checks it like a record from the database.
    fn load(&self, locator: &Locator, open: &mut OpenFile) -> Result<Record, StorageError> {
        decode_record(self.store, &entry_key(locator.index), &self.archive.read(locator, open)?)
    }

    fn load_stored(&self, stored: Stored, open: &mut OpenFile) -> Result<Record, StorageError> {
        match stored {
            Stored::Record(record) => Ok(record),
            Stored::Locator(locator) => self.load(&locator, open),
        }
    }

    /// Visits the locators of `range` in order, until `visit` breaks.
    fn scan_locators(
        &self,
        range: RangeInclusive<LogIndex>,
        mut visit: impl FnMut(Locator) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        self.scan_stored(range, |stored| match stored? {
            Stored::Locator(locator) => visit(locator),
            Stored::Record(_) => Ok(ControlFlow::Continue(())),
        })
    }

    /// Visits the entries of `range` in order, or the error that prevents reading one, until `visit` breaks.
    pub(crate) fn scan(
        &self,
        range: RangeInclusive<LogIndex>,
        mut visit: impl FnMut(Result<SharedEntry, StorageError>) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        let mut open = OpenFile::default();
        self.scan_stored(range.clone(), |stored| {
            let entries = match stored.and_then(|stored| self.load_stored(stored, &mut open)) {
                Ok(record) => record.into_entries().take_while(|entry| entry.index <= *range.end()),
                Err(error) => return visit(Err(error)),
            };
            for entry in entries.filter(|entry| entry.index >= *range.start()) {
                if visit(Ok(entry))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Works like [`scan`](Self::scan), but visits the records and locators that contain an entry of `range`.
    fn scan_stored(
        &self,
        range: RangeInclusive<LogIndex>,
        mut visit: impl FnMut(Result<Stored, StorageError>) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        if range.is_empty() {
            return Ok(());
        }
        let (mut options, end) = (ReadOptions::default(), *range.end());
        // Entries are read in order and mostly once, and a cached block would hide damage from the scrub.
        options.fill_cache(false);
        // The key of the last record may lie beyond the range.
        options.set_iterate_upper_bound(key_after(LogIndex(end.0.saturating_add(RECORD_ENTRIES_MAX as u64))));
        let mut iterator = self.db.raw_iterator_cf_opt(self.entries, options);
        iterator.seek(entry_key(*range.start()));
        while let Some((key, value)) = iterator.item() {
            let stored = Stored::decode(self.store, key, value);
            let is_beyond = stored.as_ref().is_ok_and(|stored| stored.first_index() > end);
            if is_beyond || visit(stored)?.is_break() || key_index(key) >= end {
                break;
            }
            iterator.next();
        }
        iterator.status().map_err(StorageError::rocks("read the log"))
    }
}
