//! Checks the log's database before it is opened for writing.
//!
//! A normal open replays the write-ahead log into files and deletes it. That would destroy the evidence that synced
//! batches are missing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::DB;

use crate::archive::Archive;
use crate::directory;
use crate::error::StorageError;
use crate::manifest_repair::{RepairedFiles, link_files, view_repaired};
use crate::record::{BATCH_KEY, BatchMark, decode};
use crate::recovery_check::BatchSequence;
use crate::settings;
use crate::temporary::PrivateDirectory;
use crate::wal;

/// The log's database, opened read-only, with the write-ahead log replayed in memory.
pub(crate) struct ReadOnlyLog {
    pub(crate) db: DB,
    pub(crate) archive: Archive,
    // Dropped after the database.
    files: RepairedFiles,
    path: PathBuf,
}

impl ReadOnlyLog {
    /// Opens the log of the data directory `root`, ignoring a torn last record of its manifest. Returns `None` if the
    /// log does not exist.
    pub(crate) fn open(root: &Path) -> Result<Option<ReadOnlyLog>, StorageError> {
        ReadOnlyLog::open_with(root, settings::log_read_only())
    }

    /// Opens the log for a salvage, with the intact batches that follow damage in its write-ahead log.
    pub(crate) fn open_past_damage(root: &Path) -> Result<Option<ReadOnlyLog>, StorageError> {
        let mut options = settings::log_read_only();
        options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::SkipAnyCorruptedRecord);
        ReadOnlyLog::open_with(root, options)
    }

    fn open_with(root: &Path, mut options: rocksdb::Options) -> Result<Option<ReadOnlyLog>, StorageError> {
        let path = root.join(directory::LOG);
        if !directory::has_log(root)? && !exists(&path)? {
            return Ok(None);
        }
        let files = view_repaired(&path, Some(&root.join(directory::LOG_MANIFEST_LENGTH)))?;
        let families = DB::list_cf(&options, &files.path).map_err(StorageError::rocks("read the log"))?;
        options.set_max_open_files(64);
        let db = DB::open_cf_for_read_only(&options, &files.path, &families, false)
            .map_err(StorageError::rocks("read the log"))?;
        Ok(Some(ReadOnlyLog { db, archive: Archive::open_to_read(&path)?, files, path }))
    }

    /// Opens a log whose manifest is lost, for a salvage. RocksDB builds a new manifest in a temporary directory.
    pub(crate) fn open_without_manifest(root: &Path) -> Result<ReadOnlyLog, StorageError> {
        let path = root.join(directory::LOG);
        let has_data = |name: &Path| name.extension().is_some_and(|extension| extension == "sst" || extension == "log");
        let (files, options) = (link_files(&path, has_data)?, rocksdb::Options::default());
        DB::repair(&options, &files.path).map_err(StorageError::rocks("rebuild the log's manifest"))?;
        let db = DB::open_cf_for_read_only(&options, &files.path, [settings::DEFAULT, settings::ENTRIES], false);
        let db = db.map_err(StorageError::rocks("read the log"))?;
        Ok(ReadOnlyLog { db, archive: Archive::open_to_read(&path)?, files, path })
    }

    /// Checks that no synced batch is missing. Returns how many torn batches would be discarded.
    pub(crate) fn check(&self) -> Result<u64, StorageError> {
        let recovered = last_mark(&self.db)?.number;
        let sequence = BatchSequence {
            flushed: self.flushed()?,
            recovered,
            wal: wal::scan(&self.files.path, recovered)
                .map_err(StorageError::io("read the write-ahead log in", &self.path))?,
        };
        let lost = |first: u64, through: u64| StorageError::LostBatches { path: self.path.clone(), first, through };
        let torn = sequence.check().map_err(|missing| lost(missing.first, missing.through))?;
        let closed = crate::last_run::closed_batch(self.path.parent().unwrap_or(&self.path))?;
        let synced = closed.max(crate::last_synced::read(&self.path)?);
        if recovered < synced {
            return Err(lost(recovered + 1, synced));
        }
        // This needs no note: RocksDB deletes a file only after the name of the next file is durable.
        if recovered > 0 && wal::files(&self.path).map_err(StorageError::io("list", &self.path))?.is_empty() {
            return Err(wal::lost(&self.path));
        }
        Ok(torn)
    }

    /// Returns the last batch that is in table files. To see only those files, it opens the database with a write-ahead
    /// log directory that contains no log.
    fn flushed(&self) -> Result<u64, StorageError> {
        let path = &self.files.path;
        self.last_batch_with(path.parent().unwrap_or(path)).or_else(|_| {
            // RocksDB may require some of the write-ahead log's files. Any other error will recur.
            let blank = blank_wal(path).map_err(StorageError::io("create files in", std::env::temp_dir()))?;
            self.last_batch_with(blank.path())
        })
    }

    fn last_batch_with(&self, wal_directory: &Path) -> Result<u64, StorageError> {
        let mut options = settings::log_read_only();
        options.set_wal_dir(wal_directory);
        let db = DB::open_cf_for_read_only(&options, &self.files.path, [settings::DEFAULT], false)
            .map_err(StorageError::rocks("read the log's files"))?;
        Ok(last_mark(&db)?.number)
    }
}

