//! Simulates the driver's two snapshot threads.
//!
//! ```text
//!   policy ──▶ take a snapshot ──▶ trim the log, after the pending writes ──▶ engine hears of it
//!
//!   SendSnapshot ──▶ transfer over the bulk lane ──▶ replace the tables ──▶ trim the log ──▶ engine hears of it
//! ```
//!
//! The driver's own code decides when to take a snapshot, how far to trim, how transfers proceed and what the engine is
//! told. Each thread's reports arrive a little later, in order.

mod install;
mod positions;
mod take;
mod transfer;

use std::collections::VecDeque;
use std::sync::Arc;

use consensus_api::{AppliedState, LogId, LogIndex, MonoTime, NodeId, SnapshotManifest, SnapshotStore};
use memory::MemorySnapshots;
use replica::transfer::TransferManager;
use replica::{Installations, SnapshotPolicy, SnapshotSettings};

use crate::checks::{Retention, Violation};
use crate::trace::Event;
use crate::world::World;
use crate::world::event_queue::Task;

/// The state that a crash loses.
#[derive(Debug)]
pub(crate) struct SnapshotState {
    pub(crate) policy: SnapshotPolicy,
    pub(crate) installations: Installations,
    pub(crate) manager: TransferManager<MemorySnapshots>,
    /// Whether a snapshot has been requested but not started.
    is_requested: bool,
    is_scheduled: bool,
    /// When the node last reported its position, in the world's time.
    reported_at: MonoTime,
    reports: VecDeque<SnapshotReport>,
}

/// A request to trim the log, with its limits. A trim after an installation has no limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrimRequest {
    pub(crate) base: LogId,
    pub(crate) retention: Option<Retention>,
}

#[derive(Clone, Debug)]
pub(crate) enum SnapshotReport {
    Taken(LogIndex),
    Failed,
    /// Tables and snapshots allow this trim.
    TrimAllowed(TrimRequest),
    Installed(AppliedState),
}

impl SnapshotState {
    pub(crate) fn new(settings: &SnapshotSettings, store: &Arc<MemorySnapshots>, applied: LogIndex) -> SnapshotState {
        // Ignores a snapshot that was received and not installed.
        let covered = covered_indexes(store).into_iter().find(|index| *index <= applied);
        SnapshotState {
            policy: SnapshotPolicy::new(settings, covered.unwrap_or_default(), applied),
            installations: Installations::new(applied),
            manager: TransferManager::new(store.clone(), settings.transfer.clone(), applied),
            is_requested: false,
            is_scheduled: false,
            reported_at: MonoTime::default(),
            reports: VecDeque::new(),
        }
    }
}

fn stored(store: &MemorySnapshots) -> Vec<Arc<SnapshotManifest>> {
    store.list().unwrap_or_default()
}

/// Returns the last index of each stored snapshot, newest first.
fn covered_indexes(store: &MemorySnapshots) -> Vec<LogIndex> {
    stored(store).iter().map(|manifest| manifest.position.index).collect()
}

impl World {
    pub fn kept_snapshots(&self, id: NodeId) -> Vec<Arc<SnapshotManifest>> {
        self.nodes.get(&id).map(|node| stored(&node.snapshots)).unwrap_or_default()
    }

    /// Schedules a report of a snapshot thread.
    fn send_report(&mut self, id: NodeId, report: SnapshotReport) {
        let due = self.now + self.work_delay(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let boot = node.boot;
        let Some(process) = node.process.as_mut() else { return };
        process.snapshots.reports.push_back(report);
        self.queue.schedule(due, Task::SnapshotReport { node: id, boot });
    }

    pub(crate) fn handle_snapshot_report(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let local = node.local(self.now);
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        let snapshots = &mut process.snapshots;
        match snapshots.reports.pop_front() {
            Some(SnapshotReport::Taken(index)) => snapshots.policy.taken(index),
            Some(SnapshotReport::Failed) => snapshots.policy.failed(local),
            Some(SnapshotReport::TrimAllowed(trim)) if snapshots.installations.may_trim(trim.base) => {
                self.queue_trim(id, trim);
            }
            Some(SnapshotReport::Installed(state)) => {
                snapshots.policy.taken(state.position.index);
                snapshots.installations.installed(state.clone());
                self.queue_trim(id, TrimRequest { base: state.position, retention: None });
            }
            Some(SnapshotReport::TrimAllowed(_)) | None => {}
        }
        Ok(())
    }

    /// Triggers the fault that left no space, if the store has rejected a snapshot since `before`.
    fn check_snapshot_space(&mut self, id: NodeId, before: u64) -> Result<(), Violation> {
        if self.disk_full_errors(id) == before {
            return Ok(());
        }
        self.record(Event::NoSnapshotSpace(id));
        self.snapshot_space_full(id)
    }

    fn disk_full_errors(&self, id: NodeId) -> u64 {
        self.nodes.get(&id).map_or(0, |node| node.snapshots.disk_full_errors())
    }
}
