//! The stores that a node can run on. No other module of this crate names a concrete store.
//!
//! ```text
//!   --store disk     RocksDB in the data directory          feature "rocksdb", on by default
//!   --store memory   lost when the process ends             always available, and the default without that feature
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::identity::StoreStart;
use consensus_api::{Engine, EngineName, Era, NodeId, Store, StoreId, StoreIdent, StoreOwner};
use kv_core::admin::Backups;
use kv_core::space::Disk;
use kv_machine::{KvMachine, read_applied};
use replica::{Parts, Replica, ReplicaConfig, ReplicaError};
use rustix::fs::Mode;
use storage_memory::MemoryStore;
use transport_quic::QuicTransport;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::node;

/// The disk store, for commands that work on a data directory.
#[cfg(feature = "rocksdb")]
pub use storage_rocks as disk;

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreKind {
    /// The data is in the node's data directory.
    #[cfg(feature = "rocksdb")]
    #[default]
    Disk,
    /// The data is in memory, until the process ends.
    #[cfg_attr(not(feature = "rocksdb"), default)]
    Memory,
}

/// What to recommend if a memory store is not enough.
pub const DISK: &str = if cfg!(feature = "rocksdb") { "--store disk" } else { "a build with the feature rocksdb" };

impl StoreKind {
    /// Parses the value of `--store`.
    ///
    /// # Errors
    /// [`ServiceError::Usage`], also if this build has no disk store.
    pub fn parse(word: &str) -> Result<StoreKind, ServiceError> {
        match word {
            "memory" => Ok(StoreKind::Memory),
            #[cfg(feature = "rocksdb")]
            "disk" => Ok(StoreKind::Disk),
            #[cfg(not(feature = "rocksdb"))]
            "disk" => Err(ServiceError::Usage(format!("this build has no disk store; use {DISK}"))),
            _ => Err(ServiceError::Usage(format!("--store is '{word}'; it must be disk or memory"))),
        }
    }

    /// Returns whether the data is lost when the process ends.
    pub fn is_volatile(self) -> bool {
        self == StoreKind::Memory
    }
}

/// Returns how many files a store keeps open at most.
pub fn open_files_max() -> u64 {
    #[cfg(feature = "rocksdb")]
    return disk::open_files_max();
    #[cfg(not(feature = "rocksdb"))]
    return 0;
}

/// Runs a node on the configured store; see [`node::run`].
pub async fn run_node(config: NodeConfig) -> Result<(), ServiceError> {
    keep_files_private();
    match config.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::Disk => node::run::<disk::RocksStore>(config).await,
        StoreKind::Memory => node::run::<MemoryStore>(config).await,
    }
}

/// Lets only the owner of this process read the files that it creates from now on. RocksDB has no setting for that.
pub fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// What a store says about its cluster's engine.
#[derive(Clone, Copy, Debug)]
pub struct StoredEngine {
    pub first: EngineName,
    pub era: Era,
    /// Whether the node has received the change that added it. Until then `era` may be earlier than the era in which it
    /// joined.
    pub is_member: bool,
}

/// A store that a node can run on.
pub trait NodeStore: Store + Sized {
    /// Opens the node's store. Fails if the data belongs to another node or first engine, or is damaged.
    fn open(config: &NodeConfig, first_engine: EngineName) -> Result<Self, ServiceError>;

    /// Reads the engine from the node's closed store. Returns `None` if the store is blank, and fails if it is
    /// unreadable.
    fn stored_engine(config: &NodeConfig) -> Result<Option<StoredEngine>, ServiceError>;

    /// Reads the identity of the node's closed store. Returns `None` if the store is blank or unreadable, which
    /// [`open`](NodeStore::open) reports.
    fn stored_ident(config: &NodeConfig) -> Option<StoreIdent>;

    /// Snapshots that can be downloaded as files, if the store has them.
    fn backups(&self) -> Option<Arc<dyn Backups>>;

