//! File operations that are durable when they return.
//!
//! A **note** is a small file that the store can start without. A damaged note counts as missing, and never prevents a
//! start.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use consensus_api::codec;
use nix::errno::Errno;
use nix::sys::statvfs::fstatvfs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::StorageError;

/// The free space that must remain for concurrent writes to the log. A full disk stops the node.
const SPARE_BYTES: u64 = 32 << 20;

pub(crate) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(StorageError::io("sync the directory", path))
}

pub(crate) fn sync_file(path: &Path) -> Result<(), StorageError> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(StorageError::io("sync", path))
}

/// Writes and syncs a file, but not its name: the caller renames it.
pub(crate) fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let written = File::create(path).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.map_err(StorageError::io("write", path))
}

/// Replaces a file durably and atomically: after a crash, it has either the old or the new content.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let temporary = PathBuf::from([path.as_os_str(), ".new".as_ref()].into_iter().collect::<OsString>());
    if temporary.exists() {
        // A crash left this file behind.
        discard(&temporary);
    }
    write_synced(&temporary, bytes).inspect_err(|_| discard(&temporary))?;
    fs::rename(&temporary, path).map_err(StorageError::io("rename", &temporary))?;
    sync_directory(path.parent().unwrap_or(path))
}

/// Reads a file, or returns `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("read", path)(error)),
    }
}

/// Reads a note, or returns `None` if it is missing or damaged.
pub(crate) fn read_note<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, StorageError> {
    let Some(bytes) = read_if_exists(path)? else { return Ok(None) };
    let note = codec::decode(&bytes).inspect_err(|error| {
        tracing::warn!(path = %path.display(), %error, "ignored a damaged note, which is not needed to start");
    });
    Ok(note.ok())
}

/// Writes or replaces a note durably.
pub(crate) fn write_note(path: &Path, note: &impl Serialize) -> Result<(), StorageError> {
    let bytes = codec::encode(note)
        .map_err(|source| StorageError::NotEncodable { what: path.display().to_string(), source })?;
    replace(path, &bytes)
}

/// Creates a directory that only its owner can access, if it does not exist, and makes its name durable.
pub(crate) fn create_directory(path: &Path) -> Result<(), StorageError> {
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_directory(path.parent().unwrap_or(path)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(StorageError::io("create the directory", path)(error)),
    }
}

/// Creates a directory like [`create_directory`], along with all missing parents.
pub(crate) fn create_directories(path: &Path) -> Result<(), StorageError> {
    let path = std::path::absolute(path).map_err(StorageError::io("access", path))?;
    let missing: Vec<&Path> = path.ancestors().take_while(|directory| !directory.exists()).collect();
    missing.into_iter().rev().try_for_each(create_directory)
}

/// Removes a file or a directory tree durably, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), StorageError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(StorageError::io("remove", path))?;
    sync_directory(path.parent().unwrap_or(path))
}

/// Removes an unneeded file or directory. A failure costs only disk space, and the next start tries again.
pub(crate) fn discard(path: &Path) {
    if let Err(error) = remove(path) {
        tracing::warn!(%error, path = %path.display(), "cannot remove a path; the next start tries again");
    }
}

/// Calls `free` for each file, and leaves the disk to others for four fifths of the time. The pauses take at most two
/// seconds in total. A file system that discards freed blocks delays every sync meanwhile: by 0.2 s for 256 MiB on ext4.
pub(crate) fn free_slowly<F>(files: Vec<F>, mut free: impl FnMut(F)) {
    let mut pauses_left = Duration::from_secs(2);
    let mut pause = Duration::ZERO;
    for file in files {
        std::thread::sleep(pause);
        let began = Instant::now();
        free(file);
        pause = pauses_left.min(4 * began.elapsed());
        pauses_left -= pause;
    }
}

/// Checks that `bytes` bytes fit on the disk, and that enough is left for the log. Writes nothing: a check that filled
/// the disk, even for a moment, would make the log's next write fail. User quotas are not considered.
pub(crate) fn check_free_space(directory: &Path, bytes: u64) -> Result<(), StorageError> {
    if file_system(directory)?.available_bytes < bytes.saturating_add(SPARE_BYTES) {
        return Err(StorageError::io("find enough free space in", directory)(Errno::ENOSPC.into()));
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSystem {
    /// The sum of used and available bytes, as in the percentage that `df` shows.
    pub(crate) size_bytes: u64,
    pub(crate) available_bytes: u64,
}

/// Measures the file system that contains a directory.
pub(crate) fn file_system(directory: &Path) -> Result<FileSystem, StorageError> {
    let disk = File::open(directory).and_then(|directory| Ok(fstatvfs(&directory)?));
    let disk = disk.map_err(StorageError::io("measure the free space in", directory))?;
    #[allow(clippy::useless_conversion, reason = "macOS counts blocks in 32 bits")]
    let bytes_of = |blocks| u64::from(blocks).saturating_mul(disk.fragment_size());
    let available_bytes = bytes_of(disk.blocks_available());
    let used_bytes = bytes_of(disk.blocks().saturating_sub(disk.blocks_free()));
    Ok(FileSystem { size_bytes: used_bytes.saturating_add(available_bytes), available_bytes })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_check_for_free_space_writes_nothing() {
        let directory = TempDir::new().unwrap();
        // Writing this much would fill any disk.
        let error = check_free_space(directory.path(), 1 << 60).unwrap_err();
        assert!(error.is_io_error() && error.to_string().contains("No space left"), "{error}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        check_free_space(directory.path(), 1).unwrap();
    }
}
