//! Snapshots of a running replica: taking them, trimming the log behind them, sending them to peers and installing
//! them.
//!
//! ```text
//!            ┌── policy: after so many entries or bytes ──▶ snapshots thread: take ──▶ SnapshotFinished
//!   driver ──┤                                                   └── trim target ──▶ TrimWanted ──▶ writer ──▶ Trimmed
//!            ├── SendSnapshot ──▶ transfers thread ◀══ bulk lane ══▶ peers
//!            │                          └─ Install ─▶ applier: replaces the tables ──▶ Installed
//!            └── Installed ──▶ writer: log.trim ──▶ Trimmed ──▶ SnapshotInstalled ──▶ engine
//! ```
//!
//! The writer thread trims the log, and the driver decides whether it may, because it knows which installations the
//! engine knows of. Before the engine learns of an installation, it still emits entries that the new tables cover or
//! that do not follow them. So entries carry the number of installations that the engine knows of, and the applier
//! skips those with an old number.
//!
//! If a snapshot cannot be taken or received, the replica continues without it and retries later.

mod installations;
mod policy;
mod snapshot_worker;
mod stored_bytes;
mod transfer_worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{
    LogId, LogIndex, LogStore, Membership, MonoTime, NodeId, SendSnapshot, SnapshotId, SnapshotManifest, SnapshotStore,
    StoreError, Transport,
};
use parking_lot::Mutex;
use runtime::worker::{self, Sender, SyncSender};

pub use crate::snapshots::installations::Installations;
pub use crate::snapshots::policy::{SnapshotPolicy, SnapshotSettings, trim_target};
pub(crate) use snapshot_worker::SnapshotWorker;
pub(crate) use stored_bytes::stored_bytes;
pub(crate) use transfer_worker::TransferWorker;

use crate::applier::{ApplierJob, Installed};
use crate::completions::{Completions, SnapshotOutcome, SnapshotReply};
use crate::error::PartError;
use crate::transfer::TransferManager;
use crate::transfer_task::TransferTask;

/// The latest [`TransferManager::log_needed_from`], shared with the snapshots thread.
pub(crate) type LogNeededFrom = Arc<Mutex<Option<LogIndex>>>;

/// The maximum number of tasks queued for the transfers thread. Further messages are dropped; the peers resend them.
const TASKS_MAX: usize = 64;

/// What the two threads need from the rest of the replica.
pub(crate) struct SnapshotDeps {
    pub(crate) store: Arc<dyn SnapshotStore>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) jobs: Sender<ApplierJob>,
    pub(crate) completions: Completions,
    /// The applied index.
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) installed: worker::Receiver<Installed>,
}

/// Builds the driver's side and the two workers. The newest snapshot covers `newest`.
pub(crate) fn build(
    settings: SnapshotSettings,
    newest: LogIndex,
    deps: SnapshotDeps,
) -> (SnapshotHandle, SnapshotWorker, TransferWorker) {
    let SnapshotDeps { store, log, transport, jobs, completions, applied: shared, installed } = deps;
    let applied = LogIndex(shared.load(Ordering::Acquire));
    let log_needed_from = LogNeededFrom::default();
    let (requests, request_receiver) = worker::channel();
    let (tasks, task_receiver) = worker::sync_channel(TASKS_MAX);
    let snapshot_worker = SnapshotWorker {
        requests: request_receiver,
        store: store.clone(),
        log,
        jobs: jobs.clone(),
        log_needed_from: log_needed_from.clone(),
        tail_entries: settings.tail_entries,
        completions,
    };
    let policy = SnapshotPolicy::new(&settings, newest, applied);
    let manager = TransferManager::new(store, settings.transfer, applied);
    let transfer_worker = TransferWorker {
        tasks: task_receiver,
        installed,
        manager,
        transport,
        jobs,
        requests: requests.clone(),
        log_needed_from,
        applied: shared,
    };
    (
        SnapshotHandle { policy, requests, tasks, installations: Installations::new(applied), replies: Vec::new() },
        snapshot_worker,
        transfer_worker,
    )
}

