//! Compaction of the tables: garbage collection in the blob files, and compaction on a disk with little free space.
//!
//! A blob file is deleted when its last value is. Only if the deleted values exceed a budget are the oldest files
//! rewritten, which have had the most time to become empty.
//!
//! A compaction writes its output before it deletes its input, and a write to a full disk is fatal. So background
//! compaction stops while its output may not fit, and deleted data is removed in steps that do fit.

use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions};

use crate::database::check_background;
use crate::error::StorageError;
use crate::file_sizes::{Background, COMPACTION_BYTES_MAX, FileSizes};
use crate::generations::Generation;

/// To reclaim space, blob files are rewritten while more than one in this many bytes belongs to a deleted value.
const BYTES_PER_DELETED_BYTE: u64 = 16;
/// The budget for the deleted values in a table's blob files is half the size of the other values, plus this size.
const DELETED_BYTES_BASE: u64 = 64 << 20;
/// One step of the garbage collection rewrites one in this many blob files.
const FILES_PER_COLLECTED_FILE: u64 = 4;
/// The maximum number of blob files in one step. The table is not compacted otherwise meanwhile, and a shutdown waits.
const COLLECTED_FILES_MAX: u64 = 32;
/// Each flush adds a blob file, however small. Beyond this many files, plus one for each [`BYTES_PER_FILE_MIN`], all files
/// of a table are merged. So a merge writes at most that many bytes for each file that it removes.
const FILES_BASE: u64 = 16;
const BYTES_PER_FILE_MIN: u64 = 1 << 20;
const UNBOUNDED: Option<&[u8]> = None;

impl Generation {
    /// Sets whether the SST files are compacted automatically. Does nothing during a manual compaction.
    ///
    /// It also ends RocksDB's own garbage collection, which rewrites the oldest blob files whenever a compaction passes
    /// their keys, even if they contain nothing to drop. [`Generation::collect_garbage`] replaces it.
    pub(crate) fn set_background(&self, allowed: Background) -> Result<(), StorageError> {
        let Some(mut current) = self.background.try_lock() else { return Ok(()) };
        let wanted = if allowed == Background::AllFiles { Background::SortedFiles } else { allowed };
        if *current != wanted {
            self.families().into_iter().try_for_each(|family| self.configure(family, wanted, wanted.age_cutoff()))?;
            *current = wanted;
        }
        Ok(())
    }

    /// Returns the size of a table's blob files, and of the deleted values in them.
    fn value_bytes(&self, family: &ColumnFamily) -> Result<(u64, u64), StorageError> {
        let deleted_bytes = self.property(family, "rocksdb.live-blob-file-garbage-size")?;
        Ok((self.property(family, "rocksdb.live-blob-file-size")?, deleted_bytes))
    }

    /// Returns how many blob files of a table can be rewritten within `free_bytes`.
    fn fitting_files(&self, family: &ColumnFamily, free_bytes: u64) -> Result<u64, StorageError> {
        let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
        Ok(free_bytes.saturating_sub(sorted_bytes) / FileSizes::of(self.path()).largest_value_file_bytes.max(1))
    }

    /// Rewrites the oldest blob files of each table whose deleted values exceed their budget, as far as they fit into
    /// `free_bytes`. Returns whether it has rewritten any.
    pub(crate) fn collect_garbage(&self, free_bytes: u64) -> Result<bool, StorageError> {
        // On a small disk, the garbage alone must not use up the free space.
        let (base_bytes, mut has_rewritten) = (DELETED_BYTES_BASE.min(free_bytes / 4), false);
        for family in self.families() {
            let (bytes, deleted_bytes) = self.value_bytes(family)?;
            let files = self.property(family, "rocksdb.num-blob-files")?;
            let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
            if files > FILES_BASE + bytes / BYTES_PER_FILE_MIN && bytes + sorted_bytes <= free_bytes {
                self.rewrite_oldest_values(family, files)?;
                has_rewritten = true;
            } else if deleted_bytes > base_bytes + bytes.saturating_sub(deleted_bytes) / 2 {
                let wanted = files.div_ceil(FILES_PER_COLLECTED_FILE);
                let count = wanted.min(COLLECTED_FILES_MAX).min(self.fitting_files(family, free_bytes)?);
                if count > 0 {
                    self.rewrite_oldest_values(family, count)?;
                    has_rewritten = true;
                }
            }
        }
        Ok(has_rewritten)
    }

