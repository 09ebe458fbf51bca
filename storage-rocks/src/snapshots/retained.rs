//! The stored snapshots, each in a directory named by its id. The newest two are kept; older snapshots are kept while
//! they are [pinned](RetainedSnapshots::pin) or [in transfer](RetainedSnapshots::set_in_transfer).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{SnapshotId, SnapshotManifest};
use parking_lot::Mutex;

use super::background_io::NextFileCheck;
use super::damaged::DAMAGED;
use super::incoming::{INCOMING, Incoming};
use super::manifest;
use crate::error::StorageError;
use crate::files;

pub(crate) const SNAPSHOTS: &str = "snapshots";
const KEPT_MAX: usize = 2;
/// The maximum number of files that [`RetainedSnapshots::open_next_evicted`] opens.
const EVICTED_FILES_MAX: usize = 32;

/// The stored snapshots, and the snapshot that is being received.
pub(crate) struct RetainedSnapshots {
    path: PathBuf,
    // Sorted newest first.
    kept: Mutex<Vec<Arc<SnapshotManifest>>>,
    // One id per pin. Lock order: `kept`, `in_transfer`, `pinned`.
    pinned: Mutex<Vec<SnapshotId>>,
    in_transfer: Mutex<Vec<SnapshotId>>,
    pub(crate) incoming: Mutex<Incoming>,
    next_check: NextFileCheck,
}

/// Keeps a snapshot from being deleted when newer snapshots are taken. A damaged snapshot is deleted anyway.
pub(crate) struct SnapshotPin<'a> {
    retained: &'a RetainedSnapshots,
    pub(crate) snapshot: Arc<SnapshotManifest>,
}

impl Drop for SnapshotPin<'_> {
    fn drop(&mut self) {
        let mut kept = self.retained.kept.lock();
        let mut pinned = self.retained.pinned.lock();
        if let Some(at) = pinned.iter().position(|id| *id == self.snapshot.id) {
            pinned.swap_remove(at);
        }
        drop(pinned);
        self.retained.prune(&mut kept);
    }
}

impl RetainedSnapshots {
    /// Loads the snapshots in the data directory `root`, and deletes incomplete snapshots. A snapshot that cannot be
    /// read because of an I/O error is left for the next start.
    pub(crate) fn open(root: &Path) -> Result<RetainedSnapshots, StorageError> {
        let path = root.join(SNAPSHOTS);
        let mut kept = Vec::new();
        for found in list(&path)? {
            match load(&found) {
                Ok(manifest) => kept.push(Arc::new(manifest)),
                Err(error) if has_snapshot_name(&found) && error.is_io_error() => {
                    tracing::warn!(%error, path = %found.display(), "cannot read a snapshot; the next start tries again");
                }
                Err(error) => {
                    tracing::warn!(%error, path = %found.display(), "removed an incomplete snapshot");
                    files::discard(&found);
                }
            }
        }
        kept.sort_by_key(|manifest| std::cmp::Reverse((manifest.position.index, manifest.id)));
        let incoming = Mutex::new(Incoming::open(path.join(INCOMING)));
        let retained = RetainedSnapshots {
            path,
            kept: Mutex::new(kept),
            pinned: Mutex::default(),
            in_transfer: Mutex::default(),
            incoming,
            next_check: NextFileCheck::default(),
        };
        retained.prune(&mut retained.kept.lock());
        Ok(retained)
    }

    /// Returns the snapshot directory, creating it if necessary.
    pub(crate) fn directory(&self) -> Result<&Path, StorageError> {
        files::create_directory(&self.path)?;
        Ok(&self.path)
    }

    pub(crate) fn path_of(&self, id: SnapshotId) -> PathBuf {
        self.path.join(id.to_string())
    }

    /// Returns all snapshots, newest first.
    pub(crate) fn list(&self) -> Vec<Arc<SnapshotManifest>> {
        self.kept.lock().clone()
    }

    pub(crate) fn find(&self, id: SnapshotId) -> Option<Arc<SnapshotManifest>> {
        self.kept.lock().iter().find(|manifest| manifest.id == id).cloned()
    }

