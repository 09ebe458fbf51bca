//! Errors of a data directory. Each message says what to do.

use std::io;
use std::path::PathBuf;

use consensus_api::codec::CodecError;
use consensus_api::{ClusterId, EngineName, LogIndex, NodeId, REPLACE_NODE, SnapshotId, StoreError};

/// The remedy for damaged tables. Unlike a damaged log, they do not cost the node its id.
pub(crate) const REPAIR_TABLES: &str = "the tables need a repair from the log, a snapshot or a peer; if no node has an \
                                        intact copy, restore a backup or salvage the data (docs/storage.md#salvage)";

/// The reason why a store cannot be opened, read or written.
///
/// Most errors are fatal: the replica stops. An error while taking, receiving or installing a snapshot is fatal only if
/// [`StoreError::is_fatal`] says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A file system operation failed.
    #[error("cannot {doing} {path}: {source}; {}", io_remedy(source))]
    Io {
        /// The operation, as a verb phrase.
        doing: &'static str,
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A path cannot be used as a directory, for example because it or a parent is a file.
    #[error("{path} is not a directory; name a directory or a path that does not exist")]
    NotADirectory {
        /// The rejected path.
        path: PathBuf,
    },
    /// A directory is neither empty nor a valid data directory.
    #[error("{path} contains {found} and is not a data directory; name an empty directory or one that does not exist")]
    NotADataDirectory {
        /// The rejected directory.
        path: PathBuf,
        /// A description of the unexpected content.
        found: String,
    },
    /// A directory that was to be inspected is not a node's data directory.
    #[error("{path} contains no node's data; name the data directory of a stopped node")]
    NoData {
        /// The rejected directory.
        path: PathBuf,
    },
    /// The file system has no hard links, which snapshots need.
    #[error(
        "cannot create the hard link {path}: {source}; snapshots need hard links, so use a file system such as ext4 or XFS"
    )]
    NoHardLinks {
        /// The link that was tried.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// The directory was copied while the node was running or after it had crashed. The original may have granted votes
    /// or acknowledged entries since then.
    #[error(
        "{path} is a copy that was made while the node ran or after it had crashed, so it may lack promises that the \
         node has made since; start the original directory; if most nodes have only copies, recover a new cluster from \
         one (docs/operations.md#if-the-majority-is-lost); otherwise {}",
        REPLACE_NODE
    )]
    UnsafeCopy {
        /// The copied data directory.
        path: PathBuf,
    },
    /// The directory was marked by [`RocksStore::mark_outdated`](crate::RocksStore::mark_outdated).
    #[error(
        "{path} is an old copy, because other nodes have seen a later state of it, or its cluster was recovered without it; {}",
        REPLACE_NODE
    )]
    OutdatedStore {
        /// The outdated data directory.
        path: PathBuf,
    },
    /// The directory was marked by [`RocksStore::mark_diverged`](crate::RocksStore::mark_diverged).
    #[error("{path} is marked as diverged: {reason}")]
    DivergedStore {
        /// The marked data directory.
        path: PathBuf,
        /// What differs from the other nodes, and what to do.
        reason: String,
    },
    /// A move to a new cluster was begun but not finished; see [`is_between_clusters`](crate::is_between_clusters).
    #[error("the recovery of {path} was interrupted; run the command 'recover' again")]
    RecoveryInterrupted {
        /// The data directory.
        path: PathBuf,
    },
    /// The target of a restore already contains files.
    #[error("{path} exists and is not empty; name a directory that does not exist")]
    TargetNotEmpty {
        /// The target directory.
        path: PathBuf,
    },
    /// The target of a restore cannot be replaced by a rename.
    #[error("{path} is {what}, which a restore cannot replace; name a subdirectory of it")]
    TargetNotReplaceable {
        /// The target directory.
        path: PathBuf,
        /// What the target is: a symbolic link or a mount point.
        what: &'static str,
    },
    /// The directory is already locked.
    #[error("{path} is in use by another process; stop that process or name another data directory")]
    InUse {
        /// The locked directory.
        path: PathBuf,
    },
    /// The data has a format that this build cannot read.
    #[error(
        "{path} has data format {found}, but this build reads format {expected}; run the build that wrote it, and \
         copy its data to a new cluster with 'kv-service import'"
    )]
    OtherFormat {
        /// The data directory, or the manifest of a snapshot.
        path: PathBuf,
        /// The stored format number.
        found: u32,
        /// The format number of this build.
        expected: u32,
    },
    /// The directory belongs to another node.
    #[error(
        "{path} belongs to node {found}, not to node {expected}; start node {found}, or name another data directory"
    )]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// The node that owns the directory.
        found: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// The directory was created for another engine.
    #[error(
        "{path} was written by engine {found}, not {expected}; start with engine {found}, or name another data directory"
    )]
    OtherEngine {
        /// The data directory.
        path: PathBuf,
        /// The engine in the stored identity.
        found: EngineName,
        /// The engine that tried to open the directory.
        expected: EngineName,
    },
    /// The directory is already bound to another cluster.
    #[error(
        "{path} belongs to cluster {found}, not {expected}; check the peers' addresses, or name another data directory"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster in the stored identity.
        found: ClusterId,
        /// The cluster that the caller tried to bind the directory to.
        expected: ClusterId,
    },
    /// Batches that were synced to the log could not be recovered.
    #[error("the log in {path} has lost the synced batches {first} to {through}; {}", REPLACE_NODE)]
    LostBatches {
        /// The log's directory.
        path: PathBuf,
        /// The number of the first lost batch.
        first: u64,
        /// The number of the last lost batch.
        through: u64,
    },
    /// Damaged tables show that the log has lost entries, so they must not be repaired.
    #[error("the tables have applied entry {applied}, but the log ends at entry {last}; {}", REPLACE_NODE)]
    LostEntries {
        /// The last entry that the tables have applied.
        applied: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// The lock file of an open store was removed.
    #[error("{path} was removed while the node ran; restart the node, and never remove that file")]
    MissingLockFile {
        /// The lock file.
        path: PathBuf,
    },
    /// The tables have data, but the log is blank.
    #[error("{path} has tables without their log; {}", REPLACE_NODE)]
    TablesWithoutLog {
        /// The data directory.
        path: PathBuf,
    },
    /// A database has data files, but RocksDB's `CURRENT` file is missing.
    #[error("{path} has lost its file CURRENT; {}", REPLACE_NODE)]
    MissingCurrentFile {
        /// The directory of the database.
        path: PathBuf,
    },
    /// A RocksDB manifest has damage that a torn last record does not explain.
    #[error("{path} is damaged, and not only at its end; {}", REPLACE_NODE)]
    DamagedManifest {
        /// The manifest file.
        path: PathBuf,
    },
    /// A file of a database is missing, or has another length than RocksDB's manifest states.
    #[error("{path} {what}; {}", REPLACE_NODE)]
    IncompleteFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file, as a verb phrase.
        what: String,
    },
    /// A stored record cannot be decoded.
    #[error("{what} is damaged ({source}); {}", REPLACE_NODE)]
    DamagedRecord {
        /// A description of the record.
        what: String,
        /// The decoder's error.
        source: CodecError,
    },
    /// A record is intact, but belongs to another key or store.
    #[error(
        "{found} was found in place of {what}: a block was written to the wrong place, or files were copied; {}",
        REPLACE_NODE
    )]
    MisplacedRecord {
        /// A description of the expected record.
        what: String,
        /// A description of the record that was found instead.
        found: String,
    },
    /// A value cannot be encoded for storage, for example because it is too large.
    #[error("{what} cannot be encoded ({source}); lower the size limit of commands")]
    NotEncodable {
        /// A description of the value.
        what: String,
        /// The encoder's error.
        source: CodecError,
    },
    /// The database has a table that [`StoreOptions::tables`](crate::StoreOptions::tables) does not list.
    #[error("{path} has the table {found}, which this build does not know; run the build that wrote it")]
    UnknownTable {
        /// The directory of the tables.
        path: PathBuf,
        /// The name of the unknown table.
        found: String,
    },
    /// A RocksDB call failed.
    #[error("cannot {doing}: {source}; {}", remedy(.source))]
    Rocks {
        /// The operation, as a verb phrase.
        doing: &'static str,
        /// RocksDB's error.
        source: rocksdb::Error,
    },
    /// A background flush or compaction failed. This error is always fatal.
    #[error(
        "RocksDB reports {errors} background errors, which its file LOG describes; check the disk, then restart the node"
    )]
    BackgroundErrors {
        /// The number of background errors that RocksDB has counted.
        errors: u64,
    },
    /// The live tables are missing, although a snapshot was installed earlier.
    #[error("the current tables are missing from {path}; {}", REPLACE_NODE)]
    MissingTables {
        /// The directory where the tables should be.
        path: PathBuf,
    },
    /// The pointer to the tables was replaced, but could not be synced. After a power failure, either the old or the
    /// new tables may be live. This error is always fatal.
    #[error("{path} was replaced, but cannot be synced ({source}); check the disk, then restart the node")]
    PointerNotSynced {
        /// The pointer file.
        path: PathBuf,
        /// The error of the sync.
        source: Box<StorageError>,
    },
    /// No snapshot can be taken, because the tables contain no membership yet.
    #[error("cannot take a snapshot: the tables contain no members yet; start the cluster first")]
    NoMembers,
    /// The state machine's callback failed to read the applied state, or to prepare the tables during a restore.
    #[error("cannot read the applied index from the tables of {what} ({source}); run the build that wrote them")]
    UnreadableAppliedState {
        /// A description of whose tables were read.
        what: String,
        /// The callback's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A snapshot's manifest failed validation.
    #[error("the manifest of snapshot {id} is invalid: {what}; run the same build on every node")]
    BadManifest {
        /// The id that the manifest states.
        id: SnapshotId,
        /// A description of the defect.
        what: String,
    },
    /// A file that the tables share with an earlier snapshot is damaged. A new snapshot would contain it too.
    #[error("cannot take a snapshot: the file {file} of the tables is damaged; check the disk; {}", REPAIR_TABLES)]
    DamagedTables {
        /// The name of the damaged file.
        file: String,
    },
    /// The tables are damaged; see [`RocksStore::open_for_repair`](crate::RocksStore::open_for_repair).
    #[error("the tables are damaged: {what}; {}", REPAIR_TABLES)]
    NeedsRepair {
        /// A description of the damage.
        what: String,
    },
    /// A snapshot's files or tables do not match its manifest.
    #[error("snapshot {id} is damaged: {what}; take or fetch a new one")]
    DamagedSnapshot {
        /// The damaged snapshot.
        id: SnapshotId,
        /// A description of the mismatch.
        what: String,
    },
    /// A snapshot does not exist or has not been received completely.
    #[error("snapshot {id} is incomplete: {have} bytes were received; receive the rest first")]
    MissingSnapshot {
        /// The requested snapshot.
        id: SnapshotId,
        /// The number of bytes received so far.
        have: u64,
    },
    /// A snapshot cannot be installed, because it is older than the tables.
    #[error("snapshot {id} ends at entry {index}, but the tables have applied entry {applied}; install a newer one")]
    OutdatedSnapshot {
        /// The rejected snapshot.
        id: SnapshotId,
        /// The index of the last entry that the snapshot covers.
        index: LogIndex,
        /// The applied index of the tables.
        applied: LogIndex,
    },
    /// An exported snapshot file is truncated, damaged or in another format.
    #[error("invalid snapshot file: {what}; use another copy or export the snapshot again")]
    BadExport {
        /// A description of the defect.
        what: String,
    },
    /// Reading or writing an exported snapshot file failed.
    #[error("cannot {doing} the snapshot file: {source}; check the disk that holds it")]
    ExportIo {
        /// The operation: "read" or "write".
        doing: &'static str,
        /// The error of the reader or writer.
        source: io::Error,
    },
    /// A write was refused because an earlier failure left the disk's state unknown. This error is always fatal.
    #[error("an earlier write to the log failed; check the disk, then restart the node")]
    EarlierWriteFailed,
    /// A write was refused because the disk has reported an I/O error during maintenance. This error is always fatal.
    #[error("{reason}")]
    DiskFailed {
        /// The text of that error, which names the remedy.
        reason: String,
    },
    /// The error of another store.
    #[error(transparent)]
    Other(StoreError),
}

