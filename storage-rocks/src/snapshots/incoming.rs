//! The snapshot that is being received.
//!
//! ```text
//!   receive ───▶ incoming/manifest         starts, or resumes the same snapshot
//!   append ────▶ incoming/000012.sst …     in order; a complete file is synced in the background
//!   complete ──▶ checked, renamed to its id
//! ```
//!
//! After a restart only complete files with the right checksum are kept: a power failure may leave the last file with
//! its length but not its bytes. The kept files are written again, because their syncs may have failed or never run.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use consensus_api::{SnapshotFile, SnapshotId, SnapshotManifest};

use super::background_io::BackgroundSyncs;
use super::manifest;
use crate::error::StorageError;
use crate::files;

pub(crate) const INCOMING: &str = "incoming";

/// The snapshot that is being received, if any.
pub(crate) struct Incoming {
    path: PathBuf,
    partial: Option<PartialSnapshot>,
}

struct PartialSnapshot {
    manifest: SnapshotManifest,
    offset: u64,
    syncs: BackgroundSyncs,
}

impl Incoming {
    /// Keeps what is in `path` if it has a valid manifest, to resume it later. Otherwise deletes it.
    pub(crate) fn open(path: PathBuf) -> Incoming {
        if manifest::load(&path).is_err_and(|error| !error.is_io_error()) {
            files::discard(&path);
        }
        Incoming { path, partial: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Starts or resumes receiving a snapshot. Returns the offset to continue from.
    pub(crate) fn receive(&mut self, manifest: &SnapshotManifest) -> Result<u64, StorageError> {
        manifest::check(manifest)?;
        if let Some(partial) = self.partial.as_ref().filter(|partial| partial.manifest.id == manifest.id) {
            return Ok(partial.offset);
        }
        self.partial = None;
        let offset = match manifest::load(&self.path) {
            Ok(current) if current == *manifest => self.resume(manifest).inspect_err(|_| files::discard(&self.path))?,
            _ => {
                self.start(manifest).inspect_err(|_| files::discard(&self.path))?;
                0
            }
        };
        // Check the free space first, because a full disk stops the node.
        let missing = manifest.bytes() - offset;
        if missing > 0 {
            files::check_free_space(&self.path, missing).inspect_err(|_| files::discard(&self.path))?;
        }
        self.partial = Some(PartialSnapshot { manifest: manifest.clone(), offset, syncs: BackgroundSyncs::default() });
        Ok(offset)
    }

    fn start(&self, manifest: &SnapshotManifest) -> Result<(), StorageError> {
        files::remove(&self.path)?;
        files::create_directory(&self.path)?;
        manifest::save(&self.path, manifest)
    }

    /// Keeps the leading files that are complete. Returns their total length.
    fn resume(&self, manifest: &SnapshotManifest) -> Result<u64, StorageError> {
        let received = |file: &&SnapshotFile| {
            file.bytes == 0
                || manifest::check_length(&self.path, manifest.id, file).is_ok()
                    && manifest::check_file(&self.path, manifest.id, file)
                        .inspect_err(
                            |error| tracing::warn!(%error, "a received file is damaged; it will be received again"),
                        )
                        .is_ok()
        };
        let kept = manifest.files.iter().take_while(received).count();
        for file in &manifest.files[kept..] {
            files::remove(&self.path.join(&file.name))?;
        }
        for file in manifest.files[..kept].iter().filter(|file| file.bytes > 0) {
            let path = self.path.join(&file.name);
            write_again(&path).map_err(StorageError::io("write", &path))?;
        }
        Ok(manifest.files[..kept].iter().map(|file| file.bytes).sum())
    }

    /// Appends the next bytes. If they cannot be written, everything received is deleted to free the space.
    pub(crate) fn append(&mut self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StorageError> {
        let partial = self.partial.as_mut().filter(|partial| partial.manifest.id == id);
        let partial = partial.ok_or_else(|| StorageError::MissingSnapshot { id, have: 0 })?;
        if offset != partial.offset {
            return Ok(partial.offset);
        }
        match partial.append(&self.path, bytes) {
            Ok(()) => Ok(partial.offset),
            Err(error) => {
                self.give_up();
                Err(error)
            }
        }
    }

    /// Returns the manifest of the snapshot, if all its bytes were received.
    pub(crate) fn received(&self, id: SnapshotId) -> Result<&SnapshotManifest, StorageError> {
        let partial = self.partial.as_ref().filter(|partial| partial.manifest.id == id);
        match partial {
            Some(partial) if partial.offset == partial.manifest.bytes() => Ok(&partial.manifest),
            _ => Err(StorageError::MissingSnapshot { id, have: partial.map_or(0, |partial| partial.offset) }),
        }
    }

    /// Waits until all files are synced, and checks them against the manifest.
    pub(crate) fn check(&mut self, manifest: &SnapshotManifest) -> Result<(), StorageError> {
        // Empty files are never created by `append`.
        for file in manifest.files.iter().filter(|file| file.bytes == 0) {
            files::write_synced(&self.path.join(&file.name), &[])?;
        }
        // A failed sync is reported only once, so no later attempt may use these files.
        let synced = self.partial.as_mut().map_or(Ok(()), |partial| partial.syncs.finish());
        synced.inspect_err(|_| self.give_up())?;
        super::check_files(&self.path, manifest)
    }

    pub(crate) fn give_up(&mut self) {
        self.partial = None;
        files::discard(&self.path);
    }

    /// Forgets the snapshot, whose directory was renamed.
    pub(crate) fn clear(&mut self) {
        self.partial = None;
    }
}

impl PartialSnapshot {
    fn append(&mut self, directory: &Path, bytes: &[u8]) -> Result<(), StorageError> {
        let mut rest = bytes;
        let mut start = 0;
        for file in &self.manifest.files {
            let end = start + file.bytes;
            if self.offset < end && !rest.is_empty() {
                let capacity = usize::try_from(end - self.offset).unwrap_or(usize::MAX);
                let (now, later) = rest.split_at(rest.len().min(capacity));
                let path = directory.join(&file.name);
                write_at(&path, self.offset - start, now).map_err(StorageError::io("write", &path))?;
                self.offset += now.len() as u64;
                rest = later;
                if self.offset == end {
                    self.syncs.start(path)?;
                }
            }
            start = end;
        }
        Ok(())
    }
}

fn write_at(path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let file = match offset {
        // Truncates what may be left from before a restart.
        0 => OpenOptions::new().write(true).create(true).truncate(true).open(path)?,
        _ => fs::OpenOptions::new().write(true).open(path)?,
    };
    file.write_all_at(bytes, offset)
}

/// Replaces a file by a synced copy. After a failed sync, Linux returns bytes from its cache that it never writes.
fn write_again(path: &Path) -> io::Result<()> {
    let mut original = fs::File::open(path)?;
    fs::remove_file(path)?;
    let mut copy = fs::File::create(path)?;
    // Between two files, `io::copy` may share the original's blocks instead of writing its bytes.
    io::copy(&mut original as &mut dyn io::Read, &mut copy)?;
    copy.sync_all()
}
