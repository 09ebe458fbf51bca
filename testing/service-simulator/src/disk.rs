//! A store in memory whose log writes take time.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    ClusterId, HistoryUpdate, InitialCluster, LogId, LogIndex, LogStore, RecoveredLog, SharedEntry, Store, StoreCounts,
    StoreError, StoreIdent, StoredHistory, Write,
};
use memory::{MemorySnapshots, MemoryStore, MemoryTables};
use parking_lot::Mutex;
use quorate::store::SupervisedStore;
use runtime::simulation::spend;
use runtime::task::Handle;

use crate::{BoxError, Costs};

/// Copies a store whose log was never trimmed. The copy has blank tables, which its node rebuilds from the log.
pub(crate) fn copy(store: &MemoryStore) -> Result<MemoryStore, BoxError> {
    let (ident, log) = (store.ident(), store.log());
    assert_eq!(log.base().index, LogIndex::ZERO, "the log was trimmed");
    let copy = MemoryStore::new(ident.store, ident.owner, kv_machine::read_applied);
    copy.bind_cluster(ident.initial)?;
    let RecoveredLog { hard_state, commit, tail, slot_states, .. } = log.recover(usize::MAX)?;
    let slot_states = slot_states.into_iter().map(|(index, state)| (index, Some(state))).collect();
    let write = Write { hard_state, commit: Some(commit), entries: tail.into(), slot_states, ..Write::default() };
    copy.log().write(&[write])?;
    let StoredHistory { runs, stamps } = log.history()?.unwrap_or_default();
    for stamp in stamps {
        copy.log().write_with_history(&[], &HistoryUpdate { runs: runs.clone(), stamp })?;
    }
    Ok(copy)
}

/// The store of one run of a node. It is its own log.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) costs: Arc<Mutex<Costs>>,
    pub(crate) is_synced: bool,
    pub(crate) log_delay: Duration,
    pub(crate) engine_thread: Handle,
}

impl Disk {
    /// Spends the time that a batch with these writes takes.
    fn spend_on(&self, writes: &[Write]) {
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
    }
}

impl LogStore for Disk {
    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.spend_on(writes);
        self.store.log().write(writes)
    }

    fn history(&self) -> Result<Option<StoredHistory>, StoreError> {
        self.store.log().history()
    }

    fn write_with_history(&self, writes: &[Write], history: &HistoryUpdate) -> Result<(), StoreError> {
        if !writes.is_empty() || history.runs.is_some() {
            self.spend_on(writes);
        }
        self.store.log().write_with_history(writes, history)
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
    fn mark_outdated(&self) -> Result<(), StoreError> {
        self.store.mark_outdated()
    }

    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError> {
        self.store.mark_diverged(reason)
    }
}
