//! The log's RocksDB, which writes numbered batches one at a time. After a batch fails, no further batch is written.

use std::fs::File;
use std::path::{Path, PathBuf};

use consensus_api::{LogCounter, LogIndex, Record, StoreId, codec};
use parking_lot::{Mutex, MutexGuard};
use rocksdb::{ColumnFamily, DB, WriteBatch, WriteOptions, properties};
use serde::Serialize;

use crate::archive::{Archive, Located};
use crate::error::StorageError;
use crate::last_run::LastRun;
use crate::last_synced::LastSynced;
use crate::preflight;
use crate::record::{BATCH_KEY, BatchMark, LOCATED_BYTES_MIN, LOCATOR_TAG, Locator, encode, entry_key, key_after};
use crate::settings::{self, ENTRIES};
use crate::wal;
use crate::wal_sync::WalSync;

/// The size of a batch without its entries.
const BATCH_FLAT_BYTES: usize = 256;

/// Whether `commit` returns only after a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Syncs only if the [`sync`](crate::StoreOptions::sync) option is set.
    AsOpened,
    Synced,
}

pub(crate) struct Database {
    pub(crate) db: DB,
    pub(crate) archive: Archive,
    pub(crate) counter: LogCounter,
    /// The record of this run, which is closed together with the database. It is `None` until the store is open.
    pub(crate) last_run: Option<LastRun>,
    last_synced: LastSynced,
    sync: bool,
    // A panic during a batch leaves `failed` set.
    writer: Mutex<Writer>,
    /// A manual flush holds this lock, and so does each batch that may add records to the archive or syncs its file itself.
    manual_flush: Mutex<WalSync>,
    /// The latest [`WalSync::end`], for the scrub. If the scrub locked `manual_flush`, a batch would take it for a flush.
    wal_end: Mutex<Option<(u64, usize)>>,
}

struct Writer {
    last: BatchMark,
    /// The last batch that is known to be synced.
    synced: u64,
    /// Whether the last batch has content and no later batch records that it was synced.
    unsealed: bool,
    /// Whether a batch has failed or is in progress. No other batch may be written then.
    failed: bool,
    buffer: Vec<u8>,
}

pub(crate) struct Batch<'a> {
    batch: WriteBatch,
    entries: &'a ColumnFamily,
    buffer: &'a mut Vec<u8>,
    pub(crate) number: u64,
    /// Whether large records go to the archive.
    may_locate: bool,
    located: Option<Located>,
}

impl Database {
    /// Opens or creates the database. `expected` is the last batch that the [read-only
    /// check](crate::preflight::ReadOnlyLog) found, and recovery must end at the same batch. Afterwards, all recovered
    /// batches are synced.
    pub(crate) fn open(
        path: &Path,
        (sync, memory_bytes): (bool, usize),
        expected: u64,
    ) -> Result<Database, StorageError> {
        crate::full_sync::warn_unless_durable();
        let archive = Archive::open(path)?;
        let db = DB::open_cf_descriptors(&settings::log_open(), path, settings::log_families(memory_bytes))
            .map_err(|source| open_error(path, "open the log", source))?;
        let last = preflight::last_mark(&db)?;
        if last.number != expected {
            return Err(StorageError::LostBatches { path: path.to_owned(), first: last.number + 1, through: expected });
        }
        let writer =
            Writer { synced: last.number, last, unsealed: false, failed: false, buffer: Vec::with_capacity(4096) };
        let (last_synced, writer) = (LastSynced::create(path), Mutex::new(writer));
        let (counter, manual_flush) = (LogCounter::default(), Mutex::new(WalSync::new(path)));
        Ok(Database {
            db,
            archive,
            sync,
            counter,
            last_run: None,
            last_synced,
            writer,
            manual_flush,
            wal_end: Mutex::default(),
        })
    }

    /// Enables compactions in the background. Call it once the manifest's length is
    /// [recorded](crate::manifest_repair::record_length).
    pub(crate) fn enable_compactions(&self) -> Result<(), StorageError> {
        let options = [("disable_auto_compactions", "false")];
        let enabled = self.db.set_options(&options).and_then(|()| self.db.set_options_cf(self.entries(), &options));
        enabled.map_err(StorageError::rocks("configure the compaction of the log"))
    }

