//! A data directory with RocksDB as a node's store.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus_api::{Era, SnapshotId, Store, StoreError, StoreOwner};
use replica::scrub::{Scrub, ScrubPass};
use storage_rocks::{MEMORY_BYTES_DEFAULT, Restore, RocksStore, StorageError, StoreOptions};

use super::builder::Builder;
use super::error::StartError;
use super::handle::Node;
use super::open::{OpenStore, while_in_use};
use super::store::{SupervisedStore, on_disk};
use crate::machine::{Machine, TABLES, read_applied, strip_cluster_state};

impl Builder {
    /// Restarts a member like [`start`](Builder::start), but never bootstraps a cluster. A program should call `start`
    /// only when its operator asks for a new cluster: a lost or unmounted directory is blank too.
    ///
    /// # Errors
    /// Fails like [`start`](Builder::start), or with [`StartError::NoCluster`] if the directory is missing or belongs
    /// to no cluster. Nothing is written in that case.
    pub async fn restart<M: Machine>(self, directory: impl Into<PathBuf>, machine: M) -> Result<Node<M>, StartError> {
        let directory: PathBuf = directory.into();
        let read = |path: PathBuf| on_disk(move || Ok(storage_rocks::read_ident(&path)?));
        let ident = while_in_use(|| read(directory.clone())).await?;
        if ident.and_then(|ident| ident.cluster).is_none() {
            return Err(StartError::NoCluster { directory });
        }
        self.start(directory, machine).await
    }

    /// Creates this node's data directory from a file that [`Node::backup`] has written. Restore the same file at every
    /// founder of a **new** cluster, and then [`start`](Builder::start) them. They may have other ids, addresses and
    /// another engine than the old cluster, which must be stopped. Ballots and [indexes](crate::Context::index) continue
    /// above those of the old cluster, because they begin at the time of the restore.
    ///
    /// # Errors
    /// Fails if the file is unreadable or damaged, or if the directory exists and is not empty. Nothing is changed then.
    #[expect(clippy::disallowed_methods, reason = "it runs on a thread that may wait")]
    pub async fn restore(&self, backup: impl Into<PathBuf>, directory: impl Into<PathBuf>) -> Result<(), StartError> {
        let (backup, directory): (PathBuf, PathBuf) = (backup.into(), directory.into());
        let restore = Restore {
            owner: StoreOwner::new(self.settings.node, self.settings.engine.name()),
            tables: TABLES,
            applied: read_applied,
            strip_cluster_state: |tables| strip_cluster_state(&*tables),
        };
        on_disk(move || {
            let file = File::open(&backup).map_err(|source| StartError::NoBackup { path: backup, source })?;
            Ok(restore.run(file, &directory).map(drop)?)
        })
        .await
    }
}

impl<P: Into<PathBuf> + Clone + Sync> OpenStore for P {
    type Store = RocksStore;

    fn open(&self, owner: StoreOwner) -> impl Future<Output = Result<Arc<RocksStore>, StartError>> + Send {
        let directory: PathBuf = self.clone().into();
        on_disk(move || Ok(Arc::new(open(&directory, owner)?)))
    }
}

/// Before the cluster's first switch, naming another engine is an error, so that no experiment measures the wrong engine.
fn open(directory: &Path, owner: StoreOwner) -> Result<RocksStore, StorageError> {
    let options =
        StoreOptions { sync: true, tables: TABLES, applied: read_applied, memory_bytes: MEMORY_BYTES_DEFAULT };
    let era = || storage_rocks::inspect_members(directory, TABLES, read_applied).map(|found| found.era());
    match RocksStore::open_for_repair(directory, owner, options) {
        Err(StorageError::OtherEngine { found, .. }) if era()? > Era::FIRST => {
            RocksStore::open_for_repair(directory, StoreOwner::new(owner.node, found), options)
        }
        opened => opened,
    }
}

impl SupervisedStore for RocksStore {
    fn begin_history(&self) -> Result<(), StoreError> {
        replica::begin_history(&*self.log(), &self.counted_starts()?)
    }

    fn mark_outdated(&self) -> Result<(), StoreError> {
        Ok(RocksStore::mark_outdated(self)?)
    }

    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError> {
        Ok(RocksStore::mark_diverged(self, reason)?)
    }

    fn table_damage(&self) -> Option<String> {
        RocksStore::table_damage(self)
    }

    fn repair_tables(&self) -> Result<bool, StoreError> {
        Ok(RocksStore::repair_tables(self)?)
    }

    fn directory(&self) -> Option<&Path> {
        Some(self.path())
    }

    fn export(&self, snapshot: SnapshotId, mut to: &mut dyn Write) -> Result<(), StoreError> {
        Ok(self.snapshots().export_with_cluster(self.ident().cluster, snapshot, &mut to)?)
    }

    fn scrub(self: Arc<Self>) -> Option<Arc<dyn Scrub>> {
        Some(Arc::new(RocksScrub(self)))
    }
}

struct RocksScrub(Arc<RocksStore>);

impl Scrub for RocksScrub {
    fn begin(&self) -> ScrubPass {
        let (store, mut pass) = (self.0.clone(), self.0.begin_scrub());
        Box::new(move || Ok(pass.step(&store)?))
    }

    fn table_damage(&self) -> Option<String> {
        self.0.table_damage()
    }
}