impl From<StorageError> for StoreError {
    fn from(error: StorageError) -> StoreError {
        use StorageError::{BackgroundErrors, DiskFailed, EarlierWriteFailed, PointerNotSynced};
        match error {
            StorageError::Other(error) => error,
            PointerNotSynced { .. } | BackgroundErrors { .. } | EarlierWriteFailed | DiskFailed { .. } => {
                StoreError::fatal(error)
            }
            _ => StoreError::recoverable(error),
        }
    }
}

impl From<StoreError> for StorageError {
    /// Unwraps an error that this store has returned through a trait.
    fn from(error: StoreError) -> StorageError {
        error.downcast().unwrap_or_else(StorageError::Other)
    }
}

impl StorageError {
    /// Returns a `map_err` adapter for a failed RocksDB operation.
    pub(crate) fn rocks(doing: &'static str) -> impl FnOnce(rocksdb::Error) -> StorageError {
        move |source| StorageError::Rocks { doing, source }
    }

    /// Returns a `map_err` adapter for a failed file system operation.
    pub(crate) fn io(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> StorageError {
        let path = path.into();
        move |source| StorageError::Io { doing, path, source }
    }

    /// Describes the damage to a database that this error reports, without the remedy. Returns `None` if the error says
    /// nothing about the stored data, such as a lack of space.
    pub(crate) fn damage(&self) -> Option<String> {
        match self {
            StorageError::Rocks { source, .. } if is_damage(source) => Some(source.to_string()),
            StorageError::NeedsRepair { what } => Some(what.clone()),
            StorageError::MissingLockFile { path } => Some(format!("{} is missing", path.display())),
            StorageError::IncompleteFile { path, what } => Some(format!("{} {what}", path.display())),
            StorageError::DamagedManifest { path } => Some(format!("{} is damaged", path.display())),
            StorageError::DamagedRecord { what, source } => Some(format!("{what} is damaged ({source})")),
            StorageError::MissingCurrentFile { path } | StorageError::MissingTables { path } => {
                Some(format!("{} is missing", path.join("CURRENT").display()))
            }
            _ => None,
        }
    }

    /// Converts damage to the tables of a snapshot to [`StorageError::DamagedSnapshot`], and keeps any other error.
    pub(crate) fn in_snapshot(self, id: SnapshotId) -> StorageError {
        self.damage().map_or(self, |what| StorageError::DamagedSnapshot { id, what })
    }

    /// Converts damage to the tables of a snapshot file to [`StorageError::BadExport`], and keeps any other error.
    pub(crate) fn in_export(self) -> StorageError {
        self.damage().map_or(self, |what| StorageError::BadExport { what })
    }

    /// Returns whether this is an I/O error, which says nothing about the stored data. A missing file does not count,
    /// because it means that data is missing.
    pub(crate) fn is_io_error(&self) -> bool {
        match self {
            StorageError::Io { source, .. } => {
                !matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
            }
            StorageError::Rocks { source, .. } => source.kind() == rocksdb::ErrorKind::IOError,
            _ => false,
        }
    }
}

/// Returns whether RocksDB reports a file that is corrupt, missing, or on sectors that the disk cannot read.
fn is_damage(error: &rocksdb::Error) -> bool {
    let text: &str = error.as_ref();
    error.kind() == rocksdb::ErrorKind::Corruption
        || text.contains("No such file or directory")
        || (text.contains("While pread") && text.contains("Input/output error"))
}

/// Returns the advice for an error of RocksDB. A restart does not help against damage.
fn remedy(error: &rocksdb::Error) -> &'static str {
    if is_damage(error) { REPLACE_NODE } else { CHECK_DISK }
}

const CHECK_DISK: &str = "check the disk's free space and errors, then restart the node";

fn io_remedy(error: &io::Error) -> &'static str {
    let is_disk_error = rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO);
    if is_disk_error { CHECK_DISK } else { "check the disk's free space and the directory's permissions" }
}