    /// Allows manual flushes and compactions until the guard is dropped. They could delete a file of the write-ahead
    /// log before the archive has linked it, so meanwhile all records are stored in the database.
    pub(crate) fn allow_flushes(&self) -> MutexGuard<'_, WalSync> {
        let mut wal = self.manual_flush.lock();
        wal.close();
        wal
    }

    /// Checks that the write-ahead log in `path` has not been removed or emptied.
    pub(crate) fn check_wal(&self, path: &Path) -> Result<(), StorageError> {
        let writer = self.writer.lock();
        if writer.failed || wal::has_record(path).map_err(StorageError::io("read the files in", path))? {
            return Ok(());
        }
        // A compaction of the log flushes the write buffers, and then only an empty file is left. It does not take the
        // lock, so the buffers are checked last: RocksDB deletes a file only after it has flushed the file's batches.
        let unflushed = self.db.property_int_value(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
        match unflushed.map_err(StorageError::rocks("read the size of the log's write buffer"))? {
            None | Some(0) => Ok(()),
            Some(_) => Err(wal::lost(path)),
        }
    }

    /// Reads the write-ahead log in `path`. If it is damaged, flushes the write buffers, which have the same batches, so
    /// that the next start does not need it.
    pub(crate) fn replace_damaged_wal(&self, path: &Path) -> Result<(), StorageError> {
        let is_intact = || self.is_wal_intact(path).map_err(StorageError::io("read the write-ahead log in", path));
        // A batch that is being written looks like damage, so a failure is confirmed between two batches.
        let confirm = || {
            let _between_batches = self.writer.lock();
            is_intact()
        };
        if is_intact()? || confirm()? {
            return Ok(());
        }
        tracing::warn!("the write-ahead log is damaged, and is replaced from memory; check the disk");
        let _flushing = self.allow_flushes();
        let families = Vec::from_iter(self.db.cf_handle(settings::DEFAULT).into_iter().chain([self.entries()]));
        self.db.flush_cfs_opt(&families, &Default::default()).map_err(StorageError::rocks("flush the log"))
    }

    /// Returns whether the files of the write-ahead log have only intact records and padding, and no padding in place of
    /// the last batches.
    fn is_wal_intact(&self, path: &Path) -> std::io::Result<bool> {
        let end = *self.wal_end.lock();
        for (number, path) in wal::numbered_files(path)? {
            // A flush may have deleted the file since it was listed.
            let Ok(file) = File::open(path) else { continue };
            let written = end.filter(|(current, _)| *current == number).map_or(0, |(_, end)| end);
            if crate::manifest_repair::intact_length(file)?.is_none_or(|length| length < written) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.sync
    }

    pub(crate) fn entries(&self) -> &ColumnFamily {
        let Some(entries) = self.db.cf_handle(ENTRIES) else { unreachable!("the database was opened with it") };
        entries
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        self.writer.lock().last.commit
    }

    /// Writes the batch that `fill` builds, of about `bytes` bytes, together with the commit index. After a failure
    /// every later batch fails too: the state after a failed fsync is unknown.
    pub(crate) fn commit(
        &self,
        bytes: usize,
        commit: Option<LogIndex>,
        durability: Durability,
        fill: impl FnOnce(&mut Batch<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        if writer.failed {
            return Err(StorageError::EarlierWriteFailed);
        }
        writer.failed = true;
        self.write_batch(&mut writer, bytes, commit, durability, fill)?;
        writer.failed = false;
        writer.unsealed = true;
        self.last_synced.record(writer.synced);
        Ok(())
    }

    fn write_batch(
        &self,
        writer: &mut Writer,
        bytes: usize,
        commit: Option<LogIndex>,
        durability: Durability,
        fill: impl FnOnce(&mut Batch<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mark = BatchMark {
            number: writer.last.number + 1,
            synced: writer.synced,
            commit: commit.unwrap_or(writer.last.commit),
        };
        let batch = WriteBatch::with_capacity_bytes(BATCH_FLAT_BYTES + bytes);
        let mut no_flush = self.manual_flush.try_lock();
        let (number, may_locate) = (mark.number, no_flush.is_some() && self.archive.can_link());
        let buffer = &mut writer.buffer;
        let mut batch = Batch { batch, entries: self.entries(), buffer, number, may_locate, located: None };
        // The mark comes first, because `wal` looks for it there.
        batch.put(BATCH_KEY, &mark)?;
        fill(&mut batch)?;
        let sync = self.sync || durability == Durability::Synced;
        let has_located = batch.located.is_some();
        let written = self.write(batch, sync, no_flush.as_deref_mut());
        if written.is_err() && has_located {
            self.keep_files();
        }
        written?;
        drop(no_flush);
        check_background(&self.db)?;
        writer.last = mark;
        self.counter.add_batch(sync);
        if sync {
            writer.synced = mark.number;
        }
        Ok(())
    }

    /// Writes a batch, and syncs it if `sync` is set. `wal` is `None` during a manual flush.
    fn write(&self, batch: Batch<'_>, sync: bool, wal: Option<&mut WalSync>) -> Result<(), StorageError> {
        let (number, bytes, mut options) = (batch.number, batch.batch.size_in_bytes(), WriteOptions::default());
        // Without the option, earlier files may be unsynced, which only RocksDB knows.
        let syncs_itself = self.sync && wal.is_some();
        options.set_sync(sync && !syncs_itself);
        let write = || self.db.write_opt(batch.batch, &options).map_err(StorageError::rocks("write to the log"));
        let Some(wal) = wal else { return write() };
        let write = || write().and_then(|()| wal.follow(number, bytes));
        let linked_in = match batch.located {
            Some(located) => self.archive.retain(located, write)?,
            None => write().map(|_| None)?,
        };
        *self.wal_end.lock() = wal.end();
        match syncs_itself {
            true => wal.sync(linked_in.as_deref()),
            false => linked_in.as_deref().map_or(Ok(()), crate::files::sync_directory),
        }
    }

    /// Stops RocksDB from deleting files. If the link has failed, the database has locators whose only file a flush
    /// would delete. The next start archives that file.
    fn keep_files(&self) {
        if let Err(error) = self.db.disable_file_deletions() {
            tracing::warn!(%error, "cannot keep the write-ahead log after a failed write");
        }
    }

    /// Writes an empty last batch, which records that all earlier batches are synced. Damage to any of them can then be
    /// distinguished from a torn tail.
    fn seal(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        if !writer.unsealed || writer.failed {
            return Ok(());
        }
        if writer.synced < writer.last.number {
            self.db.flush_wal(true).map_err(StorageError::rocks("sync the log"))?;
            self.counter.add_sync();
            writer.synced = writer.last.number;
        }
        // This batch is not recorded in `last_synced`, because its loss does no harm.
        self.write_batch(&mut writer, 0, None, Durability::Synced, |_| Ok(()))
    }

    fn close(&self) -> Result<(), StorageError> {
        // The batch that seals the log is empty, so it may be lost.
        let last_batch = self.writer.lock().last.number;
        self.seal()?;
        let has_failed = self.writer.lock().failed;
        match &self.last_run {
            Some(run) if !has_failed => run.close(last_batch),
            _ => Ok(()),
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "cannot close the log; the next start recovers it as after a crash");
        }
    }
}

impl Batch<'_> {
    /// Puts a record into the default column family.
    pub(crate) fn put(&mut self, key: &[u8], value: &impl Serialize) -> Result<(), StorageError> {
        encode(|| format!("the log's '{}'", key.escape_ascii()), value, self.buffer)?;
        self.batch.put(key, &self.buffer);
        Ok(())
    }

    /// Deletes a record of the default column family.
    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.batch.delete(key);
    }

    pub(crate) fn put_record(&mut self, store: StoreId, record: &Record) -> Result<(), StorageError> {
        encode(|| format!("entry {}", record.last_index()), &(store, record), self.buffer)?;
        if self.may_locate && self.buffer.len() >= LOCATED_BYTES_MIN {
            self.locate(store, record.last_index())?;
        }
        self.batch.put_cf(self.entries, entry_key(record.last_index()), &self.buffer);
        Ok(())
    }

    /// Adds the record in the buffer to the write-ahead log only, and replaces it in the buffer by its locator.
    fn locate(&mut self, store: StoreId, index: LogIndex) -> Result<(), StorageError> {
        self.batch.put_log_data(self.buffer.as_slice());
        let bytes = self.buffer.len();
        let header = std::array::from_fn(|at| self.buffer[at]);
        let locator = Locator { index, batch: self.number, offset: self.batch.size_in_bytes() - bytes, bytes, header };
        Located::of(&locator).add_to(&mut self.located);
        self.buffer.clear();
        self.buffer.push(LOCATOR_TAG);
        codec::encode_into(&(store, locator), self.buffer)
            .map_err(|source| StorageError::NotEncodable { what: format!("entry {index}"), source })
    }

    pub(crate) fn delete_entry(&mut self, index: LogIndex) {
        self.batch.delete_cf(self.entries, entry_key(index));
    }

    /// Deletes the entries from `first` to `last`, both included.
    pub(crate) fn delete_entries(&mut self, first: LogIndex, last: LogIndex) {
        self.batch.delete_range_cf(self.entries, entry_key(first).to_vec(), key_after(last));
    }
}

