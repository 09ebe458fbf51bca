//! A node's storage.

use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::StoreError;
use crate::ballot_index::BallotIndex;
use crate::identity::{InitialCluster, StoreIdent};
use crate::ids::{Ballot, ClusterId, LogIndex};
use crate::log_store::{LogStore, Write};
use crate::snapshot::SnapshotStore;
use crate::state_machine::AppliedState;
use crate::tables::{TableRead, Tables};

/// The open storage of one node: its log, tables, snapshots and identity.
///
/// Each implementation has its own way to open a store. Opening a store increments [`StoreIdent::boots`].
///
/// ```text
///   Store ─┬─ log ────────▶ LogStore        entries and the hard state
///          ├─ tables ─────▶ Tables          the state machine's tables
///          ├─ snapshots ──▶ SnapshotStore   snapshots of the tables
///          └─ ident ──────▶ StoreIdent      node, engine, cluster, number of starts
/// ```
pub trait Store: Send + Sync + 'static {
    /// The storage for log entries and the hard state.
    type Log: LogStore;
    /// The storage for the state machine's tables.
    type Tables: Tables;
    /// The storage for snapshots of the tables.
    type Snapshots: SnapshotStore;

    /// Returns a shared handle to the log.
    fn log(&self) -> Arc<Self::Log>;

    /// Returns a shared handle to the tables.
    fn tables(&self) -> Arc<Self::Tables>;

    /// Returns a shared handle to the snapshots.
    fn snapshots(&self) -> Arc<Self::Snapshots>;

    /// Returns the store's identity.
    fn ident(&self) -> StoreIdent;

    /// Durably binds the store to a cluster and returns the cluster's id.
    ///
    /// # Errors
    /// Fails if the store belongs to another cluster.
    fn bind_cluster(&self, initial: InitialCluster) -> Result<ClusterId, StoreError>;

    /// Returns statistics since the store was opened.
    fn counts(&self) -> StoreCounts;
}

/// Reads the applied state from the tables. The state machine provides this function, since only it knows their format.
pub type ReadApplied = fn(&dyn TableRead) -> Result<AppliedState, Box<dyn Error + Send + Sync>>;

/// Statistics of a store since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    /// The write statistics of the log.
    pub log: LogCounts,
    /// The number of batches written to the tables.
    pub table_writes: u64,
    /// The current memory use of the buffers and caches, in bytes. It is zero if the store itself is in memory.
    pub memory_bytes: u64,
    /// The number of snapshots that could not be taken.
    pub failed_snapshots: u64,
    /// The statistics of the search for damage, and of repairs.
    pub scrub: ScrubCounts,
}

/// Statistics of a store's scrub since the store was opened. A scrub reads all stored data to find damage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubCounts {
    /// The number of bytes that were read.
    pub bytes: u64,
    /// The number of completed passes.
    pub passes: u64,
    /// The number of snapshots that were deleted because they were damaged.
    pub damaged_snapshots: u64,
    /// How often damaged tables were replaced.
    pub table_repairs: u64,
}

/// The result of one step of a scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// The step has read this many bytes, and found no damage.
    Read(u64),
    /// A snapshot had this damage, and was deleted. The pass can continue.
    DamagedSnapshot(String),
    /// The log or the tables have this damage, so the node must stop. The text includes the remedy.
    Damaged(String),
    /// The pass is complete.
    Done,
}

/// Write statistics of a log since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounts {
    /// The number of fsyncs.
    pub syncs: u64,
    /// The number of batches.
    pub writes: u64,
    /// The number of [records](crate::Record): a run of no-ops counts once, here and in `rewritten_entries`.
    pub entries: u64,
    /// The total size of the entries' payloads, in bytes.
    pub bytes: u64,
    /// The number of entries written at an index that was written before, even if the earlier entry was removed.
    pub rewritten_entries: u64,
    /// The total size of the rewritten entries' payloads, in bytes.
    pub rewritten_bytes: u64,
}

