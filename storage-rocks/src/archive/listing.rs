//! Lists the files of the archive, and adds files of the write-ahead log to it.

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{FileName, Located};
use crate::error::StorageError;
use crate::files;
use crate::wal;

pub(super) struct ArchivedFile {
    pub(super) name: FileName,
    pub(super) path: PathBuf,
    /// The bounds of the file's large records, or `None` if no record is known to be in use.
    pub(super) located: Option<Located>,
}

/// Returns the archive's directory for the database in `log`.
pub(super) fn directory(log: &Path) -> PathBuf {
    log.join("archive")
}

fn path_of(log: &Path, name: FileName) -> PathBuf {
    directory(log).join(format!("{}-{}.log", name.number, name.first_batch))
}

fn parse(path: PathBuf) -> Option<ArchivedFile> {
    let (number, first_batch) = path.file_name()?.to_str()?.strip_suffix(".log")?.split_once('-')?;
    let name = FileName { number: number.parse().ok()?, first_batch: first_batch.parse().ok()? };
    Some(ArchivedFile { name, path, located: None })
}

/// Lists the archived files, in no particular order.
pub(super) fn archived(log: &Path) -> Result<Vec<ArchivedFile>, StorageError> {
    let path = directory(log);
    let items = match fs::read_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        items => items.map_err(StorageError::io("list", &path))?,
    };
    let mut found = Vec::new();
    for item in items {
        found.extend(parse(item.map_err(StorageError::io("list", &path))?.path()));
    }
    Ok(found)
}

fn live(log: &Path) -> Result<Vec<(u64, PathBuf)>, StorageError> {
    wal::numbered_files(log).map_err(StorageError::io("list", log))
}

/// Lists the files of the write-ahead log that contain a batch and are not among `archived`.
pub(super) fn unarchived(log: &Path, archived: &[ArchivedFile]) -> Result<Vec<ArchivedFile>, StorageError> {
    let mut found = Vec::new();
    for (number, path) in live(log)? {
        if archived.iter().all(|file| file.name.number != number)
            && let Some(first_batch) = first_batch(&path).map_err(StorageError::io("read", &path))?
        {
            found.push(ArchivedFile { name: FileName { number, first_batch }, path, located: None });
        }
    }
    Ok(found)
}

fn first_batch(path: &Path) -> io::Result<Option<u64>> {
    let mut first = None;
    wal::follow(File::open(path)?, 0, |mark, _| {
        first = Some(mark.number);
        ControlFlow::Break(())
    })?;
    Ok(first)
}

/// Gives the archive a durable copy of each file of the write-ahead log.
///
/// A link and a sync would not suffice: after a failed sync, Linux returns bytes from its cache that it never writes.
/// For the same reason an earlier copy is kept, because a power failure may since have removed bytes from the original.
pub(super) fn copy_live_files(log: &Path) -> Result<(), StorageError> {
    let found = archived(log)?;
    for (number, original) in live(log)? {
        for file in found.iter().filter(|file| file.name.number == number) {
            if inode(&file.path)? == inode(&original)? {
                copy(&original, &file.path)?;
            } else {
                files::sync_file(&file.path)?;
                files::sync_directory(&directory(log))?;
            }
        }
    }
    unarchived(log, &found)?.iter().try_for_each(|file| copy(&file.path, &path_of(log, file.name)))
}

fn inode(path: &Path) -> Result<u64, StorageError> {
    fs::metadata(path).map(|file| file.ino()).map_err(StorageError::io("access", path))
}

fn copy(from: &Path, to: &Path) -> Result<(), StorageError> {
    files::replace(to, &fs::read(from).map_err(StorageError::io("read", from))?)
}

/// Links the file that has just received the batch `first_batch`.
pub(super) fn link_newest(log: &Path, first_batch: u64) -> Result<ArchivedFile, StorageError> {
    let (number, original) = wal::newest(log)?;
    let name = FileName { number, first_batch };
    let path = path_of(log, name);
    fs::hard_link(original, &path).map_err(StorageError::io("create the link", &path))?;
    Ok(ArchivedFile { name, path, located: None })
}

/// Returns whether a hard link to `file` can be created beside it.
///
/// # Errors
/// Returns [`StorageError::NoHardLinks`] if no snapshot could ever be taken. RocksDB copies the files of a checkpoint only
/// after the errors `EXDEV` and `EOPNOTSUPP`, but FAT, exFAT and many FUSE file systems return `EPERM` or `ENOSYS`.
pub(super) fn can_link(file: &Path) -> Result<bool, StorageError> {
    let link = file.with_extension("link");
    // A crash may have left the link behind.
    let _ = fs::remove_file(&link);
    let Err(source) = fs::hard_link(file, &link).and_then(|()| fs::remove_file(&link)) else { return Ok(true) };
    if matches!(rustix::io::Errno::from_io_error(&source), Some(rustix::io::Errno::PERM | rustix::io::Errno::NOSYS)) {
        return Err(StorageError::NoHardLinks { path: link, source });
    }
    tracing::warn!(error = %source, "cannot create hard links; entries are written twice");
    Ok(false)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_file_system_that_does_not_permit_hard_links_is_refused() {
        // A link to a directory fails with `EPERM`, as every link does on FAT.
        let root = tempfile::tempdir().unwrap();
        let (file, directory) = (root.path().join("file"), root.path().join("directory"));
        fs::write(&file, "").and_then(|()| fs::create_dir(&directory)).unwrap();
        assert!(can_link(&file).unwrap());
        assert!(matches!(can_link(&directory), Err(StorageError::NoHardLinks { .. })));
    }
}
