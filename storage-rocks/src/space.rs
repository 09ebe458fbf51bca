//! Measures and reclaims a store's disk space. All of these calls block on disk I/O.

use consensus_api::Store;

use crate::directory;
use crate::error::StorageError;
use crate::file_sizes::FileSizes;
use crate::files;
use crate::store::RocksStore;

/// The disk space of a store, as [`RocksStore::check_space`] measures it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The sum of used and available bytes, without the blocks that only root may use.
    pub size_bytes: u64,
    /// The free bytes that an unprivileged process may use.
    pub available_bytes: u64,
    /// The free space needed for deletions and for flushes of the write buffers. The reserve has the same size.
    pub margin_bytes: u64,
    /// The space that must stay available: the margin, one compaction of each database, and the unallocated part of the
    /// reserve.
    pub required_bytes: u64,
    /// The size of the files of the tables, including deleted data.
    pub tables_bytes: u64,
}

impl RocksStore {
    /// Measures the disk, and limits background compaction to what fits. Call it about once per second.
    ///
    /// The first call ends RocksDB's own garbage collection in the blob files. So a caller must also call
    /// [`RocksStore::collect_garbage`].
    ///
    /// # Errors
    /// Fails if the file system cannot be measured.
    pub fn check_space(&self) -> Result<DiskSpace, StorageError> {
        let reserve = self.reserve.lock();
        let disk = files::file_system(&self.path)?;
        let (margin_bytes, missing_bytes) = (reserve.target_bytes(disk), reserve.missing_bytes(disk));
        drop(reserve);
        let live = self.tables().live();
        let (tables, log) = (FileSizes::of(live.path()), FileSizes::of(&self.path.join(directory::LOG)));
        let free_bytes = disk.available_bytes.saturating_sub(margin_bytes / 2);
        if let Err(error) = self.maintained(live.set_background(tables.background_within(free_bytes))) {
            tracing::warn!(%error, "cannot adapt compaction to the free disk space");
        }
        Ok(DiskSpace {
            size_bytes: disk.size_bytes,
            available_bytes: disk.available_bytes,
            margin_bytes,
            required_bytes: margin_bytes + missing_bytes + tables.compaction_bytes() + log.compaction_bytes(),
            tables_bytes: tables.bytes(),
        })
    }

    /// Allocates the reserve, if it is not allocated yet and there is enough free space. [`RocksStore::open`] releases
    /// the reserve on a full disk.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file system cannot allocate blocks without writing them.
    pub fn allocate_reserve(&self) -> Result<(), StorageError> {
        self.maintained(self.reserve.lock().allocate(files::file_system(&self.path)?))
    }

    /// Returns the reserve's disk space to the file system. Does nothing if no reserve is allocated.
    ///
    /// # Errors
    /// Fails if the reserve file cannot be truncated and synced.
    pub fn release_reserve(&self) -> Result<(), StorageError> {
        self.maintained(self.reserve.lock().release())
    }

    /// Rewrites the oldest quarter of a table's blob files if its deleted values exceed their budget: half the size of
    /// its other values, plus 64 MiB or a quarter of `free_bytes` if that is less. Rewrites at most 32 files, and only as
    /// many as fit into `free_bytes`. Also merges a table's blob files if they are many and small. Returns
    /// whether it has rewritten any file, in which case another call may free more.
    ///
    /// # Errors
    /// Fails if RocksDB reports an error.
    pub fn collect_garbage(&self, free_bytes: u64) -> Result<bool, StorageError> {
        self.maintained(self.tables().live().collect_garbage(free_bytes))
    }

    /// Frees the space of all trimmed entries. A trim alone deletes only some of their files. A file of the archive
    /// stays if the disk has too little free space to write its remaining entries again.
    ///
    /// # Errors
    /// Fails if RocksDB reports an error, or if a remaining entry cannot be read or written again.
    pub fn compact_log(&self) -> Result<(), StorageError> {
        self.maintained(self.log().compact())
    }

    /// Frees the space of deleted records, except for large values in files that also contain live values. `live_bytes`
    /// is the approximate size of all live records. Deletes the snapshots, which share the old files; take a new
    /// snapshot afterwards.
    ///
    /// # Errors
    /// Fails if the disk cannot be measured or RocksDB reports an error.
    pub fn compact_tables(&self, live_bytes: u64) -> Result<(), StorageError> {
        self.snapshots().discard_unpinned();
        self.maintained(self.tables().live().compact(self.compaction_space_bytes()?, live_bytes))
    }

    /// Frees the space of some deleted large values that [`RocksStore::compact_tables`] left behind. Returns whether
    /// another call may free more.
    ///
    /// # Errors
    /// Fails if the disk cannot be measured or RocksDB reports an error.
    pub fn rewrite_values(&self) -> Result<bool, StorageError> {
        self.maintained(self.tables().live().rewrite_values(self.compaction_space_bytes()?))
    }

    /// Removes all deleted large values that [`RocksStore::compact_tables`] left behind, however few they are. Returns
    /// false if the disk has too little free space for that.
    ///
    /// # Errors
    /// Fails if the disk cannot be measured or RocksDB reports an error.
    pub fn rewrite_all_values(&self) -> Result<bool, StorageError> {
        self.maintained(self.tables().live().rewrite_all_values(self.compaction_space_bytes()?))
    }

    /// Returns the outcome of a maintenance task. After an I/O error of the disk, the log accepts no further write.
    fn maintained<T>(&self, outcome: Result<T, StorageError>) -> Result<T, StorageError> {
        self.log().disk_failure.record(outcome)
    }

    /// Returns the space that a manual compaction may use. A quarter of the free space is left for writes to the log.
    fn compaction_space_bytes(&self) -> Result<u64, StorageError> {
        Ok(files::file_system(&self.path)?.available_bytes / 4 * 3)
    }
}
