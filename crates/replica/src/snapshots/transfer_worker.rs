//! The transfers thread: runs the [`TransferManager`] over the bulk lane. Reading a disk or computing a checksum here
//! does not delay the engine's heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus_api::{Lane, LogIndex, NodeId, SnapshotStore, Transport, codec};
use runtime::worker::{Receiver, RecvTimeoutError, Sender};

use super::LogNeededFrom;
use crate::applier::{ApplierJob, Installed};
use crate::clock;
use crate::completions::SnapshotReply;
use crate::error::FatalError;
use crate::message::ReplicaMessage;
use crate::transfer::TransferManager;
use crate::transfer_task::TransferTask;

/// The longest wait for a task.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) struct TransferWorker {
    pub(crate) tasks: Receiver<TransferTask>,
    pub(crate) installed: Receiver<Installed>,
    pub(crate) manager: TransferManager<dyn SnapshotStore>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) jobs: Sender<ApplierJob>,
    pub(crate) requests: Sender<Option<SnapshotReply>>,
    pub(crate) log_needed_from: LogNeededFrom,
    pub(crate) applied: Arc<AtomicU64>,
}

impl TransferWorker {
    /// Runs until [`TransferTask::Finish`] or until the senders are gone.
    pub(crate) async fn run(mut self) -> Result<(), FatalError> {
        loop {
            self.execute_actions();
            let wait = self.manager.deadline().since(clock::now()).min(WAIT_MAX);
            match self.tasks.recv_timeout(wait).await {
                Ok(TransferTask::Finish) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Ok(task) => self.on_task(task),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    fn on_task(&mut self, task: TransferTask) {
        self.manager.applied(LogIndex(self.applied.load(Ordering::Acquire)));
        match task {
            TransferTask::Message { from, message } => self.manager.on_message(clock::now(), from, message),
            TransferTask::LeaderLost(leader) => self.manager.on_leader_lost(leader),
            TransferTask::PeersChanged(connected_peers) => self.manager.retain_peers(&connected_peers),
            TransferTask::Send(request) => self.manager.send_snapshot(clock::now(), request),
            TransferTask::Position { from, position } => self.manager.on_position(clock::now(), from, position),
            TransferTask::Report { peers, growth } => {
                let message = ReplicaMessage::Position(self.manager.report(clock::now(), growth));
                peers.into_iter().for_each(|peer| self.send(peer, &message));
            }
            // The caller handles these.
            TransferTask::Wake | TransferTask::Finish => {}
        }
        // Publish before the first read, so that the log is not trimmed past a snapshot that is now being sent.
        self.publish();
    }

    fn send(&self, to: NodeId, message: &ReplicaMessage) {
        match codec::encode(message) {
            Ok(payload) => self.transport.send(to, Lane::Bulk, payload),
            Err(error) => tracing::error!(to = to.0, %error, "message not encoded"),
        }
    }

    fn publish(&self) {
        *self.log_needed_from.lock() = self.manager.log_needed_from(clock::now());
    }

    fn execute_actions(&mut self) {
        self.manager.applied(LogIndex(self.applied.load(Ordering::Acquire)));
        for (id, outcome) in self.installed.try_iter() {
            self.manager.installed(id, outcome);
        }
        let actions = self.manager.poll(clock::now());
        for (to, message) in actions.messages {
            self.send(to, &ReplicaMessage::Transfer(message));
        }
        // If one of those threads has ended, the replica is about to stop.
        if let Some(manifest) = actions.install {
            let _ = self.jobs.send(ApplierJob::Install(manifest));
        }
        if actions.take {
            let _ = self.requests.send(None);
        }
        self.publish();
    }
}