    /// Returns the store's disk, if it has one.
    fn disk(self: Arc<Self>) -> Option<Arc<dyn Disk>> {
        None
    }

    /// Returns the starts of the peers' stores that [`save_peer_starts`](NodeStore::save_peer_starts) has saved.
    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, ServiceError>;

    /// Saves the latest starts of the peers' stores for the next start, if the store outlives the process.
    fn save_peer_starts(&self, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), ServiceError>;

    /// Makes sure that the store is never opened again: a peer has seen a later start of it.
    fn mark_outdated(&self) -> Result<(), ServiceError>;

    /// Returns the set of [features](crate::features) that a build needs to open the store.
    fn required_features(&self) -> u8;

    /// Adds to the required features, if the store outlives the process.
    fn require_features(&self, features: u8) -> Result<(), ServiceError>;

    /// Lets one function pointer start an engine on every store.
    fn into_parts(parts: PartsOn<Self>) -> NodeParts;
}

/// The parts of a replica on store `S`.
pub type PartsOn<S> = Parts<<S as Store>::Log, QuicTransport, KvMachine, <S as Store>::Snapshots>;

/// The parts of a replica on any store.
pub enum NodeParts {
    #[cfg(feature = "rocksdb")]
    Disk(PartsOn<disk::RocksStore>),
    Memory(PartsOn<MemoryStore>),
}

impl NodeParts {
    /// Starts a replica with this engine.
    pub fn start<E: Engine>(self, config: ReplicaConfig) -> Result<Replica, ReplicaError> {
        match self {
            #[cfg(feature = "rocksdb")]
            NodeParts::Disk(parts) => replica::start::<E, _, _, _, _>(config, parts),
            NodeParts::Memory(parts) => replica::start::<E, _, _, _, _>(config, parts),
        }
    }
}

impl NodeStore for MemoryStore {
    fn open(config: &NodeConfig, first_engine: EngineName) -> Result<MemoryStore, ServiceError> {
        if !config.log_delay.is_zero() {
            return Err(ServiceError::Usage(format!("--log-delay-ms needs a disk; remove it, or use {DISK}")));
        }
        tracing::warn!("data is kept in memory only and is lost when this node stops");
        Ok(MemoryStore::new(StoreId(rand::random()), StoreOwner::new(config.node, first_engine), read_applied))
    }

    fn stored_engine(_: &NodeConfig) -> Result<Option<StoredEngine>, ServiceError> {
        Ok(None)
    }

    fn stored_ident(_: &NodeConfig) -> Option<StoreIdent> {
        None
    }

    fn backups(&self) -> Option<Arc<dyn Backups>> {
        None
    }

    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, ServiceError> {
        Ok(BTreeMap::new())
    }

    fn save_peer_starts(&self, _: &BTreeMap<NodeId, StoreStart>) -> Result<(), ServiceError> {
        Ok(())
    }

    fn mark_outdated(&self) -> Result<(), ServiceError> {
        Ok(())
    }

    fn required_features(&self) -> u8 {
        0
    }

    fn require_features(&self, _: u8) -> Result<(), ServiceError> {
        Ok(())
    }

    fn into_parts(parts: PartsOn<MemoryStore>) -> NodeParts {
        NodeParts::Memory(parts)
    }
}

#[cfg(feature = "rocksdb")]
mod rocks {
    use std::io::Write;

    use consensus_api::{SnapshotId, SnapshotManifest, SnapshotStore};
    use kv_core::BoxError;
    use kv_core::memory::Share;
    use kv_core::space::DiskSpace;
    use kv_machine::schema;
    use storage_rocks::{RocksSnapshots, RocksStore, StoreOptions};

    use super::*;

