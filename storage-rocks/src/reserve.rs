//! The reserve: disk space that a store sets aside, so that it can start and delete data on a full disk. CockroachDB
//! calls it ballast.
//!
//! The file has length zero, and its blocks lie beyond its end. So nothing is written to allocate them, and a copy of
//! the directory does not contain them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::directory;
use crate::error::StorageError;
use crate::files::{self, FileSystem};

/// The size of the reserve beyond the store's memory. It covers the files that RocksDB preallocates, and the spare
/// space that a snapshot requires.
const FLAT_BYTES: u64 = 64 << 20;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

pub(crate) struct Reserve {
    path: PathBuf,
    memory_bytes: u64,
}

impl Reserve {
    /// Releases the reserve of a locked data directory if the start may need it.
    pub(crate) fn open(root: &Path, memory_bytes: usize) -> Result<Reserve, StorageError> {
        let reserve = Reserve { path: root.join(directory::RESERVE), memory_bytes: memory_bytes as u64 };
        let disk = files::file_system(root)?;
        if disk.available_bytes < reserve.target_bytes(disk) && reserve.allocated_bytes() > 0 {
            tracing::warn!(available_bytes = disk.available_bytes, "the disk is full; starting with the reserve");
            reserve.release()?;
        }
        Ok(reserve)
    }

    /// Returns the intended size of the reserve, which is at most a quarter of the disk.
    pub(crate) fn target_bytes(&self, disk: FileSystem) -> u64 {
        (FLAT_BYTES + self.memory_bytes).min(disk.size_bytes / 4)
    }

    pub(crate) fn missing_bytes(&self, disk: FileSystem) -> u64 {
        self.target_bytes(disk).saturating_sub(self.allocated_bytes())
    }

    fn allocated_bytes(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.blocks() * BLOCK_BYTES)
    }

    /// Allocates the missing part of the reserve, unless that would leave the running store too little free space.
    pub(crate) fn allocate(&self, disk: FileSystem) -> Result<(), StorageError> {
        let (target, missing) = (self.target_bytes(disk), self.missing_bytes(disk));
        if missing == 0 || disk.available_bytes < missing + target / 2 {
            return Ok(());
        }
        let file = File::options().create(true).append(true).open(&self.path);
        file.and_then(|file| allocate_beyond_end(&file, target)).map_err(StorageError::io("allocate", &self.path))
    }

    pub(crate) fn release(&self) -> Result<(), StorageError> {
        if self.allocated_bytes() == 0 {
            return Ok(());
        }
        // Sync, because a journaling file system reuses the blocks only after its next commit.
        files::write_synced(&self.path, &[])
    }
}

#[cfg(target_os = "linux")]
fn allocate_beyond_end(file: &File, bytes: u64) -> io::Result<()> {
    use nix::fcntl::{FallocateFlags, fallocate};
    Ok(fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, bytes.try_into().map_err(io::Error::other)?)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate_beyond_end(_: &File, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_reserve_takes_blocks_without_content_if_there_is_space_and_returns_them() {
        let directory = tempfile::TempDir::new().unwrap();
        let reserve = Reserve::open(directory.path(), 0).unwrap();
        let disk = FileSystem { size_bytes: 4 << 20, available_bytes: 4 << 20 };
        reserve.allocate(FileSystem { available_bytes: 1 << 20, ..disk }).unwrap();
        assert_eq!(reserve.missing_bytes(disk), 1 << 20);
        reserve.allocate(disk).unwrap();
        assert_eq!((reserve.missing_bytes(disk), fs::metadata(&reserve.path).unwrap().len()), (0, 0));
        reserve.release().unwrap();
        assert_eq!(reserve.missing_bytes(disk), 1 << 20);
    }
}