/// The driver's handle to the snapshots thread and the transfers thread.
pub(crate) struct SnapshotHandle {
    pub(crate) policy: SnapshotPolicy,
    requests: Sender<Option<SnapshotReply>>,
    pub(crate) tasks: SyncSender<TransferTask>,
    pub(crate) installations: Installations,
    /// Replies that wait until the status shows their outcome.
    replies: Vec<(SnapshotReply, Result<LogIndex, PartError>)>,
}

impl SnapshotHandle {
    /// Requests a snapshot. If the thread has ended, the replica is about to stop.
    pub(crate) fn take(&self, reply: Option<SnapshotReply>) {
        let _ = self.requests.send(reply);
    }

    pub(crate) fn on_finished(&mut self, now: MonoTime, outcome: SnapshotOutcome, replies: Vec<SnapshotReply>) {
        let result = match outcome {
            SnapshotOutcome::Taken(index) => {
                self.policy.taken(index);
                Ok(index)
            }
            SnapshotOutcome::Failed(reason) => {
                self.policy.failed(now);
                Err(reason)
            }
        };
        self.replies.extend(replies.into_iter().map(|reply| (reply, result.clone())));
    }

    pub(crate) fn send_replies(&mut self) {
        for (reply, result) in self.replies.drain(..) {
            // The caller may have given up.
            let _ = reply.send(result);
        }
    }

    /// Stops transfers to peers that have left. If the queue is full, those transfers time out instead.
    pub(crate) fn change_peers(&self, connected_peers: &Membership) {
        let _ = self.tasks.try_send(TransferTask::PeersChanged(connected_peers.clone()));
    }

    /// If the queue is full, a transfer from that leader ends with its timeout instead.
    pub(crate) fn on_leader_lost(&self, leader: NodeId) {
        let _ = self.tasks.try_send(TransferTask::LeaderLost(leader));
    }

    /// Reports this node's position to the peers. If the queue is full, the next report replaces this report.
    pub(crate) fn report_position(&self, peers: Vec<NodeId>) {
        let _ = self.tasks.try_send(TransferTask::Report { peers, growth: self.policy.growth() });
    }

    /// Starts a transfer. If the queue is full, the engine repeats its request.
    pub(crate) fn send(&self, request: SendSnapshot) {
        let _ = self.tasks.try_send(TransferTask::Send(request));
    }
}

/// The snapshot store of a state machine without snapshots. Its log is never trimmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoSnapshots;

/// The error that [`NoSnapshots`] returns when asked to take, receive or install a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this state machine has no snapshots; start the replica with a snapshot store")]
pub struct NoSnapshotsError;

impl From<NoSnapshotsError> for StoreError {
    fn from(error: NoSnapshotsError) -> StoreError {
        StoreError::recoverable(error)
    }
}

impl SnapshotStore for NoSnapshots {
    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        Err(NoSnapshotsError.into())
    }

    fn set_in_transfer(&self, _: &[SnapshotId]) {}

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError> {
        Ok(Vec::new())
    }

    fn read(&self, _: SnapshotId, _: u64, _: usize) -> Result<Option<Bytes>, StoreError> {
        Ok(None)
    }

    fn receive(&self, _: &SnapshotManifest) -> Result<u64, StoreError> {
        Err(NoSnapshotsError.into())
    }

    fn append(&self, _: SnapshotId, _: u64, _: &[u8]) -> Result<u64, StoreError> {
        Err(NoSnapshotsError.into())
    }

    fn cancel_receive(&self) {}

    fn install(&self, _: SnapshotId) -> Result<(), StoreError> {
        Err(NoSnapshotsError.into())
    }

    fn installed(&self) -> Result<Option<LogId>, StoreError> {
        Ok(None)
    }
}