    impl NodeStore for RocksStore {
        fn open(config: &NodeConfig, first_engine: EngineName) -> Result<RocksStore, ServiceError> {
            if !config.sync {
                tracing::warn!("writes do not wait for the disk: a power failure loses acknowledged writes");
            }
            let memory_bytes = config.memory.bytes(Share::Store);
            let options =
                StoreOptions { sync: config.sync, tables: &schema::TABLES, applied: read_applied, memory_bytes };
            let owner = StoreOwner::new(config.node, first_engine);
            let store = RocksStore::open(&config.data_dir, owner, options).map_err(ServiceError::storage)?;
            if !config.log_delay.is_zero() {
                let delay_ms = config.log_delay.as_millis();
                tracing::warn!(delay_ms, "every write to the log is delayed: this node is for experiments only");
                store.log().delay_writes(config.log_delay);
            }
            Ok(store)
        }

        fn stored_engine(config: &NodeConfig) -> Result<Option<StoredEngine>, ServiceError> {
            // If the inspection finds no identity, `read_ident` tells a blank store from an unreadable one.
            let found = disk::inspect_members(&config.data_dir, &schema::TABLES, read_applied).unwrap_or_default();
            let (era, is_member) = (found.era(), found.own_member().is_some());
            let ident = match found.ident {
                None => disk::read_ident(&config.data_dir).map_err(ServiceError::storage)?,
                ident => ident,
            };
            Ok(ident.map(|ident| StoredEngine { first: ident.owner.engine, era, is_member }))
        }

        fn stored_ident(config: &NodeConfig) -> Option<StoreIdent> {
            disk::read_ident(&config.data_dir).ok().flatten()
        }

        fn backups(&self) -> Option<Arc<dyn Backups>> {
            Some(Arc::new(RocksBackups(self.snapshots())))
        }

        fn disk(self: Arc<Self>) -> Option<Arc<dyn Disk>> {
            Some(Arc::new(RocksDisk(self)))
        }

        fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, ServiceError> {
            RocksStore::peer_starts(self).map_err(ServiceError::storage)
        }

        fn save_peer_starts(&self, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), ServiceError> {
            RocksStore::save_peer_starts(self, starts).map_err(ServiceError::storage)
        }

        fn mark_outdated(&self) -> Result<(), ServiceError> {
            RocksStore::mark_outdated(self).map_err(ServiceError::storage)
        }

        fn required_features(&self) -> u8 {
            RocksStore::required_features(self)
        }

        fn require_features(&self, features: u8) -> Result<(), ServiceError> {
            RocksStore::require_features(self, features).map_err(ServiceError::storage)
        }

        fn into_parts(parts: PartsOn<RocksStore>) -> NodeParts {
            NodeParts::Disk(parts)
        }
    }

    struct RocksDisk(Arc<RocksStore>);

    impl Disk for RocksDisk {
        fn logged_bytes(&self) -> u64 {
            const RECORD_BYTES: u64 = 128;
            let counts = self.0.log().counts();
            counts.bytes + counts.entries * RECORD_BYTES
        }

        fn check_space(&self) -> Result<DiskSpace, BoxError> {
            let disk::DiskSpace { size_bytes, available_bytes, margin_bytes, required_bytes } = self.0.check_space()?;
            Ok(DiskSpace { size_bytes, available_bytes, margin_bytes, required_bytes })
        }

        fn allocate_reserve(&self) -> Result<(), BoxError> {
            Ok(self.0.allocate_reserve()?)
        }

        fn release_reserve(&self) -> Result<(), BoxError> {
            Ok(self.0.release_reserve()?)
        }

        fn compact_log(&self) -> Result<(), BoxError> {
            Ok(self.0.compact_log()?)
        }

        fn compact_tables(&self, live_bytes: u64) -> Result<(), BoxError> {
            Ok(self.0.compact_tables(live_bytes)?)
        }

        fn rewrite_values(&self) -> Result<bool, BoxError> {
            Ok(self.0.rewrite_values()?)
        }
    }

    struct RocksBackups(Arc<RocksSnapshots>);

    impl Backups for RocksBackups {
        fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, BoxError> {
            Ok(self.0.list()?)
        }

        fn export(&self, id: SnapshotId, mut out: &mut dyn Write) -> Result<(), BoxError> {
            Ok(self.0.export(id, &mut out)?)
        }
    }
}