/// Collects the [`LogCounts`] of a [`LogStore`]. Several threads may use it concurrently.
#[derive(Debug, Default)]
pub struct LogCounter(Mutex<Counted>);

#[derive(Debug, Default)]
struct Counted {
    counts: LogCounts,
    /// The indexes that were ever written.
    written: BallotIndex,
}

impl LogCounter {
    /// Returns the current counts.
    pub fn read(&self) -> LogCounts {
        self.lock().counts
    }

    /// Sets the indexes that count as already written. Call this with the log's content when the log is opened.
    pub fn opened_with(&self, entries: &BallotIndex) {
        self.lock().written = entries.clone();
    }

    /// Counts a batch, and an fsync if `synced` is true.
    pub fn add_batch(&self, synced: bool) {
        let counts = &mut self.lock().counts;
        counts.writes += 1;
        counts.syncs += u64::from(synced);
    }

    /// Counts an fsync without a write.
    pub fn add_sync(&self) {
        self.lock().counts.syncs += 1;
    }

    /// Counts the records and payload bytes of `writes`, and detects rewrites.
    pub fn add_entries(&self, writes: &[Write]) {
        let Counted { counts, written } = &mut *self.lock();
        for record in writes.iter().flat_map(|write| write.entries.records()) {
            let (first, bytes) = (record.first().index, record.first().payload_bytes() as u64);
            counts.entries += 1;
            counts.bytes += bytes;
            if written.get(first).is_some() {
                counts.rewritten_entries += 1;
                counts.rewritten_bytes += bytes;
            }
            // With one ballot, the index has a single range.
            written.set_range(first, record.last_index(), Ballot::ZERO);
        }
    }

    /// Forgets the indexes up to `base`.
    pub fn trim(&self, base: LogIndex) {
        self.lock().written.trim(base);
    }

    fn lock(&self) -> MutexGuard<'_, Counted> {
        // No method panics while it holds the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Entry, Payload};
    use crate::time::LogTime;

    /// Writes an entry at each index in turn. Returns which of them were rewrites.
    fn rewrites(counter: &LogCounter, indexes: &[u64]) -> Vec<bool> {
        let put = |index: &u64| {
            let before = counter.read().rewritten_entries;
            let (index, ballot, log_time) = (LogIndex(*index), Ballot::ZERO, LogTime::default());
            let entries = vec![Arc::new(Entry { index, ballot, log_time, payload: Payload::Noop })];
            counter.add_entries(&[Write { entries: entries.into(), ..Write::default() }]);
            counter.read().rewritten_entries > before
        };
        indexes.iter().map(put).collect()
    }

    #[test]
    fn the_second_entry_at_an_index_is_a_rewrite() {
        let counter = LogCounter::default();
        assert_eq!(rewrites(&counter, &[3, 7, 9, 5, 6, 4, 8]), [false; 7]);
        assert_eq!(rewrites(&counter, &[9, 3, 10]), [true, true, false]);
        counter.trim(LogIndex(5));
        assert_eq!(rewrites(&counter, &[6, 8, 11]), [true, true, false]);
    }

    #[test]
    fn a_run_of_no_ops_counts_once() {
        let (counter, ballot, log_time) = (LogCounter::default(), Ballot::ZERO, LogTime::default());
        let noop = |index| Arc::new(Entry { index: LogIndex(index), ballot, log_time, payload: Payload::Noop });
        counter.add_entries(&[Write { entries: (1..=100).map(noop).collect(), ..Write::default() }]);
        assert_eq!(counter.read().entries, 1);
        assert_eq!(rewrites(&counter, &[50, 100, 101]), [true, true, false]);
    }

    #[test]
    fn existing_entries_count_as_written() {
        let mut held = BallotIndex::default();
        for index in [4, 5, 8] {
            held.set(LogIndex(index), Ballot { round: index, ..Ballot::ZERO });
        }
        let counter = LogCounter::default();
        counter.opened_with(&held);
        assert_eq!(rewrites(&counter, &[4, 5, 6, 7, 8, 9]), [true, true, false, false, true, false]);
    }
}