    /// Pins a snapshot, if it exists, until the pin is dropped.
    pub(crate) fn pin(&self, id: SnapshotId) -> Option<SnapshotPin<'_>> {
        let kept = self.kept.lock();
        let snapshot = kept.iter().find(|manifest| manifest.id == id)?.clone();
        self.pinned.lock().push(id);
        Some(SnapshotPin { retained: self, snapshot })
    }

    /// Keeps these snapshots when newer snapshots are taken, until the next call.
    pub(crate) fn set_in_transfer(&self, ids: &[SnapshotId]) {
        let mut kept = self.kept.lock();
        *self.in_transfer.lock() = ids.to_vec();
        self.prune(&mut kept);
    }

    /// Adds a snapshot by renaming the directory `from`, which contains its synced files.
    pub(crate) fn keep(&self, from: &Path, snapshot: SnapshotManifest) -> Result<Arc<SnapshotManifest>, StorageError> {
        let mut kept = self.kept.lock();
        if let Some(current) = kept.iter().find(|current| current.id == snapshot.id) {
            files::discard(from);
            return Ok(current.clone());
        }
        manifest::save(from, &snapshot)?;
        let directory = self.path_of(snapshot.id);
        files::remove(&directory)?;
        fs::rename(from, &directory).map_err(StorageError::io("rename", from))?;
        files::sync_directory(&self.path).inspect_err(|_| files::discard(&directory))?;
        let snapshot = Arc::new(snapshot);
        let newer = kept.iter().take_while(|other| other.position.index > snapshot.position.index).count();
        kept.insert(newer, snapshot.clone());
        self.prune(&mut kept);
        Ok(snapshot)
    }

    /// Opens the largest files whose space the next snapshot would free: those that only the oldest snapshot has.
    pub(crate) fn open_next_evicted(&self) -> Vec<File> {
        let Some(oldest) = self.list().into_iter().nth(KEPT_MAX - 1) else { return Vec::new() };
        let mut files = Vec::from_iter(&oldest.files);
        files.sort_by_key(|file| std::cmp::Reverse(file.bytes));
        let paths = files.into_iter().map(|file| self.path_of(oldest.id).join(&file.name));
        let unshared = paths.filter(|path| fs::metadata(path).is_ok_and(|found| found.nlink() == 1));
        unshared.take(EVICTED_FILES_MAX).filter_map(|path| File::open(path).ok()).collect()
    }

    pub(crate) fn discard(&self, id: SnapshotId) {
        let mut kept = self.kept.lock();
        kept.retain(|manifest| manifest.id != id);
        files::discard(&self.path_of(id));
    }

    /// Reads at most `bytes_max` bytes of a snapshot, whose files form one stream. Returns `None` if the snapshot does
    /// not exist. Each file is checked before its first byte is returned.
    pub(crate) fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StorageError> {
        let Some(snapshot) = self.find(id) else { return Ok(None) };
        match read(&self.next_check, &self.path_of(id), &snapshot, offset, bytes_max) {
            // The snapshot was deleted during the read.
            Err(_) if self.find(id).is_none() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Frees disk space. Snapshots in transfer are deleted too, so that a slow peer cannot keep this node's disk full.
    pub(crate) fn discard_unpinned(&self) {
        self.keep_newest(&mut self.kept.lock(), 0, &[]);
    }

    fn prune(&self, kept: &mut Vec<Arc<SnapshotManifest>>) {
        self.keep_newest(kept, KEPT_MAX, &self.in_transfer.lock());
    }

    fn keep_newest(&self, kept: &mut Vec<Arc<SnapshotManifest>>, count: usize, in_transfer: &[SnapshotId]) {
        let pinned = self.pinned.lock();
        let mut newer = 0;
        kept.retain(|snapshot| {
            newer += 1;
            let stays = newer <= count || pinned.contains(&snapshot.id) || in_transfer.contains(&snapshot.id);
            if !stays {
                files::discard(&self.path_of(snapshot.id));
            }
            stays
        });
    }
}

/// Returns whether the last component of the path is a snapshot id.
pub(crate) fn has_snapshot_name(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Lists the snapshot directory by name, without the snapshot that is being received. Includes remains of interrupted
/// snapshots.
pub(crate) fn list(path: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let items = match fs::read_dir(path) {
        Ok(items) => items,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(StorageError::io("list", path)(error)),
    };
    let mut found = Vec::new();
    for item in items {
        found.push(item.map_err(StorageError::io("list", path))?.path());
    }
    found.retain(|path| path.file_name().is_none_or(|name| name != INCOMING && name != DAMAGED));
    found.sort();
    Ok(found)
}

/// Loads the manifest of a stored snapshot, and checks its id and the lengths of its files.
pub(crate) fn load(path: &Path) -> Result<SnapshotManifest, StorageError> {
    let snapshot = manifest::load(path)?;
    if path.file_name().is_none_or(|found| *found != *snapshot.id.to_string()) {
        let found = format!("snapshot {}", snapshot.id);
        return Err(StorageError::MisplacedRecord { what: path.display().to_string(), found });
    }
    snapshot.files.iter().try_for_each(|file| manifest::check_length(path, snapshot.id, file))?;
    Ok(snapshot)
}

fn read(
    next_check: &NextFileCheck,
    directory: &Path,
    snapshot: &SnapshotManifest,
    offset: u64,
    bytes_max: usize,
) -> Result<Bytes, StorageError> {
    let mut bytes = Vec::with_capacity(bytes_max.min(1 << 20));
    let mut start = 0;
    for (number, file) in snapshot.files.iter().enumerate() {
        let at = offset + bytes.len() as u64;
        let capacity = bytes_max - bytes.len();
        let end = start + file.bytes;
        if at < end && capacity > 0 {
            if at == start {
                next_check.check(directory, snapshot, number)?;
            }
            let take = usize::try_from(end - at).unwrap_or(usize::MAX).min(capacity);
            let from = bytes.len();
            bytes.resize(from + take, 0);
            let path = directory.join(&file.name);
            let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes[from..], at - start));
            match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Err(manifest::damaged_file(snapshot.id, &file.name, "is too short"));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(manifest::damaged_file(snapshot.id, &file.name, "is missing"));
                }
                outcome => outcome.map_err(StorageError::io("read", path))?,
            }
        }
        start = end;
    }
    Ok(bytes.into())
}
