//! What a node needs from its store besides the log and the tables.

#[cfg(feature = "rocksdb")]
mod rocks;

use std::sync::Arc;

use consensus_api::{EngineName, Era, StoreId, StoreOwner};
use kv_core::admin::Backups;
use kv_core::space::Disk;
use kv_machine::read_applied;
use memory::MemoryStore;
use quorate::store::SupervisedStore;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::store::DISK;

/// The first engine and the current era of a cluster, as a node's store records them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredEngine {
    pub(crate) first: EngineName,
    pub(crate) era: Era,
    /// Whether the node has received the change that added it. Until then `era` may be earlier than the era in which it
    /// joined.
    pub(crate) is_member: bool,
}

/// A store that a node can run on.
pub(crate) trait NodeStore: SupervisedStore + Sized {
    /// Opens the node's store. Fails if the data belongs to another node or first engine, or if the log is damaged.
    fn open(config: &NodeConfig, first_engine: EngineName) -> Result<Self, ServiceError>;

    /// Reads the engine from the node's closed store. Returns `None` if the store is blank, and fails if it is
    /// unreadable.
    fn stored_engine(config: &NodeConfig) -> Result<Option<StoredEngine>, ServiceError>;

    /// Returns the snapshots that can be downloaded as backups, or `None` if the store cannot export snapshots.
    fn backups(&self) -> Option<Arc<dyn Backups>>;

    /// Returns the store's disk, if it has one.
    fn disk(self: Arc<Self>) -> Option<Arc<dyn Disk>> {
        None
    }

    /// Returns the version of the [users](crate::users) that the store has recorded, or zero.
    fn users_version(&self) -> u32 {
        0
    }

    /// Records a version of the users durably. A store in memory ignores the call.
    fn record_users_version(&self, _: u32) -> Result<(), ServiceError> {
        Ok(())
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

    fn backups(&self) -> Option<Arc<dyn Backups>> {
        None
    }
}
