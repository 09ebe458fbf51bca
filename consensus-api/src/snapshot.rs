//! Snapshots of the state machine's tables, which replace the log up to an index.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::StoreError;
use crate::codec::{self, CodecError};
use crate::ids::{LogId, LogIndex, first_half};
use crate::membership::Membership;
use crate::time::LogTime;

/// Identifies a snapshot by a hash of its content, so a transfer can continue with another sender's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SnapshotId(pub u128);

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// The file name, which the store chooses. It is never a path.
    pub name: String,
    /// The length of the file, in bytes.
    pub bytes: u64,
    /// The checksum of the file. The store chooses the function.
    pub checksum: [u8; 32],
}

/// Describes a snapshot. Its byte stream is the concatenation of its files.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotManifest {
    /// A hash of all other fields.
    pub id: SnapshotId,
    /// The last applied entry.
    pub position: LogId,
    /// The highest log time up to that entry.
    pub log_time: LogTime,
    /// The members as of that entry.
    pub membership: Membership,
    /// The files, in stream order.
    pub files: Vec<SnapshotFile>,
}

impl SnapshotManifest {
    /// Creates the manifest and computes its id.
    ///
    /// # Errors
    /// [`CodecError`] if the manifest is too large.
    pub fn new(
        position: LogId,
        log_time: LogTime,
        membership: Membership,
        files: Vec<SnapshotFile>,
    ) -> Result<SnapshotManifest, CodecError> {
        let manifest = SnapshotManifest { id: SnapshotId(0), position, log_time, membership, files };
        Ok(SnapshotManifest { id: manifest.hash()?, ..manifest })
    }

    /// Returns the id that these fields must have: the first half of their SHA-256.
    ///
    /// # Errors
    /// As for [`SnapshotManifest::new`].
    pub fn hash(&self) -> Result<SnapshotId, CodecError> {
        let contents = (self.position, self.log_time, &self.membership, &self.files);
        Ok(SnapshotId(first_half(&Sha256::digest(codec::encode(&contents)?).into())))
    }

    /// Returns the length of the stream, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// Takes, stores, receives and installs snapshots. Any thread may take, read and receive them. Only the thread that
/// owns the state machine may install one.
///
/// After an error the tables are unchanged, unless the error [is fatal](StoreError::is_fatal).
///
/// ```text
///   tables ──take──▶ stored ──read──▶ chunks ──▶ receive, append ──▶ received ──install──▶ tables of another node
/// ```
///
/// The two newest snapshots are kept, and the log may be trimmed up to the older of the two. Snapshots do not depend on
/// the engine: they contain the tables, and with them the applied index and the members.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Takes a durable snapshot of the tables while other threads may write. Keeps the two newest snapshots and those
    /// [in transfer](Self::set_in_transfer), and removes the rest.
    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError>;

    /// Works like [`take`](Self::take), for a snapshot that is taken only so that the log can be trimmed. The store may
    /// leave the work that only a peer needs to [`portable`](Self::portable). The default calls `take`.
    fn take_local(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        self.take()
    }

    /// Returns the manifest with which a stored snapshot leaves this node. Only its id and its checksums may differ, and
    /// the snapshot is still [read](Self::read) by its stored id. The default returns the stored manifest.
    ///
    /// All transfers of the node wait during a call. So a store that must read the snapshot for this manifest reads a part
    /// in each call, and returns `None` until it has read the last part.
    fn portable(&self, snapshot: &Arc<SnapshotManifest>) -> Result<Option<Arc<SnapshotManifest>>, StoreError> {
        Ok(Some(snapshot.clone()))
    }

    /// Names the snapshots that are being sent, in place of those named before. Newer snapshots do not evict them: if
    /// snapshots were replaced faster than a peer receives them, the peer would never get a complete snapshot. The list
    /// need not survive a restart.
    fn set_in_transfer(&self, ids: &[SnapshotId]);

    /// Returns the stored snapshots, newest first.
    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError>;

    /// Returns the snapshots that may leave this node, newest first, or `None` while one is being prepared. If none of
    /// them covers `at_least`, the caller has a snapshot taken, and asks again. The default offers every snapshot.
    fn offer(&self, at_least: LogIndex) -> Result<Option<Vec<Arc<SnapshotManifest>>>, StoreError> {
        let _ = at_least;
        self.list().map(Some)
    }

    /// Reads at most `bytes_max` bytes of a snapshot's stream, starting at `offset`. Returns no bytes at the end of the
    /// stream, and `None` if the snapshot no longer exists.
    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StoreError>;

    /// Reports that a peer could not install a snapshot of this store. The cause may be damage to the tables from which
    /// the snapshot was taken, so a store may check them in its next [`take`](Self::take). Must not block. The default
    /// does nothing.
    fn report_failed_install(&self) {}

    /// Starts or resumes receiving a snapshot, and returns the next expected offset. Only one snapshot is received at a
    /// time, so this cancels any other transfer.
    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, StoreError>;

    /// Writes the next bytes of the snapshot that is being received. Returns the offset after them. Ignores bytes at
    /// any other offset.
    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StoreError>;

    /// Deletes the partly received snapshot, if there is one.
    fn cancel_receive(&self);

    /// Verifies the received snapshot and replaces the tables atomically: a crash leaves either the old or the new
    /// tables. The snapshot is then stored as if it had been taken locally. A corrupt snapshot is deleted and must be
    /// received again.
    fn install(&self, id: SnapshotId) -> Result<(), StoreError>;

    /// Returns the position of the last installed snapshot, unless the log was trimmed beyond it. A crash between the
    /// installation and the trim leaves a log that ends below the tables. In every other case, such a log is a sign of
    /// lost writes.
    fn installed(&self) -> Result<Option<LogId>, StoreError>;
}