/// Opens the SST files of a running log as a start would. The running database has read their indexes only once.
pub(crate) fn check_sorted_files(root: &Path) -> Result<(), StorageError> {
    let mut options = settings::log_read_only();
    options.set_max_open_files(-1);
    options.set_wal_dir(root);
    let opened =
        DB::open_cf_for_read_only(&options, root.join(directory::LOG), [settings::DEFAULT, settings::ENTRIES], false);
    // The open also fails for lack of a write-ahead log, or if a compaction deletes a file meanwhile.
    let is_damage = |error: &rocksdb::Error| {
        error.as_ref().contains("checksum mismatch") && error.as_ref().contains(".sst")
            || error.as_ref().contains("magic number")
    };
    opened.err().filter(is_damage).map_or(Ok(()), |error| Err(StorageError::rocks("read the log")(error)))
}

/// Creates sparse files with the names and lengths of a database's write-ahead log. RocksDB skips their zeros.
fn blank_wal(database: &Path) -> io::Result<PrivateDirectory> {
    let blank = PrivateDirectory::new()?;
    for file in wal::files(database)? {
        File::create(blank.path().join(file.file_name().unwrap_or_default()))?.set_len(file.metadata()?.len())?;
    }
    Ok(blank)
}

/// Returns the mark of the database's last batch, which has number zero if there is no batch.
pub(crate) fn last_mark(db: &DB) -> Result<BatchMark, StorageError> {
    Ok(get(db, BATCH_KEY, |bytes| decode("the mark of the last batch", bytes))?.unwrap_or_default())
}

/// Reads `key` in the default column family, and decodes it with `read`.
pub(crate) fn get<T>(
    db: &DB,
    key: &[u8],
    read: impl FnOnce(&[u8]) -> Result<T, StorageError>,
) -> Result<Option<T>, StorageError> {
    let value = db.get_pinned(key).map_err(StorageError::rocks("read the log"))?;
    value.map(|bytes| read(&bytes)).transpose()
}

/// Returns whether a database exists at `path`. Data files without the file `CURRENT` are an error, because a new
/// database must not replace them.
pub(crate) fn exists(path: &Path) -> Result<bool, StorageError> {
    if path.join("CURRENT").exists() {
        return Ok(true);
    }
    if !path.exists() {
        return Ok(false);
    }
    for item in fs::read_dir(path).map_err(StorageError::io("list", path))? {
        let file = item.map_err(StorageError::io("list", path))?;
        let data = file
            .path()
            .extension()
            .is_some_and(|extension| ["sst", "blob", "log"].iter().any(|data| extension == *data));
        if data && file.metadata().map_err(StorageError::io("list", path))?.len() > 0 {
            return Err(StorageError::MissingCurrentFile { path: path.to_owned() });
        }
    }
    Ok(false)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::database::{Database, Durability};

    #[test]
    fn a_blank_write_ahead_log_has_the_same_files_and_no_batches() {
        let root = TempDir::new().unwrap();
        let path = root.path().join(directory::LOG);
        let database = Database::open(&path, (true, settings::MEMORY_BYTES_DEFAULT), 0).unwrap();
        let commit = || database.commit(0, None, Durability::Synced, |_| Ok(())).unwrap();
        commit();
        database.db.flush().unwrap();
        commit();
        drop(database);
        let (log, blank) = (ReadOnlyLog::open(root.path()).unwrap().unwrap(), blank_wal(&path).unwrap());
        let list = |directory: &Path| -> Vec<_> {
            let files = wal::files(directory).unwrap().into_iter();
            files.map(|file| (file.file_name().unwrap().to_owned(), file.metadata().unwrap().len())).collect()
        };
        assert_eq!(list(blank.path()), list(&path));
        assert!(log.last_batch_with(&path).unwrap() > 1);
        assert_eq!((log.last_batch_with(blank.path()).unwrap(), log.flushed().unwrap()), (1, 1));
    }
}
