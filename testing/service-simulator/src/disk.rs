//! A store in memory whose log writes take time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    ClusterId, InitialCluster, LogId, LogIndex, LogStore, NodeId, RecoveredLog, SharedEntry, Store, StoreCounts,
    StoreError, StoreIdent, StoreStart, Write,
};
use memory::{MemorySnapshots, MemoryStore, MemoryTables};
use parking_lot::Mutex;
use quorate::store::SupervisedStore;
use runtime::simulation::spend;
use runtime::task::Handle;

use crate::Costs;

/// The store of one run of a node. It is its own log.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) costs: Arc<Mutex<Costs>>,
    pub(crate) is_synced: bool,
    pub(crate) log_delay: Duration,
    pub(crate) engine_thread: Handle,
}

impl LogStore for Disk {
    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        let costs = self.costs.lock();
        // Most of the engine's time for a write goes into waking threads. So it delays the next step, and not this write.
        let engine_ns = |write: &Write| costs.write_ns + costs.record_ns * write.entries.ranges().count() as u64;
        if let engine_ns @ 1.. = writes.iter().map(engine_ns).sum() {
            self.engine_thread.spawn(async move { spend(Duration::from_nanos(engine_ns)) });
        }
        if self.is_synced {
            spend(costs.sync(writes.iter().map(|write| write.entries.size_bytes() as u64).sum()));
        }
        spend(self.log_delay);
        self.store.log().write(writes)
    }

    fn base(&self) -> LogId {
        self.store.log().base()
    }

    fn recover(&self, tail_bytes_max: usize) -> Result<RecoveredLog, StoreError> {
        self.store.log().recover(tail_bytes_max)
    }

    fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Result<Vec<SharedEntry>, StoreError> {
        self.store.log().read(range, bytes_max)
    }

    fn trim(&self, base: LogId) -> Result<(), StoreError> {
        self.store.log().trim(base)
    }

    fn reset_to(&self, base: LogId) -> Result<(), StoreError> {
        self.store.log().reset_to(base)
    }
}

impl Store for Disk {
    type Log = Disk;
    type Tables = MemoryTables;
    type Snapshots = MemorySnapshots;

    fn log(&self) -> Arc<Disk> {
        Arc::new(self.clone())
    }

    fn tables(&self) -> Arc<MemoryTables> {
        self.store.tables()
    }

    fn snapshots(&self) -> Arc<MemorySnapshots> {
        self.store.snapshots()
    }

    fn ident(&self) -> StoreIdent {
        self.store.ident()
    }

    fn bind_cluster(&self, initial: InitialCluster) -> Result<ClusterId, StoreError> {
        self.store.bind_cluster(initial)
    }

    fn counts(&self) -> StoreCounts {
        self.store.counts()
    }
}

impl SupervisedStore for Disk {
    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, StoreError> {
        self.store.peer_starts()
    }

    fn save_peer_starts(&self, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), StoreError> {
        self.store.save_peer_starts(starts)
    }

    fn mark_outdated(&self) -> Result<(), StoreError> {
        self.store.mark_outdated()
    }

    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError> {
        self.store.mark_diverged(reason)
    }
}
