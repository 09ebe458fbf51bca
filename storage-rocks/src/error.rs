//! Errors of a data directory. Each message says what to do.

use std::io;
use std::path::PathBuf;

use consensus_api::codec::CodecError;
use consensus_api::store::REPLACE_NODE;
use consensus_api::{ClusterId, EngineName, LogIndex, NodeId, SnapshotId};

/// Why a store cannot be opened, read or written.
///
/// Most errors are fatal: the replica stops. Errors of taking, receiving or installing a snapshot are not, except for
/// those that [`SnapshotStore::is_fatal`](consensus_api::SnapshotStore::is_fatal) names.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("cannot {doing} {path}: {source}; check the disk's free space and the directory's permissions")]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} is not a directory; name a directory or a path that does not exist")]
    NotADirectory { path: PathBuf },
    #[error("{path} contains {found} and is not a data directory; name an empty directory or one that does not exist")]
    NotADataDirectory { path: PathBuf, found: String },
    #[error("{path} contains no node's data; name the data directory of a stopped node")]
    NoData { path: PathBuf },
    /// See [`last_run`](crate::last_run).
    #[error(
        "{path} is a copy that was made while the node ran or after it had crashed, so it may lack promises that the \
         node has made since; start the original directory, or {}",
        REPLACE_NODE
    )]
    UnsafeCopy { path: PathBuf },
    #[error(
        "{path} is an old copy, because other nodes know a later start of it, or its cluster was recovered without it; {}",
        REPLACE_NODE
    )]
    OutdatedStore { path: PathBuf },
    #[error("the recovery of {path} was interrupted; run the command 'recover' again")]
    RecoveryInterrupted { path: PathBuf },
    #[error("{path} exists and is not empty; name a directory that does not exist")]
    TargetNotEmpty { path: PathBuf },
    #[error("{path} is {what}, which a restore cannot replace; name a subdirectory of it")]
    TargetNotReplaceable { path: PathBuf, what: &'static str },
    #[error("{path} is in use by another process; stop that process or name another data directory")]
    InUse { path: PathBuf },
    #[error(
        "{path} has data format {found}, but this build reads format {expected}; run the build that wrote it, or, to \
         upgrade, save a backup with that build and restore it with this one"
    )]
    OtherFormat { path: PathBuf, found: u32, expected: u32 },
    #[error(
        "{path} belongs to node {found}, not to node {expected}; start node {found}, or name another data directory"
    )]
    OtherNode { path: PathBuf, found: NodeId, expected: NodeId },
    #[error(
        "{path} was written by engine {found}, not {expected}; start with engine {found}, or name another data directory"
    )]
    OtherEngine { path: PathBuf, found: EngineName, expected: EngineName },
    #[error(
        "{path} belongs to cluster {found}, not {expected}; check the peers' addresses, or name another data directory"
    )]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    #[error("the log in {path} has lost the synced batches {first} to {through}; {}", REPLACE_NODE)]
    LostBatches { path: PathBuf, first: u64, through: u64 },
    #[error("{path} holds data but no file CURRENT; {}", REPLACE_NODE)]
    MissingCurrentFile { path: PathBuf },
    #[error("{path} is damaged, and not only at its end; {}", REPLACE_NODE)]
    DamagedManifest { path: PathBuf },
    #[error("{what} is damaged ({source}); {}", REPLACE_NODE)]
    DamagedRecord { what: String, source: CodecError },
    /// A record is intact, but belongs to another key or store.
    #[error(
        "{found} was found in place of {what}: a block was written to the wrong place, or files were copied; {}",
        REPLACE_NODE
    )]
    MisplacedRecord { what: String, found: String },
    #[error("{what} cannot be encoded ({source}); lower the size limit of commands")]
    NotEncodable { what: String, source: CodecError },
    #[error("{path} has the table {found}, which this build does not know; run the build that wrote it")]
    UnknownTable { path: PathBuf, found: String },
    #[error("cannot {doing}: {source}; check the disk's free space and errors, then restart the node")]
    Rocks { doing: &'static str, source: rocksdb::Error },
    #[error(
        "RocksDB reports {errors} background errors, which its file LOG describes; check the disk, then restart the node"
    )]
    BackgroundErrors { errors: u64 },
    #[error("the current tables are missing from {path}; {}", REPLACE_NODE)]
    MissingTables { path: PathBuf },
    /// The pointer to the tables was replaced, but could not be synced. After a power failure either the old or the new
    /// tables come back. Fatal.
    #[error("{path} was replaced, but cannot be synced ({source}); check the disk, then restart the node")]
    PointerNotSynced { path: PathBuf, source: Box<StorageError> },
    #[error("cannot take a snapshot: the tables contain no members yet; start the cluster first")]
    NoMembers,
    #[error("cannot read the applied index from the tables of {what} ({source}); run the build that wrote them")]
    UnreadableAppliedState { what: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("the manifest of snapshot {id} is invalid: {what}; run the same build on every node")]
    BadManifest { id: SnapshotId, what: String },
    /// A file that the tables share with an earlier snapshot is damaged. A new snapshot would contain it too.
    #[error("cannot take a snapshot: the file {file} of the tables is damaged; check the disk, then {}", REPLACE_NODE)]
    DamagedTables { file: String },
    #[error("snapshot {id} is damaged: {what}; take or fetch a new one")]
    DamagedSnapshot { id: SnapshotId, what: String },
    #[error("snapshot {id} is incomplete: {have} bytes were received; receive the rest first")]
    MissingSnapshot { id: SnapshotId, have: u64 },
    #[error("snapshot {id} ends at entry {index}, but the tables have applied entry {applied}; install a newer one")]
    OutdatedSnapshot { id: SnapshotId, index: LogIndex, applied: LogIndex },
    #[error("invalid snapshot file: {what}; use another copy or export the snapshot again")]
    BadExport { what: String },
    #[error("cannot {doing} the snapshot file: {source}; check the disk that holds it")]
    ExportIo { doing: &'static str, source: io::Error },
    #[error("an earlier write to the log failed; check the disk, then restart the node")]
    EarlierWriteFailed,
}

impl StorageError {
    /// For `map_err`: the operation that RocksDB failed in.
    pub(crate) fn rocks(doing: &'static str) -> impl FnOnce(rocksdb::Error) -> StorageError {
        move |source| StorageError::Rocks { doing, source }
    }

    /// For `map_err`: the operation that the system refused.
    pub(crate) fn io(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> StorageError {
        let path = path.into();
        move |source| StorageError::Io { doing, path, source }
    }

    /// Whether this is an I/O error, which says nothing about the stored data. A missing file is not: it means that
    /// data are missing.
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
