//! Creates, checks and locks a data directory.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use crate::error::StorageError;
use crate::files;

pub(crate) const LOG: &str = "log";
pub(crate) const TABLES: &str = "tables";
/// The note that records how much of the log database's manifest is synced.
pub(crate) const LOG_MANIFEST_LENGTH: &str = "log.manifest";
/// The note that records whether the store was closed; see [`last_run`](crate::last_run).
pub(crate) const LAST_RUN: &str = "last-run";
/// The note in which format 18 has recorded the starts of the peers' stores. It is only read.
pub(crate) const PEER_STARTS: &str = "peer-starts";
/// The text file that says why the data differs from that of other nodes. While it exists, the store does not open.
pub(crate) const DIVERGED: &str = "diverged";
/// The file that holds the [`reserve`](crate::reserve).
pub(crate) const RESERVE: &str = "reserve";
const LOCK: &str = "lock";
/// The root of a new ext4 file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";

/// Checks that `path` is a data directory or may become one, creates it if necessary, restricts access to its owner,
/// and locks it. The lock lasts until the returned file is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, StorageError> {
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => return Err(StorageError::NotADirectory { path: path.to_owned() }),
        Ok(found) => {
            check_contents(path)?;
            restrict_access(path, found.permissions().mode());
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => files::create_directories(path)?,
        // A parent of `path` is a file.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(StorageError::NotADirectory { path: path.to_owned() });
        }
        Err(error) => return Err(StorageError::io("access", path)(error)),
    }
    lock_file(&path.join(LOCK), path)
}

/// Removes other users' access, which a copied directory may allow. A warning alone would leave all values readable.
fn restrict_access(path: &Path, mode: u32) {
    if mode & 0o077 == 0 {
        return;
    }
    match fs::set_permissions(path, Permissions::from_mode(mode & 0o7700)) {
        Ok(()) => tracing::warn!(path = %path.display(), "removed other users' access to the data directory"),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "other users can read the data directory; restrict its access");
        }
    }
}

/// Makes the directory's name and the names inside it durable. RocksDB syncs the names of its files, but not the names
/// of the directories that it creates, so a power failure could remove a whole synced log.
pub(crate) fn sync_names(path: &Path) -> Result<(), StorageError> {
    let absolute = path.canonicalize().map_err(StorageError::io("access", path))?;
    absolute.ancestors().take(2).try_for_each(files::sync_directory)
}

/// Locks a data directory for reading, so that no node can run on it in the meantime.
pub(crate) fn lock_shared(path: &Path) -> Result<File, StorageError> {
    let found = fs::metadata(path).map_err(StorageError::io("access", path))?;
    if !found.is_dir() {
        return Err(StorageError::NotADirectory { path: path.to_owned() });
    }
    match File::open(path.join(LOCK)) {
        Ok(lock) if matches!(check_contents(path), Ok(()) | Err(StorageError::MissingCurrentFile { .. })) => {
            check_locked(path, lock.try_lock_shared())?;
            Ok(lock)
        }
        Ok(_) => Err(StorageError::NoData { path: path.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(StorageError::NoData { path: path.to_owned() }),
        Err(error) => Err(StorageError::io("open the lock file in", path)(error)),
    }
}

/// Fails if a process has the directory open.
pub(crate) fn check_not_running(path: &Path) -> Result<(), StorageError> {
    File::open(path.join(LOCK)).map_or(Ok(()), |lock| check_locked(path, lock.try_lock()))
}

/// Creates and locks the file `lock` on behalf of the directory `path`, until the returned file is dropped. The caller
/// removes the file when it is done.
pub(crate) fn lock_file(lock: &Path, path: &Path) -> Result<File, StorageError> {
    let opened = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(lock);
    let file = opened.map_err(StorageError::io("create the lock file", lock))?;
    check_locked(path, file.try_lock())?;
    // The previous holder may have removed the file between `open` and `try_lock`. Then another process could create
    // and lock a new one.
    let inode = |found: io::Result<fs::Metadata>| found.map(|found| (found.dev(), found.ino())).ok();
    if inode(file.metadata()) != inode(fs::metadata(lock)) {
        return Err(StorageError::InUse { path: path.to_owned() });
    }
    Ok(file)
}

fn check_locked(path: &Path, outcome: Result<(), TryLockError>) -> Result<(), StorageError> {
    match outcome {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(StorageError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(StorageError::io("lock", path)(error)),
    }
}

/// Rejects a directory that has no log and contains files that do not belong to a store, and a store that has
/// lost its log.
pub(crate) fn check_contents(path: &Path) -> Result<(), StorageError> {
    if has_log(path)? {
        return Ok(());
    }
    if path.join(LOCK).exists() && path.join(crate::snapshots::SNAPSHOTS).is_dir() {
        return Err(StorageError::MissingCurrentFile { path: path.join(LOG) });
    }
    for item in fs::read_dir(path).map_err(StorageError::io("list", path))? {
        let name = item.map_err(StorageError::io("list", path))?.file_name();
        let expected = [LOG, LOG_MANIFEST_LENGTH, LAST_RUN, PEER_STARTS, RESERVE, TABLES, LOCK, LOST_AND_FOUND];
        if !expected.iter().any(|expected| name == *expected) {
            let found = format!("'{}'", name.to_string_lossy());
            return Err(StorageError::NotADataDirectory { path: path.to_owned(), found });
        }
    }
    Ok(())
}

/// Returns whether the log has its file `CURRENT`, or that file can be rebuilt.
pub(crate) fn has_log(root: &Path) -> Result<bool, StorageError> {
    let (log, record) = (root.join(LOG), root.join(LOG_MANIFEST_LENGTH));
    Ok(log.join("CURRENT").exists() || crate::manifest_repair::name_for_lost_current(&log, Some(&record))?.is_some())
}

/// Fails if the lock file of an open store was removed. After a crash, the directory would look like a copy.
pub(crate) fn check_lock_file(root: &Path) -> Result<(), StorageError> {
    let path = root.join(LOCK);
    match path.try_exists().map_err(StorageError::io("access", &path))? {
        true => Ok(()),
        false => Err(StorageError::MissingLockFile { path }),
    }
}
