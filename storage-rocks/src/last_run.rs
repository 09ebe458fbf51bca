//! The note `last-run`, which detects unsafe copies. It records whether the store was closed, and which files it had.
//!
//! ```text
//!   start ──▶ running, inode 17 ──▶ stop ──▶ closed, inode 17       a copy of this lacks nothing
//!                   │ copied
//!                   ▼
//!             running, inode 17, but its file has inode 42          a copy of a running or crashed node: an error
//! ```
//!
//! After the copy was made, the original may have granted votes and acknowledged entries. A node that starts from the
//! copy would break these promises. The original itself may start after a crash.
//!
//! The files are recognised by the lock file, which is never replaced. The device number is left out, because it may
//! change with a restart. A snapshot of the whole file system keeps the inodes. Only the peers can recognise such a
//! copy, by its [history](consensus_api::LogStore::history).
//!
//! A clean stop also records the log's last batch. Without it, a write-ahead log that was cut short later would look
//! like the torn tail that a crash leaves.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::error::StorageError;
use crate::files;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    Running,
    Closed,
    /// A peer has seen a later state of this store.
    Outdated,
}

/// The state, the lock file, and the last batch with content if the state is `Closed`, or else zero.
type Note = (State, FileId, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileId {
    inode: u64,
    /// The creation time in nanoseconds since 1970, or `None` if the file system does not report it.
    created_ns: Option<u128>,
}

impl FileId {
    fn of(file: &File) -> io::Result<FileId> {
        let found = file.metadata()?;
        let created = found.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
        Ok(FileId { inode: found.ino(), created_ns: created.map(|created| created.as_nanos()) })
    }

    fn is_same(&self, other: &FileId) -> bool {
        let created = self.created_ns.zip(other.created_ns);
        self.inode == other.inode && created.is_none_or(|(one, other)| one == other)
    }
}

/// Checks that the data directory `root` may be started. `lock` is its open lock file.
///
/// # Errors
/// Returns [`StorageError::DivergedStore`], [`StorageError::UnsafeCopy`] or [`StorageError::OutdatedStore`] if the
/// directory must not be started.
pub(crate) fn check(root: &Path, lock: &File) -> Result<(), StorageError> {
    // Unlike a note, this mark counts even if its content is damaged.
    if let Some(text) = files::read_if_exists(&root.join(directory::DIVERGED))? {
        let reason = String::from_utf8_lossy(&text).trim_end().to_owned();
        return Err(StorageError::DivergedStore { path: root.to_owned(), reason });
    }
    let last: Option<Note> = files::read_note(&root.join(directory::LAST_RUN))?;
    let path = root.to_owned();
    match last {
        Some((State::Outdated, _, _)) => Err(StorageError::OutdatedStore { path }),
        Some((State::Running, original, _)) if !original.is_same(&lock_file_id(root, lock)?) => {
            Err(StorageError::UnsafeCopy { path })
        }
        _ => Ok(()),
    }
}

/// Returns the last batch that the log of the data directory `root` had at its clean stop, or zero after a crash.
pub(crate) fn closed_batch(root: &Path) -> Result<u64, StorageError> {
    let last: Option<Note> = files::read_note(&root.join(directory::LAST_RUN))?;
    Ok(last.map_or(0, |(_, _, batch)| batch))
}

fn lock_file_id(root: &Path, lock: &File) -> Result<FileId, StorageError> {
    FileId::of(lock).map_err(StorageError::io("read the properties of the lock file in", root))
}

/// The record of the current run.
pub(crate) struct LastRun {
    path: PathBuf,
    lock_file: FileId,
    state: Mutex<State>,
}

impl LastRun {
    /// Records durably that the store is running.
    pub(crate) fn begin(root: &Path, lock: &File) -> Result<LastRun, StorageError> {
        let lock_file = lock_file_id(root, lock)?;
        let run = LastRun { path: root.join(directory::LAST_RUN), lock_file, state: Mutex::new(State::Closed) };
        run.change_to(State::Running, 0)?;
        Ok(run)
    }

    /// Records that every write is on the disk, up to the batch `last_batch`.
    pub(crate) fn close(&self, last_batch: u64) -> Result<(), StorageError> {
        self.change_to(State::Closed, last_batch)
    }

    /// Records durably that the store must never be opened again.
    pub(crate) fn mark_outdated(&self) -> Result<(), StorageError> {
        self.change_to(State::Outdated, 0)
    }

    fn change_to(&self, next: State, last_batch: u64) -> Result<(), StorageError> {
        let mut state = self.state.lock();
        if *state != State::Outdated {
            files::write_note(&self.path, &(next, self.lock_file, last_batch))?;
            *state = next;
        }
        Ok(())
    }
}
