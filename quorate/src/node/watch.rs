//! Lets a program follow the status of its node: its role, the members, and the version that they have reached.

use std::sync::Arc;

use consensus_api::restore::fencing_token;
use consensus_api::{Ballot, ReadMode, ReplicaStatus, ReplicatedLog, RequestError, Role};
use replica::Replica;

use super::handle::{Node, RETRY_PAUSE, Shared};

/// The changes of a node's status; see [`Node::watch`]. It does not keep the node running.
pub struct StatusWatch {
    replica: Arc<Replica>,
    restored_at: u64,
    last: Option<ReplicaStatus>,
}

/// Replaces the engine's ballot, which restarts after a restore.
pub(super) fn with_fencing_token(mut status: ReplicaStatus, restored_at: u64) -> ReplicaStatus {
    status.engine.ballot = fencing_token(status.engine.ballot, restored_at);
    status
}

impl StatusWatch {
    /// Returns the current status at the first call. Each later call waits until the role, the leader, the ballot, the
    /// members or their version differ from the last result. A slow caller misses some changes, but never the latest.
    /// Returns `None` once the node has stopped. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<ReplicaStatus> {
        let key = |status: &ReplicaStatus| {
            let engine = &status.engine;
            (engine.role, engine.leader, engine.ballot, engine.membership.version, status.members_version)
        };
        let last = self.last.as_ref().map(key);
        let has_changed = |status: &ReplicaStatus| Some(key(status)) != last;
        self.last = tokio::select! {
            biased;
            _ = self.replica.stopped() => None,
            status = self.replica.wait_until(&has_changed) => status.ok(),
        };
        self.last.clone().map(|status| with_fencing_token(status, self.restored_at))
    }
}

impl<M> Node<M> {
    /// Follows the status, beginning with the current status.
    pub fn watch(&self) -> StatusWatch {
        StatusWatch { replica: self.shared.replica.clone(), restored_at: self.shared.restored_at, last: None }
    }

    /// Runs `task` whenever this node leads and has applied every command that was acknowledged before. Drops the task when
    /// the node loses its leadership, and calls `task` again when it leads again. Returns the result of the first task that
    /// finishes.
    ///
    /// A partitioned or paused leader notices its loss late, so the tasks of two nodes can overlap. Record the task's
    /// effects through commands. For effects outside the cluster, use the task's ballot as a fencing token: each later
    /// leadership has a higher ballot. That holds after a restore too, provided that the clocks are roughly right.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] once the node has stopped.
    pub async fn while_leader<F: Future>(&self, mut task: impl FnMut(Ballot) -> F) -> Result<F::Output, RequestError> {
        let shared = &self.shared;
        loop {
            let leading = shared.replica.wait_until(&|status| status.engine.role == Role::Leader).await;
            let ballot = shared.explain(leading).await?.engine.ballot;
            let has_ended =
                |status: &ReplicaStatus| (status.engine.role, status.engine.ballot) != (Role::Leader, ballot);
            let work = async {
                while shared.read_barrier(ReadMode::Index, shared.deadline()).await.is_err() {
                    runtime::time::sleep(RETRY_PAUSE).await;
                }
                task(fencing_token(ballot, shared.restored_at)).await
            };
            let ended = tokio::select! {
                biased;
                ended = shared.replica.wait_until(&has_ended) => ended,
                result = work => return Ok(result),
            };
            shared.explain(ended).await?;
        }
    }

    /// Returns the highest [version](crate::InMemoryStateMachine::VERSION) whose commands this node may propose: every
    /// member runs it, or such a command was already applied. Until the first such command, the result falls again if a
    /// member is down, or returns to an earlier build.
    pub fn version(&self) -> u32 {
        self.shared.version_in(&self.status())
    }

    /// Waits without a time limit until the [version](Node::version) is at least `version`.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the node stops first.
    pub async fn wait_for_version(&self, version: u32) -> Result<(), RequestError> {
        self.shared.explain(self.shared.wait_for_version(version).await).await
    }
}

impl Shared {
    pub(super) fn version_in(&self, status: &ReplicaStatus) -> u32 {
        status.members_version.max(self.session.progress.version())
    }

    pub(super) async fn wait_for_version(&self, version: u32) -> Result<(), RequestError> {
        self.replica.wait_until(&|status| self.version_in(status) >= version).await.map(drop)
    }
}
