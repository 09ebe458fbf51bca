//! Checks that no read barrier misses what any node has acknowledged or read before the barrier began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{
    Applied, AppliedMembership, EngineName, Era, EventStream, LogIndex, Membership, NodeId, Permit, Pressure, Queue,
    ReadMode, Rejection, ReplicaStatus, ReplicatedLog, RequestError, StatusPredicate,
};
use replica::Replica;

pub(crate) struct CheckedLog {
    pub(crate) replica: Arc<Replica>,
    /// The highest index that any node has returned.
    pub(crate) observed: Arc<AtomicU64>,
}

impl CheckedLog {
    fn observe(&self, applied: &Applied) {
        self.observed.fetch_max(applied.index.0, Ordering::Relaxed);
    }
}

#[async_trait]
impl ReplicatedLog for CheckedLog {
    async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.replica.propose(command, timeout).await.inspect(|applied| self.observe(applied))
    }

    async fn append(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.replica.append(command, timeout).await.inspect(|applied| self.observe(applied))
    }

    async fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        let before = self.observed.load(Ordering::Relaxed);
        let index = self.replica.read_barrier(mode, timeout).await?;
        assert!(index.0 >= before, "stale read: a barrier returns {index} after a client has seen {before}");
        self.observed.fetch_max(index.0, Ordering::Relaxed);
        Ok(index)
    }

    async fn propose_with_early_reply(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.replica.propose_with_early_reply(command, timeout).await
    }

    fn pressure(&self) -> Pressure {
        self.replica.pressure()
    }

    fn refuse(&self, queue: Queue, waited: Duration) -> Rejection {
        self.replica.refuse(queue, waited)
    }

    fn status(&self) -> ReplicaStatus {
        self.replica.status()
    }

    async fn wait_until(&self, predicate: StatusPredicate<'_>) -> Result<ReplicaStatus, RequestError> {
        self.replica.wait_until(predicate).await
    }

    fn applied_membership(&self) -> Option<AppliedMembership> {
        self.replica.applied_membership()
    }

    async fn change_membership_while(
        &self,
        permit: &dyn Permit,
        target: Arc<Membership>,
        timeout: Duration,
    ) -> Result<LogIndex, RequestError> {
        self.replica.change_membership_while(permit, target, timeout).await
    }

    async fn transfer_leadership(&self, to: Option<NodeId>, timeout: Duration) -> Result<(), RequestError> {
        self.replica.transfer_leadership(to, timeout).await
    }

    async fn switch_engine_while(
        &self,
        permit: &dyn Permit,
        to: EngineName,
        timeout: Duration,
    ) -> Result<Era, RequestError> {
        self.replica.switch_engine_while(permit, to, timeout).await
    }

    async fn campaign(&self) -> Result<(), RequestError> {
        self.replica.campaign().await
    }

    async fn snapshot(&self) -> Result<LogIndex, RequestError> {
        self.replica.snapshot().await
    }

    async fn digest(&self) -> Result<(LogIndex, [u8; 32]), RequestError> {
        self.replica.digest().await
    }

    fn events(&self) -> EventStream {
        self.replica.events()
    }

    async fn shutdown(&self) {
        self.replica.shutdown().await
    }
}
