//! Compaction of the tables on a disk with little free space.
//!
//! A compaction writes its output before it deletes its input, and a write to a full disk is fatal. So background
//! compaction stops while its output may not fit, and deleted data is removed in steps that do fit.

use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions};

use crate::database::check_background;
use crate::error::StorageError;
use crate::file_sizes::{Background, COMPACTION_BYTES_MAX, FileSizes};
use crate::generations::Generation;

/// To reclaim space, value files are rewritten while more than one in this many bytes belongs to a deleted value.
const BYTES_PER_DELETED_BYTE: u64 = 16;
/// The same for the background compaction.
const BACKGROUND_BYTES_PER_DELETED_BYTE: u64 = 4;
const UNBOUNDED: Option<&[u8]> = None;

impl Generation {
    /// Sets which files are compacted automatically. Does nothing during a manual compaction.
    ///
    /// RocksDB rewrites the oldest value files whenever a compaction passes their keys, even if they contain nothing to
    /// drop. So a table gets [`Background::AllFiles`] only while its value files hold many deleted values.
    pub(crate) fn set_background(&self, allowed: Background) -> Result<(), StorageError> {
        let Some(mut current) = self.background.try_lock() else { return Ok(()) };
        for (family, current) in self.families().into_iter().zip(current.iter_mut()) {
            let is_dense = self.property(family, "rocksdb.num-blob-files")? > 0
                && !self.has_deleted_values(family, BACKGROUND_BYTES_PER_DELETED_BYTE)?;
            let wanted = if allowed == Background::AllFiles && is_dense { Background::SortedFiles } else { allowed };
            if std::mem::replace(current, wanted) != wanted {
                self.configure(family, wanted, wanted.age_cutoff())?;
            }
        }
        Ok(())
    }

    /// Returns whether more than one in `bytes_per_deleted_byte` bytes of the value files belongs to a deleted value.
    fn has_deleted_values(&self, family: &ColumnFamily, bytes_per_deleted_byte: u64) -> Result<bool, StorageError> {
        let deleted_bytes = self.property(family, "rocksdb.live-blob-file-garbage-size")?;
        Ok(deleted_bytes > self.property(family, "rocksdb.live-blob-file-size")? / bytes_per_deleted_byte)
    }

    /// Removes deleted records from each table whose compaction fits into `free_bytes`, along with the value files that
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

    /// Rewrites as many of the oldest value files as fit into `free_bytes`, dropping their deleted values. Returns
    /// false if no file fits, or if too little is deleted.
    pub(crate) fn rewrite_values(&self, free_bytes: u64) -> Result<bool, StorageError> {
        let file_bytes = FileSizes::of(self.path()).largest_value_file_bytes.max(1);
        for family in self.families() {
            let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
            let fitting = free_bytes.saturating_sub(sorted_bytes) / file_bytes;
            if fitting > 0 && self.has_deleted_values(family, BYTES_PER_DELETED_BYTE)? {
                self.rewrite_oldest_values(family, fitting)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites every value file of the tables that have deleted values once, in steps that fit into `free_bytes`.
    /// Returns false if no file fits.
    pub(crate) fn rewrite_all_values(&self, free_bytes: u64) -> Result<bool, StorageError> {
        let file_bytes = FileSizes::of(self.path()).largest_value_file_bytes.max(1);
        for family in self.families() {
            // Files that are written meanwhile do not count, or this would never end under load.
            let mut files_left = self.property(family, "rocksdb.num-blob-files")?;
            while files_left > 0 && self.property(family, "rocksdb.live-blob-file-garbage-size")? > 0 {
                let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
                let fitting = free_bytes.saturating_sub(sorted_bytes) / file_bytes;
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
        let backgrounds = self.background.lock();
        let at = self.families().into_iter().position(|other| std::ptr::eq(other, family));
        let background = at.map_or(Background::Nothing, |at| backgrounds[at]);
        self.configure(family, Background::Nothing, age_cutoff)?;
        let mut options = CompactOptions::default();
        // Without this, RocksDB may only move the files to the last level. It does so even if one file ends with the
        // tombstone of the other file's first key, and the deleted value then stays.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(family, UNBOUNDED, UNBOUNDED, &options);
        self.configure(family, background, background.age_cutoff())?;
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
