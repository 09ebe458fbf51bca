//! The kinds of store that a node can run on.
//!
//! ```text
//!   --store disk     RocksDB in the data directory          feature "rocksdb", on by default
//!   --store memory   lost when the process ends             always available, and the default without that feature
//! ```

use consensus_api::StoreIdent;
use rustix::fs::Mode;

use crate::config::NodeConfig;
use crate::error::ServiceError;

/// The disk store, for commands that work on a data directory.
#[cfg(feature = "rocksdb")]
pub(crate) use storage_rocks as disk;

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StoreKind {
    /// The data is in the node's data directory.
    #[cfg(feature = "rocksdb")]
    #[default]
    Disk,
    /// The data is in memory, until the process ends.
    #[cfg_attr(not(feature = "rocksdb"), default)]
    Memory,
}

/// The remedy that error messages recommend if a command needs a store on disk.
pub(crate) const DISK: &str =
    if cfg!(feature = "rocksdb") { "--store disk" } else { "a build with the feature rocksdb" };

impl StoreKind {
    /// Parses the value of `--store`.
    ///
    /// # Errors
    /// [`ServiceError::Usage`], also if this build has no disk store.
    pub(crate) fn parse(word: &str) -> Result<StoreKind, ServiceError> {
        match word.to_ascii_lowercase().as_str() {
            "memory" => Ok(StoreKind::Memory),
            #[cfg(feature = "rocksdb")]
            "disk" => Ok(StoreKind::Disk),
            #[cfg(not(feature = "rocksdb"))]
            "disk" => Err(ServiceError::Usage(format!("this build has no disk store; use {DISK}"))),
            _ => Err(ServiceError::Usage(format!("--store is '{word}'; it must be disk or memory"))),
        }
    }

    /// Returns whether the data is lost when the process ends.
    pub(crate) fn is_volatile(self) -> bool {
        self == StoreKind::Memory
    }
}

/// Reads the identity of the node's closed store. Returns `None` if the store is blank, and fails if it is unreadable.
pub(crate) fn read_ident(config: &NodeConfig) -> Result<Option<StoreIdent>, ServiceError> {
    match config.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::Disk => disk::read_ident(&config.data_dir).map_err(ServiceError::storage),
        StoreKind::Memory => Ok(None),
    }
}

/// The members that a closed store knows.
#[cfg_attr(not(feature = "rocksdb"), allow(dead_code))]
pub(crate) struct StoredMembers {
    /// The version of the applied members.
    pub(crate) version: u64,
    /// The addresses of the latest members. The list is empty if they are unreadable.
    pub(crate) addresses: Vec<String>,
}

/// Reads the members of the node's closed store. Returns `None` if the node has never run in its cluster.
pub(crate) fn read_members(config: &NodeConfig) -> Result<Option<StoredMembers>, ServiceError> {
    match config.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::Disk => {
            let found = disk::inspect_members(&config.data_dir, &kv_machine::schema::TABLES, kv_machine::read_applied)
                .map_err(ServiceError::storage)?;
            let applied = found.members.as_ref().map(|applied| &applied.latest);
            let latest = found.membership_entries.last().map(|(_, members)| members).or(applied);
            let addresses = latest.iter().flat_map(|it| it.members.values()).map(|it| it.address.clone()).collect();
            let has_run = latest.is_some() || found.hard_state.is_some() || !found.damage.is_empty();
            Ok(has_run.then(|| StoredMembers { version: applied.map_or(0, |members| members.version), addresses }))
        }
        StoreKind::Memory => Ok(None),
    }
}

/// Returns the maximum number of files that a store keeps open.
pub(crate) fn open_files_max() -> u64 {
    #[cfg(feature = "rocksdb")]
    return disk::open_files_max();
    #[cfg(not(feature = "rocksdb"))]
    return 0;
}

/// Returns whether a node has marked the tables in this data directory as damaged.
#[cfg_attr(not(feature = "rocksdb"), allow(unused_variables))]
pub(crate) fn has_marked_tables(data_dir: &std::path::Path) -> bool {
    #[cfg(feature = "rocksdb")]
    return disk::has_marked_tables(data_dir);
    #[cfg(not(feature = "rocksdb"))]
    return false;
}

/// Lets only the owner of this process read the files that it creates from now on. RocksDB has no setting for that.
pub(crate) fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}
