//! Moves a data directory to a new cluster in place, after its cluster has permanently lost its quorum.
//!
//! ```text
//!   begin: one batch ──▶ the caller changes the tables ──▶ finish: snapshots removed, then one batch
//!   the new cluster,     a crash here leaves a directory    empty log, no hard state,
//!   and no owner         that no node of any build opens    the owner again
//! ```

use consensus_api::{Ballot, InitialCluster, LogId, LogIndex, NodeId, SnapshotStore, Store, StoreIdent, StoreOwner};

use crate::database::Durability;
use crate::error::StorageError;
use crate::files;
use crate::identity::{self, is_between_clusters};
use crate::record::{BASE_KEY, HARD_STATE_KEY, IDENT_KEY, RUNS_KEY, STAMP_KEY};
use crate::snapshots;
use crate::store::RocksStore;

impl RocksStore {
    /// Durably leaves the current cluster for `initial`. No node can open the store until
    /// [`finish_new_cluster`](RocksStore::finish_new_cluster) has returned.
    ///
    /// # Errors
    /// Fails if the identity cannot be written.
    pub fn begin_new_cluster(&self, initial: InitialCluster) -> Result<(), StorageError> {
        self.update_ident(|ident| {
            let owner = StoreOwner { node: NodeId::NONE, ..ident.owner };
            Ok(StoreIdent { owner, cluster: Some(initial.cluster_id()), initial, ..ident.clone() })
        })
    }

    /// Removes the old cluster's snapshots, peers, histories, entries, slot states and hard state, and makes `node` the store's
    /// owner. The tables must be durable up to `applied`, where the new log begins.
    ///
    /// # Errors
    /// Fails if a file cannot be removed or written, or if the write to the log fails.
    ///
    /// # Panics
    /// Panics unless [`begin_new_cluster`](RocksStore::begin_new_cluster) was called first.
    pub fn finish_new_cluster(self, node: NodeId, applied: LogIndex) -> Result<(), StorageError> {
        let mut ident = self.ident();
        assert!(is_between_clusters(&ident), "the store still belongs to its old cluster");
        // The snapshots contain the old members, so no node may receive them.
        let stored = self.snapshots();
        stored.cancel_receive();
        snapshots::list(stored.retained.directory()?)?.iter().try_for_each(|path| files::remove(path))?;
        files::sync_directory(stored.retained.directory()?)?;
        files::remove(&self.path.join(crate::directory::PEER_STARTS))?;
        if self.log().database().last_run.is_none() {
            files::remove(&self.path.join(crate::directory::LAST_RUN))?;
        }

        ident.owner.node = node;
        let (log, base) = (self.log(), LogId { index: applied, ballot: Ballot::ZERO });
        log.database().commit(0, Some(applied), Durability::Synced, |batch| {
            log.slot_states.clear(batch);
            batch.delete_entries(LogIndex::ZERO, log.highest());
            [HARD_STATE_KEY, RUNS_KEY, STAMP_KEY].into_iter().for_each(|key| batch.delete(key));
            batch.put(BASE_KEY, &(ident.store, base))?;
            // The tables may never reach the old cluster's version of the users.
            batch.put(IDENT_KEY, &identity::to_stored(&ident, self.users_version().min(1))?)
        })
    }
}
