//! Remembers damaged snapshot files for as long as the tables share them.
//!
//! ```text
//!   tables/000012.sst ──hard link── ID/000012.sst ✗ damaged ──▶ recorded in snapshots/damaged ──▶ ID/ deleted
//!        ╰──────────── the next snapshot would contain it too, with the checksum of the damaged bytes: not taken
//! ```
//!
//! The record is written before the snapshot is deleted, because the snapshot's checksums are the only evidence. If the
//! record itself becomes unreadable, every file that the tables have then counts as damaged.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use consensus_api::{SnapshotFile, SnapshotManifest, codec};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::manifest;
use crate::error::StorageError;
use crate::files;
use crate::record::encode;

pub(crate) const DAMAGED: &str = "damaged";
/// The maximum number of recorded files. A single damaged file is enough to prevent the next snapshot.
const FILES_MAX: usize = 1024;

pub(crate) struct DamagedFiles {
    directory: PathBuf,
    files: Mutex<Vec<DamagedFile>>,
}

/// Identifies a file across hard links in any directory. RocksDB never reuses a file name in the same tables, and an
/// inode number is not reused while the file exists. The device number is left out because it may change with a
/// restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DamagedFile {
    name: String,
    inode: u64,
}

impl DamagedFile {
    fn of(path: &Path, name: &str) -> Option<DamagedFile> {
        // A snapshot also shares RocksDB's file of options, which is never read, and which each start writes anew.
        let found = fs::metadata(path.join(name)).ok().filter(|_| !name.starts_with("OPTIONS-"))?;
        Some(DamagedFile { name: name.to_owned(), inode: found.ino() })
    }

    fn is_in(&self, path: &Path) -> bool {
        DamagedFile::of(path, &self.name).as_ref() == Some(self)
    }
}

impl DamagedFiles {
    /// Loads the record in `directory`, without the files that the tables in `live` no longer have.
    pub(crate) fn load(directory: &Path, live: &Path) -> Result<DamagedFiles, StorageError> {
        let damaged = DamagedFiles { directory: directory.to_owned(), files: Mutex::default() };
        let path = directory.join(DAMAGED);
        let Some(bytes) = files::read_if_exists(&path)? else { return Ok(damaged) };
        match codec::decode(&bytes) {
            Ok(files) => {
                *damaged.files.lock() = files;
                damaged.retain_files_of(live);
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the list of damaged files is unreadable: all count as damaged");
                let files = files_in(live)?;
                damaged.save_or_warn(&files);
                *damaged.files.lock() = files;
            }
        }
        Ok(damaged)
    }

    /// Records durably which files of the snapshot in `path` are damaged and also in one of `holders`: the tables, or a
    /// snapshot that is being taken.
    pub(crate) fn record(
        &self,
        path: &Path,
        snapshot: &SnapshotManifest,
        holders: &[&Path],
    ) -> Result<(), StorageError> {
        let is_damaged = |file: &&SnapshotFile| {
            manifest::check_file(path, snapshot.id, file).is_err_and(|error| !error.is_io_error())
        };
        let is_shared = |file: &DamagedFile| holders.iter().any(|holder| file.is_in(holder));
        let found = snapshot.files.iter().filter(is_damaged).filter_map(|file| DamagedFile::of(path, &file.name));
        let mut next: Vec<DamagedFile> = found.filter(is_shared).collect();
        if next.is_empty() {
            return Ok(());
        }
        let mut files = self.files.lock();
        files.retain(|file| !next.contains(file));
        next.append(&mut files);
        next.truncate(FILES_MAX);
        // The list takes effect until the next restart even if it cannot be written.
        *files = next;
        self.save(&files)
    }

    /// Forgets the files that the tables in `live` no longer have, because their names and inodes may be reused.
    pub(crate) fn retain_files_of(&self, live: &Path) {
        let mut files = self.files.lock();
        let before = files.len();
        files.retain(|file| file.is_in(live));
        if files.len() != before {
            self.save_or_warn(&files);
        }
    }

    /// Returns the first of these files in `path` that is recorded as damaged.
    pub(crate) fn find(&self, path: &Path, files: &[SnapshotFile]) -> Option<String> {
        let damaged = self.files.lock();
        let is_damaged = |file: &&SnapshotFile| {
            !damaged.is_empty() && DamagedFile::of(path, &file.name).is_some_and(|found| damaged.contains(&found))
        };
        files.iter().find(is_damaged).map(|file| file.name.clone())
    }

    /// Returns a file that is recorded as damaged, and that the tables in `live` still have.
    pub(crate) fn first_in(&self, live: &Path) -> Option<String> {
        self.files.lock().iter().find(|file| file.is_in(live)).map(|file| file.name.clone())
    }

    fn save_or_warn(&self, files: &[DamagedFile]) {
        if let Err(error) = self.save(files) {
            tracing::warn!(%error, "cannot update the list of damaged files; the next start tries again");
        }
    }

    fn save(&self, files: &[DamagedFile]) -> Result<(), StorageError> {
        let path = self.directory.join(DAMAGED);
        if files.is_empty() {
            return files::remove(&path);
        }
        let mut bytes = Vec::new();
        encode(|| "the list of damaged files".into(), &files, &mut bytes)?;
        files::replace(&path, &bytes)
    }
}

fn files_in(directory: &Path) -> Result<Vec<DamagedFile>, StorageError> {
    let items = fs::read_dir(directory).map_err(StorageError::io("list", directory))?;
    Ok(items.flatten().filter_map(|item| DamagedFile::of(directory, item.file_name().to_str()?)).collect())
}