    /// Removes deleted records from each table whose compaction fits into `free_bytes`, along with the blob files that
    /// contain only deleted values. `live_bytes` is an upper bound on the live records of any table.
    pub(crate) fn compact(&self, free_bytes: u64, live_bytes: u64) -> Result<(), StorageError> {
        for family in self.families() {
            let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
            if sorted_bytes > 0 && sorted_bytes.min(live_bytes).min(COMPACTION_BYTES_MAX) <= free_bytes {
                self.compact_family(family, 0.0)?;
            }
        }
        Ok(())
    }

    /// Rewrites as many of the oldest blob files as fit into `free_bytes`, dropping their deleted values. Returns
    /// false if no file fits, or if too little is deleted.
    pub(crate) fn rewrite_values(&self, free_bytes: u64) -> Result<bool, StorageError> {
        for family in self.families() {
            let (fitting, (bytes, deleted_bytes)) =
                (self.fitting_files(family, free_bytes)?, self.value_bytes(family)?);
            if fitting > 0 && deleted_bytes > bytes / BYTES_PER_DELETED_BYTE {
                self.rewrite_oldest_values(family, fitting)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites every blob file of the tables that have deleted values once, in steps that fit into `free_bytes`.
    /// Returns false if no file fits.
    pub(crate) fn rewrite_all_values(&self, free_bytes: u64) -> Result<bool, StorageError> {
        for family in self.families() {
            // Files that are written meanwhile do not count, or this would never end under load.
            let mut files_left = self.property(family, "rocksdb.num-blob-files")?;
            while files_left > 0 && self.property(family, "rocksdb.live-blob-file-garbage-size")? > 0 {
                let fitting = self.fitting_files(family, free_bytes)?;
                if fitting == 0 {
                    return Ok(false);
                }
                self.rewrite_oldest_values(family, fitting)?;
                files_left = files_left.saturating_sub(fitting);
            }
        }
        Ok(true)
    }

    fn rewrite_oldest_values(&self, family: &ColumnFamily, count: u64) -> Result<(), StorageError> {
        let files = self.property(family, "rocksdb.num-blob-files")?;
        // RocksDB rounds the number of files down.
        self.compact_family(family, ((count as f64 + 0.5) / files as f64).min(1.0))
    }

    fn compact_family(&self, family: &ColumnFamily, age_cutoff: f64) -> Result<(), StorageError> {
        let background = self.background.lock();
        self.configure(family, Background::Nothing, age_cutoff)?;
        let mut options = CompactOptions::default();
        // Without this, RocksDB may only move the files to the last level. It does so even if one file ends with the
        // tombstone of the other file's first key, and the deleted value then stays.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(family, UNBOUNDED, UNBOUNDED, &options);
        self.configure(family, *background, background.age_cutoff())?;
        check_background(&self.db)
    }

    fn configure(&self, family: &ColumnFamily, background: Background, age_cutoff: f64) -> Result<(), StorageError> {
        let (is_disabled, age_cutoff) = ((background == Background::Nothing).to_string(), age_cutoff.to_string());
        let options =
            [("disable_auto_compactions", &*is_disabled), ("blob_garbage_collection_age_cutoff", &*age_cutoff)];
        self.db.set_options_cf(family, &options).map_err(StorageError::rocks("configure compaction"))
    }

    fn property(&self, family: &ColumnFamily, name: &str) -> Result<u64, StorageError> {
        let value = self.db.property_int_value_cf(family, name);
        Ok(value.map_err(StorageError::rocks("read the size of a table"))?.unwrap_or(0))
    }
}
