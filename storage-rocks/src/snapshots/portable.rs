//! Gives the files of a snapshot their SHA-256 when they first leave the node; see [`checksum`](super::checksum).
//!
//! The same pass verifies a file's XXH3. Otherwise the new checksum would hide damage that has occurred since.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{SnapshotFile, SnapshotId, SnapshotManifest};
use parking_lot::Mutex;

use super::checksum::{self, Algorithm, Checksum};
use super::{RocksSnapshots, manifest};
use crate::error::StorageError;

/// One step of a transfer's preparation begins no further file once it has read this much.
pub(super) const STEP_BYTES: u64 = 16 << 20;

/// The SHA-256 of the files that were converted last, by their XXH3. Consecutive snapshots share most of their files.
#[derive(Default)]
pub(crate) struct Conversions(Mutex<BTreeMap<Checksum, Checksum>>);

impl Conversions {
    /// Gives each of these files in `directory` its SHA-256. Their XXH3 checksums are those of the snapshot `id`. Returns
    /// false if unread files remain after `step_bytes`; the next call continues there.
    fn convert(
        &self,
        directory: &Path,
        id: SnapshotId,
        files: &mut [SnapshotFile],
        step_bytes: u64,
    ) -> Result<bool, StorageError> {
        let (mut known, mut used, mut read_bytes) = (self.0.lock(), BTreeMap::new(), 0);
        for file in files.iter_mut().filter(|file| Algorithm::of(file) == Algorithm::Xxh3) {
            let sha256 = match known.get(&file.checksum) {
                Some(sha256) => *sha256,
                None if read_bytes >= step_bytes => return Ok(false),
                None => {
                    read_bytes += file.bytes;
                    verified_sha256(directory, id, file)?
                }
            };
            known.insert(file.checksum, sha256);
            used.insert(std::mem::replace(&mut file.checksum, sha256), sha256);
        }
        *known = used;
        Ok(true)
    }
}

fn verified_sha256(directory: &Path, id: SnapshotId, file: &SnapshotFile) -> Result<Checksum, StorageError> {
    manifest::check_length(directory, id, file)?;
    let path = directory.join(&file.name);
    let found = checksum::of_file(&path, [Algorithm::Xxh3, Algorithm::Sha256]);
    let [xxh3, sha256] = found.map_err(StorageError::io("read", &path))?;
    manifest::check_checksum(id, file, xxh3).map(|()| sha256)
}

impl RocksSnapshots {
    /// Returns the manifest of a stored snapshot with SHA-256 for every file, or `None` if unread files remain after
    /// `step_bytes`. Deletes the snapshot if it is damaged.
    pub(super) fn portable_manifest(
        &self,
        id: SnapshotId,
        step_bytes: u64,
    ) -> Result<Option<Arc<SnapshotManifest>>, StorageError> {
        let pin = self.retained.pin(id).ok_or(StorageError::MissingSnapshot { id, have: 0 })?;
        if checksum::is_portable(&pin.snapshot.files) {
            return Ok(Some(pin.snapshot.clone()));
        }
        let SnapshotManifest { position, log_time, membership, mut files, .. } = (*pin.snapshot).clone();
        let is_complete = self.convert(&self.retained.path_of(id), &pin.snapshot, &mut files, step_bytes)?;
        is_complete.then(|| manifest::new(position, log_time, membership, files).map(Arc::new)).transpose()
    }

    /// Converts files in `directory` whose XXH3 checksums are those of `source`, and returns whether it has converted all
    /// of them. Deletes `source` if they do not match.
    pub(super) fn convert(
        &self,
        directory: &Path,
        source: &SnapshotManifest,
        files: &mut [SnapshotFile],
        step_bytes: u64,
    ) -> Result<bool, StorageError> {
        self.conversions
            .convert(directory, source.id, files, step_bytes)
            .inspect_err(|error| self.discard_if_damaged(source.id, error))
    }
}
