//! Adapts the default of `--snapshot-bytes` to the size of the disk, or to `--memory-mb` if the store is in memory.
//!
//! The log holds the entries of up to two intervals between snapshots, its compaction needs as much free space again,
//! and the two snapshots keep the values that these entries have replaced. With a fixed interval, these copies fill a
//! small disk long before the keys do.

use std::path::Path;

use crate::config::NodeConfig;

/// The interval is at most the size of the disk, or of the memory, divided by this number.
const INTERVALS_PER_DISK: u64 = 32;
/// With a shorter interval, a follower that lags briefly would need a snapshot, for which a small disk has no space.
const BYTES_MIN: u64 = 32 << 20;

/// Shortens the default interval if the disk is small. Keeps an interval that the operator has set.
pub(crate) fn adapt(config: &mut NodeConfig) {
    if config.has_snapshot_bytes {
        return;
    }
    if config.store.is_volatile() {
        config.snapshots.bytes = config.snapshots.bytes.min(config.memory.total_bytes() / INTERVALS_PER_DISK);
        return;
    }
    let Some(disk_bytes) = disk_bytes(&config.data_dir) else { return };
    let snapshot_bytes = interval_bytes(config.snapshots.bytes, disk_bytes);
    if snapshot_bytes < config.snapshots.bytes {
        tracing::info!(snapshot_bytes, disk_bytes, "the disk is small, so snapshots are taken more often");
        config.snapshots.bytes = snapshot_bytes;
    }
}

fn interval_bytes(default_bytes: u64, disk_bytes: u64) -> u64 {
    (disk_bytes / INTERVALS_PER_DISK).max(BYTES_MIN).min(default_bytes)
}

/// Returns the size of the file system that contains `directory`, which need not exist yet. Returns `None` if the file
/// system reports no size.
pub(crate) fn disk_bytes(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let disk = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_interval_follows_the_size_of_the_disk_between_its_bounds() {
        let interval_mb = |disk_mb: u64| interval_bytes(256 << 20, disk_mb << 20) >> 20;
        assert_eq!([256, 1024, 2048, 8192, 1 << 20].map(interval_mb), [32, 32, 64, 256, 256]);
    }

    #[test]
    fn a_directory_that_does_not_exist_yet_is_on_the_disk_of_its_parent() {
        let parent = tempfile::TempDir::new().unwrap();
        assert!(disk_bytes(&parent.path().join("not/yet")).is_some());
    }
}
