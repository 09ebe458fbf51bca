//! Adapts the RocksDB store to the interfaces that a node and its service need.

use std::io::Write;
use std::sync::Arc;

use consensus_api::{ClusterId, EngineName, SnapshotId, SnapshotManifest, SnapshotStore, Store, StoreOwner};
use kv_core::BoxError;
use kv_core::admin::Backups;
use kv_core::memory::Share;
use kv_core::space::{Disk, DiskSpace};
use kv_machine::{read_applied, schema};
use storage_rocks::{RocksSnapshots, RocksStore, StoreOptions};

use super::{NodeStore, StoredEngine};
use crate::config::NodeConfig;
use crate::error::ServiceError;

impl NodeStore for RocksStore {
    fn open(config: &NodeConfig, first_engine: EngineName) -> Result<RocksStore, ServiceError> {
        if !config.sync {
            tracing::warn!("writes do not wait for the disk: a power failure loses acknowledged writes");
        }
        let memory_bytes = config.memory.bytes(Share::Store);
        let options = StoreOptions { sync: config.sync, tables: &schema::TABLES, applied: read_applied, memory_bytes };
        let owner = StoreOwner::new(config.node, first_engine);
        let store = RocksStore::open_for_repair(&config.data_dir, owner, options).map_err(ServiceError::storage)?;
        if !config.log_delay.is_zero() {
            let delay_ms = config.log_delay.as_millis();
            tracing::warn!(delay_ms, "every write to the log is delayed: this node is for experiments only");
            store.log().delay_writes(config.log_delay);
        }
        Ok(store)
    }

    fn stored_engine(config: &NodeConfig) -> Result<Option<StoredEngine>, ServiceError> {
        // If the inspection finds no identity, `read_ident` tells a blank store from an unreadable one.
        let found = storage_rocks::inspect_members(&config.data_dir, &schema::TABLES, read_applied).unwrap_or_default();
        let (era, is_member) = (found.era(), found.own_member().is_some());
        let ident = match found.ident {
            None => storage_rocks::read_ident(&config.data_dir).map_err(ServiceError::storage)?,
            ident => ident,
        };
        Ok(ident.map(|ident| StoredEngine { first: ident.owner.engine, era, is_member }))
    }

    fn backups(&self) -> Option<Arc<dyn Backups>> {
        Some(Arc::new(RocksBackups(self.snapshots(), self.ident().cluster)))
    }

    fn disk(self: Arc<Self>) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(RocksDisk(self)))
    }

    fn users_version(&self) -> u32 {
        RocksStore::users_version(self)
    }

    fn record_users_version(&self, version: u32) -> Result<(), ServiceError> {
        RocksStore::record_users_version(self, version).map_err(ServiceError::storage)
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
        let storage_rocks::DiskSpace { size_bytes, available_bytes, margin_bytes, required_bytes, tables_bytes } =
            self.0.check_space()?;
        Ok(DiskSpace { size_bytes, available_bytes, margin_bytes, required_bytes, tables_bytes })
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

    fn collect_garbage(&self, free_bytes: u64) -> Result<bool, BoxError> {
        Ok(self.0.collect_garbage(free_bytes)?)
    }

    fn rewrite_values(&self) -> Result<bool, BoxError> {
        Ok(self.0.rewrite_values()?)
    }

    fn rewrite_all_values(&self) -> Result<bool, BoxError> {
        Ok(self.0.rewrite_all_values()?)
    }
}

/// The snapshots of a store, and the cluster that their backups name.
struct RocksBackups(Arc<RocksSnapshots>, Option<ClusterId>);

impl Backups for RocksBackups {
    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, BoxError> {
        Ok(self.0.list()?)
    }

    fn export(&self, id: SnapshotId, mut out: &mut dyn Write) -> Result<(), BoxError> {
        Ok(self.0.export_with_cluster(self.1, id, &mut out)?)
    }
}
