//! Compares a stored snapshot with its manifest in small steps, for the [scrub](crate::scrub).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{ScrubStep, SnapshotManifest};

use super::checksum::{Algorithm, Hasher};
use super::{RocksSnapshots, manifest};
use crate::error::StorageError;
use crate::integrity::STEP_BYTES;

/// The progress of the check of one snapshot.
pub(crate) struct SnapshotCheck {
    snapshot: Arc<SnapshotManifest>,
    checked_files: usize,
    /// The length and the hash of what was read of the next file.
    offset: u64,
    hash: Option<Hasher>,
}

impl SnapshotCheck {
    pub(crate) fn new(snapshot: Arc<SnapshotManifest>) -> SnapshotCheck {
        SnapshotCheck { snapshot, checked_files: 0, offset: 0, hash: None }
    }

    /// Checks the next part, and deletes the snapshot if it is damaged. Returns `None` if the whole snapshot was
    /// checked, or if it was deleted for another reason.
    pub(crate) fn step(&mut self, snapshots: &RocksSnapshots) -> Result<Option<ScrubStep>, StorageError> {
        let id = self.snapshot.id;
        match self.read(&snapshots.retained.path_of(id)) {
            Ok(bytes) => Ok(bytes.map(ScrubStep::Read)),
            Err(_) if snapshots.retained.find(id).is_none() => Ok(None),
            Err(error) if error.is_io_error() => Err(error),
            Err(error) => {
                snapshots.discard_damaged(&self.snapshot);
                Ok(Some(ScrubStep::DamagedSnapshot(error.in_snapshot(id).to_string())))
            }
        }
    }

    fn read(&mut self, directory: &Path) -> Result<Option<u64>, StorageError> {
        let id = self.snapshot.id;
        let Some(file) = self.snapshot.files.get(self.checked_files) else {
            return manifest::load(directory).map(|_| None);
        };
        manifest::check_length(directory, id, file)?;
        let (path, bytes) = (directory.join(&file.name), (file.bytes - self.offset).min(STEP_BYTES));
        // The cast is exact: at most STEP_BYTES.
        let mut buffer = vec![0; bytes as usize];
        let read = File::open(&path).and_then(|opened| opened.read_exact_at(&mut buffer, self.offset));
        read.map_err(StorageError::io("read", path))?;
        self.hash.get_or_insert_with(|| Algorithm::of(file).hasher()).update(&buffer);
        self.offset += bytes;
        if let Some(hash) = self.hash.take_if(|_| self.offset == file.bytes) {
            manifest::check_checksum(id, file, hash.finish())?;
            self.checked_files += 1;
            self.offset = 0;
        }
        Ok(Some(bytes))
    }
}