/// Fails if a flush or a compaction has failed. RocksDB does not report that; it has to be polled.
pub(crate) fn check_background(db: &DB) -> Result<(), StorageError> {
    let errors = db.property_int_value(properties::BACKGROUND_ERRORS);
    match errors.map_err(StorageError::rocks("read RocksDB's error count"))? {
        None | Some(0) => Ok(()),
        Some(errors) => Err(StorageError::BackgroundErrors { errors }),
    }
}

/// Returns the memory used by the write buffers of these column families and by their shared block cache. A value that
/// RocksDB does not report counts as zero, because nothing depends on the result.
pub(crate) fn memory_bytes(db: &DB, families: &[impl AsRef<str>]) -> u64 {
    let read = |name: &str, property| {
        let value = db.cf_handle(name).and_then(|family| db.property_int_value_cf(family, property).ok());
        value.flatten().unwrap_or(0)
    };
    let buffers: u64 = families.iter().map(|name| read(name.as_ref(), properties::SIZE_ALL_MEM_TABLES)).sum();
    buffers + families.first().map_or(0, |name| read(name.as_ref(), properties::BLOCK_CACHE_USAGE))
}

/// Converts the error of a failed open. A lock held by another process becomes [`StorageError::InUse`].
pub(crate) fn open_error(path: &Path, doing: &'static str, source: rocksdb::Error) -> StorageError {
    let text = source.as_ref();
    if text.contains("lock file") || text.contains("lock hold by current process") {
        return StorageError::InUse { path: PathBuf::from(path) };
    }
    StorageError::Rocks { doing, source }
}
