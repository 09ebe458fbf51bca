//! What the service needs from a store's disk.

use crate::error::BoxError;

/// A measurement of a store's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub size_bytes: u64,
    pub available_bytes: u64,
    /// The space reserved for deletions and for flushes of the write buffers.
    pub margin_bytes: u64,
    /// The space that must stay available, including the margin. It does not grow with the disk.
    pub required_bytes: u64,
}

/// Manages the disk space of a store. The fallible calls block on the disk.
pub trait Disk: Send + Sync {
    /// Returns the approximate number of bytes written to the log since the start.
    fn logged_bytes(&self) -> u64;

    /// Measures the disk, and limits the store's background work to what fits.
    fn check_space(&self) -> Result<DiskSpace, BoxError>;

    /// Reserves space for a start on a full disk, if enough is free.
    fn allocate_reserve(&self) -> Result<(), BoxError>;

    /// Frees the reserved space.
    fn release_reserve(&self) -> Result<(), BoxError>;

    /// Frees the space of trimmed entries.
    fn compact_log(&self) -> Result<(), BoxError>;

    /// Frees the space of deleted records, and deletes the snapshots. The other records have about `live_bytes`.
    fn compact_tables(&self, live_bytes: u64) -> Result<(), BoxError>;

    /// Frees the space of some more deleted values. Returns whether another call may free more.
    fn rewrite_values(&self) -> Result<bool, BoxError>;
}
