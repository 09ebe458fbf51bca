//! Writes the state of a running cluster to a file.

use std::fs::File;
use std::path::{Path, PathBuf};

use consensus_api::{LogIndex, ReadMode, ReplicatedLog, RequestError, SnapshotStore};
use tempfile::NamedTempFile;

use super::handle::{Node, Shared};
use super::store::on_disk;
use crate::machine::BoxError;

/// A snapshot that was already in progress may not suit, and newer snapshots may evict one before it is read.
const SNAPSHOTS_MAX: usize = 4;

/// The reason why no backup was written. An earlier file at its path is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The node cannot reach a quorum, or cannot take a snapshot.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The snapshot cannot be read, or the file cannot be written.
    #[error("cannot write the backup {}: {source}; fix the cause, and try again", .path.display())]
    Write {
        /// The path of the backup.
        path: PathBuf,
        /// The error of the store or of the file system.
        source: BoxError,
    },
}

impl<M> Node<M> {
    /// Writes a backup with every command that any node has acknowledged before this call, and with the idempotency keys.
    /// Commands continue meanwhile. The file appears atomically and durably, and only its owner can read it.
    /// `Builder::restore` begins a new cluster from it.
    ///
    /// # Errors
    /// Fails like [`read`](Node::read), if the file cannot be written, or if the store is in memory.
    pub async fn backup(&self, path: impl Into<PathBuf>) -> Result<(), BackupError> {
        let (shared, path) = (&self.shared, path.into());
        shared.as_member(shared.read_barrier(ReadMode::Index, shared.deadline())).await?;
        let index = self.status().applied_index;
        for _ in 0..=SNAPSHOTS_MAX {
            let (own, to) = (shared.clone(), path.clone());
            match on_disk(move || own.write_backup(index, &to)).await {
                Ok(true) => return Ok(()),
                Ok(false) => _ = shared.explain(shared.replica.snapshot().await).await?,
                Err(source) => return Err(BackupError::Write { path, source }),
            }
        }
        Err(BackupError::Write { path, source: "newer snapshots have replaced its snapshot each time".into() })
    }
}

impl Shared {
    /// Returns false if no suitable snapshot covers the index yet.
    #[expect(clippy::disallowed_methods, reason = "it runs on a thread that may wait")]
    fn write_backup(&self, index: LogIndex, path: &Path) -> Result<bool, BoxError> {
        let path = std::path::absolute(path)?;
        let folder = path.parent().unwrap_or(&path);
        if let Some(directory) = &self.directory
            && folder.canonicalize()?.starts_with(directory.canonicalize()?)
        {
            return Err("it would be within the node's data directory".into());
        }
        let mut file = NamedTempFile::with_prefix_in("partial-backup-", folder)?;
        let snapshots = self.snapshots.upgrade().ok_or("the node has stopped")?;
        let Some(snapshot) = snapshots.offer(index)?.into_iter().flatten().find(|it| it.position.index >= index) else {
            return Ok(false);
        };
        (self.export)(snapshot.id, &mut file)?;
        file.as_file().sync_all()?;
        file.persist(&path).map_err(|failed| failed.error)?;
        Ok(File::open(folder)?.sync_all().map(|()| true)?)
    }
}
