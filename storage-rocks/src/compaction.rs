//! Compaction of the tables on a disk with little free space.
//!
//! A compaction writes its output before it deletes its input, and a write to a full disk is fatal. So background
//! compaction stops while its output may not fit, and deleted data is removed in steps that do fit.

use std::fs;
use std::path::Path;
use std::sync::PoisonError;

use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions};

use crate::database::check_background;
use crate::error::StorageError;
use crate::generations::Generation;

/// RocksDB limits the input of one compaction to about 25 files, which have 64 MiB here.
const COMPACTION_BYTES_MAX: u64 = 2 << 30;
/// The share of the oldest value files that a background compaction rewrites: RocksDB's default.
const AGE_CUTOFF: f64 = 0.25;
/// Value files are rewritten while more than one in this many bytes belongs to a deleted value.
const BYTES_PER_DELETED_BYTE: u64 = 16;
const UNBOUNDED: Option<&[u8]> = None;

/// The sizes of one database's data files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSizes {
    sorted_bytes: u64,
    value_bytes: u64,
    largest_value_file_bytes: u64,
}

impl FileSizes {
    /// Measures the files in `directory`. Files that cannot be read count as deleted.
    pub(crate) fn of(directory: &Path) -> FileSizes {
        let mut sizes = FileSizes::default();
        for file in fs::read_dir(directory).into_iter().flatten().flatten() {
            let bytes = file.metadata().map_or(0, |file| file.len());
            match file.path().extension().and_then(|extension| extension.to_str()) {
                Some("sst") => sizes.sorted_bytes += bytes,
                Some("blob") => {
                    sizes.value_bytes += bytes;
                    sizes.largest_value_file_bytes = sizes.largest_value_file_bytes.max(bytes);
                }
                _ => {}
            }
        }
        sizes
    }

    /// Returns the maximum number of bytes that one compaction writes if it does not rewrite value files.
    pub(crate) fn compaction_bytes(self) -> u64 {
        self.sorted_bytes.min(COMPACTION_BYTES_MAX)
    }

    /// Returns the background compaction that fits into `room_bytes` of free space.
    pub(crate) fn background_within(self, room_bytes: u64) -> Background {
        match room_bytes.checked_sub(self.compaction_bytes()) {
            None => Background::Nothing,
            Some(left) if left < self.value_bytes => Background::SortedFiles,
            Some(_) => Background::AllFiles,
        }
    }
}

/// The files that RocksDB compacts automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Background {
    Nothing,
    SortedFiles,
    AllFiles,
}

impl Background {
    pub(crate) fn age_cutoff(self) -> f64 {
        if self == Background::AllFiles { AGE_CUTOFF } else { 0.0 }
    }
}

impl Generation {
    /// Sets which files are compacted automatically. Does nothing during a manual compaction.
    pub(crate) fn set_background(&self, wanted: Background) -> Result<(), StorageError> {
        let Ok(mut background) = self.background.try_lock() else { return Ok(()) };
        if *background != wanted {
            *background = wanted;
            for family in self.families() {
                self.configure(family, wanted, wanted.age_cutoff())?;
            }
        }
        Ok(())
    }

    /// Removes deleted records from each table whose compaction fits into `room_bytes`, along with the value files that
    /// contain only deleted values. `live_bytes` is an upper bound on the live records of any table.
    pub(crate) fn compact(&self, room_bytes: u64, live_bytes: u64) -> Result<(), StorageError> {
        for family in self.families() {
            let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
            if sorted_bytes > 0 && sorted_bytes.min(live_bytes).min(COMPACTION_BYTES_MAX) <= room_bytes {
                self.compact_family(family, 0.0)?;
            }
        }
        Ok(())
    }

    /// Rewrites as many of the oldest value files as fit into `room_bytes`, dropping their deleted values. Returns
    /// false if no file fits, or if too little is deleted.
    pub(crate) fn rewrite_values(&self, room_bytes: u64) -> Result<bool, StorageError> {
        let file_bytes = FileSizes::of(self.path()).largest_value_file_bytes.max(1);
        for family in self.families() {
            let deleted_bytes = self.property(family, "rocksdb.live-blob-file-garbage-size")?;
            let all_bytes = self.property(family, "rocksdb.live-blob-file-size")?;
            let sorted_bytes = self.property(family, "rocksdb.live-sst-files-size")?;
            let fitting = room_bytes.saturating_sub(sorted_bytes) / file_bytes;
            if fitting > 0 && deleted_bytes > all_bytes / BYTES_PER_DELETED_BYTE {
                let files = self.property(family, "rocksdb.num-blob-files")?;
                // RocksDB rounds the number of files down.
                self.compact_family(family, ((fitting as f64 + 0.5) / files as f64).min(1.0))?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn compact_family(&self, family: &ColumnFamily, age_cutoff: f64) -> Result<(), StorageError> {
        let background = self.background.lock().unwrap_or_else(PoisonError::into_inner);
        self.configure(family, Background::Nothing, age_cutoff)?;
        let mut options = CompactOptions::default();
        if age_cutoff > 0.0 {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_stops_before_it_could_fill_the_disk() {
        let sizes = FileSizes { sorted_bytes: 10, value_bytes: 100, largest_value_file_bytes: 1 };
        let allowed = [9, 109, 110].map(|room_bytes| sizes.background_within(room_bytes));
        assert_eq!(allowed, [Background::Nothing, Background::SortedFiles, Background::AllFiles]);
    }
}
