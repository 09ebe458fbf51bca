//! What the service needs from a store's disk.

use crate::error::BoxError;

/// A measurement of a store's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The used plus the available space of the disk, in bytes.
    pub size_bytes: u64,
    /// The free space that the node can use, in bytes.
    pub available_bytes: u64,
    /// The space reserved for deletions and for flushes of the write buffers, in bytes.
    pub margin_bytes: u64,
    /// The space that must stay available, in bytes. It includes the margin, and does not depend on the disk's size.
    pub required_bytes: u64,
    /// The size of the files of the tables, including deleted data, in bytes.
    pub tables_bytes: u64,
}

/// Manages the disk space of a store.
///
/// # Errors
/// Each method that returns a `Result` blocks on the disk, and fails with the store's I/O error.
pub trait Disk: Send + Sync {
    /// Returns the approximate number of bytes written to the log since the start.
    fn logged_bytes(&self) -> u64;

    /// Measures the disk, and limits the store's background work to the available space.
    fn check_space(&self) -> Result<DiskSpace, BoxError>;

    /// Sets space aside so that the node can restart on a full disk. Does nothing if too little space is free.
    fn allocate_reserve(&self) -> Result<(), BoxError>;

    /// Frees the reserved space.
    fn release_reserve(&self) -> Result<(), BoxError>;

    /// Performs one step of freeing the space of deleted values if they exceed the store's budget, and writes at most
    /// `free_bytes`. Returns whether another call may free more.
    fn collect_garbage(&self, free_bytes: u64) -> Result<bool, BoxError>;

    /// Frees the space of trimmed entries.
    fn compact_log(&self) -> Result<(), BoxError>;

    /// Frees the space of deleted records, and deletes the snapshots. `live_bytes` is the approximate size of the
    /// remaining records.
    fn compact_tables(&self, live_bytes: u64) -> Result<(), BoxError>;

    /// Performs one step of freeing the space of deleted values. Returns whether another call may free more.
    fn rewrite_values(&self) -> Result<bool, BoxError>;

    /// Removes all deleted values from the files, however little space that frees. Returns false if the disk has too
    /// little free space for that.
    fn rewrite_all_values(&self) -> Result<bool, BoxError>;
}
