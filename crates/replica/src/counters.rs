//! A replica's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus_api::{NodeId, Pressure, Queue};
use parking_lot::Mutex;

use crate::histogram::Histogram;
use crate::holes::{Holes, StoredIndexes};
use crate::log_summary::{PeerLogs, ReportedLog};
use crate::watchdog::ITERATIONS;

/// A replica's counters since it started, and its current queue lengths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaCounts {
    /// Entries that the state machine has applied. Entries covered by an installed snapshot do not count.
    pub applied_entries: u64,
    /// How often this node has become a candidate, pre-votes included.
    pub elections_started: u64,
    /// How often this node has become the leader.
    pub leaderships: u64,
    /// The number of loop iterations over 50 ms in the threads that must not block, in the order of [`ITERATIONS`].
    pub slow_iterations: [u64; ITERATIONS.len()],
    /// The time to write each batch to the log, including its fsync.
    pub sync_durations: Histogram,
    /// The time to apply each batch of entries.
    pub apply_durations: Histogram,
    /// The number of proposals and read barriers that are pending at this node.
    pub pending_requests: u64,
    /// Writes that are not durable yet.
    pub pending_writes: u64,
    /// The number of peer messages that were queued when the engine last ran.
    pub pending_messages: u64,
    /// The waits in the queues that this node's writes cross.
    pub pressure: Pressure,
    /// The commands that were refused because a queue was full, in the order of [`Queue::ALL`].
    pub refused_commands: [u64; Queue::ALL.len()],
    /// The gaps in this node's durable log.
    pub holes: Holes,
    /// How many committed entries each peer had yet to apply when its last hashes arrived. Followers know this too.
    pub reported_lags: BTreeMap<NodeId, u64>,
    /// The summary of this node's log, and the last summary of each peer that has sent one since this node started.
    pub logs: BTreeMap<NodeId, ReportedLog>,
}

/// The live counters behind [`ReplicaCounts`]. None of the locks is held during I/O.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) applied_entries: AtomicU64,
    pub(crate) elections_started: AtomicU64,
    pub(crate) leaderships: AtomicU64,
    pub(crate) sync_durations: Mutex<Histogram>,
    pub(crate) apply_durations: Mutex<Histogram>,
    pub(crate) pending_writes: AtomicU64,
    pub(crate) pending_messages: AtomicU64,
    pub(crate) refused_commands: [AtomicU64; Queue::ALL.len()],
    pub(crate) stored: Mutex<StoredIndexes>,
    pub(crate) reported_lags: Mutex<BTreeMap<NodeId, u64>>,
    pub(crate) peer_logs: PeerLogs,
}

impl Counters {
    pub(crate) fn read(&self) -> ReplicaCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ReplicaCounts {
            applied_entries: read(&self.applied_entries),
            elections_started: read(&self.elections_started),
            leaderships: read(&self.leaderships),
            holes: self.stored.lock().holes(),
            sync_durations: *self.sync_durations.lock(),
            apply_durations: *self.apply_durations.lock(),
            pending_writes: read(&self.pending_writes),
            pending_messages: read(&self.pending_messages),
            refused_commands: self.refused_commands.each_ref().map(read),
            reported_lags: self.reported_lags.lock().clone(),
            ..ReplicaCounts::default()
        }
    }
}
