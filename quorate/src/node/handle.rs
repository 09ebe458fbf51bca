//! The handle of a running node: reads, the status, and the shutdown.

use std::io::Write;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus_api::{
    InitialCluster, ReadMode, Rejection, ReplicaStatus, ReplicatedLog, RequestError, SnapshotId, StoreCounts,
    StoreError, Tables,
};
use node_metrics::Format;
use replica::Replica;
use replica::proposer::Proposer;
use runtime::time::{Instant, timeout_at};
use tokio::sync::OnceCell;

use super::error::StopError;
use super::link::LinkObserver;
use super::propose::NodeSession;
use super::settings::Settings;
use super::supervisor::Outcome;
use super::watch::with_fencing_token;
use crate::machine::{FullSnapshots, Machine, Reader};

/// The minimum time that a leader allows for the transfer of its leadership before a shutdown.
const TRANSFER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the socket to close, and how often it checks.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before a request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A running member of a cluster, with its state machine `M`.
///
/// Every node accepts every request, and forwards it to the leader if necessary. Clones refer to the same node.
/// Dropping the last clone stops the node in the background; [`shutdown`](Node::shutdown) also waits for that.
pub struct Node<M = ()> {
    pub(super) shared: Arc<Shared>,
    pub(super) reader: Reader<M>,
}

/// Writes a snapshot of the node's store as a backup.
type Export = Box<dyn Fn(SnapshotId, &mut dyn Write) -> Result<(), StoreError> + Send + Sync>;

/// It holds neither the store nor the link, so that both are free once the node has stopped.
pub(super) struct Shared {
    pub(super) replica: Arc<Replica>,
    pub(super) settings: Settings,
    pub(super) cluster: InitialCluster,
    /// The index after which this cluster has continued a backup, or zero.
    pub(super) restored_at: u64,
    pub(super) proposer: Proposer<Shared>,
    pub(super) session: NodeSession,
    pub(super) link: LinkObserver,
    pub(super) tables: Weak<dyn Tables>,
    pub(super) snapshots: Weak<FullSnapshots>,
    pub(super) export: Export,
    pub(super) directory: Option<PathBuf>,
    pub(super) store_counts: Box<dyn Fn() -> StoreCounts + Send + Sync>,
    pub(super) outcome: Outcome,
    /// Whether this run of the node was seen to be a member.
    pub(super) was_member: AtomicBool,
    /// Set by the first shutdown. Later, the port may belong to another node.
    pub(super) socket_closed: OnceCell<()>,
}

impl<M: Machine> Node<M> {
    /// Calls `read` with a state that includes every command that any node has acknowledged before this call, so the
    /// read is linearizable. Keep `read` short: it runs on the caller's task, and a state in memory gets no command
    /// meanwhile.
    ///
    /// # Errors
    /// Fails if no quorum responds within the [request timeout](crate::Builder::request_timeout), if this node's state
    /// machine lags or hangs, or if this node has stopped or was removed. It is safe to retry.
    pub async fn read<R>(&self, read: impl FnOnce(&M::State) -> R) -> Result<R, RequestError> {
        let (shared, deadline) = (&self.shared, self.shared.deadline());
        shared.as_member(shared.read_barrier(shared.settings.read_mode, deadline)).await?;
        self.read_until(deadline, read).await
    }

    /// Calls `read` with this node's current state, without asking another node. The state may lack recent commands,
    /// also commands that this node had applied before a crash.
    ///
    /// # Errors
    /// Fails if the state machine hangs or has panicked, or if this node has diverged from the others.
    pub async fn read_stale<R>(&self, read: impl FnOnce(&M::State) -> R) -> Result<R, RequestError> {
        if let Some(divergence) = self.shared.outcome.divergence() {
            return Err(RequestError::Stopped { reason: divergence.to_string() });
        }
        self.read_until(self.shared.deadline(), read).await
    }

    async fn read_until<R>(&self, deadline: Instant, read: impl FnOnce(&M::State) -> R) -> Result<R, RequestError> {
        let lags = |_| {
            let status = self.status();
            Rejection::StateMachineLags { entries: status.engine.commit_index.0.saturating_sub(status.applied_index.0) }
        };
        let locked = timeout_at(deadline, self.reader.lock()).await.map_err(lags)?;
        let machine = self.shared.explain(locked).await?;
        let tables = || Some(self.shared.session.progress.empty_ranges.over(self.shared.tables.upgrade()?));
        let result = machine.with_state(tables, read);
        result.map_err(|error| RequestError::Stopped { reason: error.to_string() })
    }
}

impl<M> Node<M> {
    /// Returns this node's role, its indexes, the leader and the members. The ballot is the fencing token of
    /// [`while_leader`](Node::while_leader); [`replica`](Node::replica) has the engine's own ballot, with its era.
    pub fn status(&self) -> ReplicaStatus {
        with_fencing_token(self.shared.replica.status(), self.shared.restored_at)
    }

    /// Returns the metrics of the replica, the store and QUIC, in the text format 0.0.4 of Prometheus. They have the names
    /// that `docs/reference/metrics.md` explains.
    pub fn metrics(&self) -> String {
        let Shared { replica, link, store_counts, .. } = &*self.shared;
        let (status, counts, store, link) = (replica.status(), replica.counts(), store_counts(), link.metrics());
        let text = node_metrics::to_text(&status.clone(), Format::Classic, move |encoder| {
            node_metrics::encode_replica(encoder, &status, &counts)?;
            node_metrics::encode_store(encoder, &store)?;
            link(encoder, &status)
        });
        text.unwrap_or_else(|_| unreachable!("writing to a string does not fail"))
    }

    /// Returns the address that QUIC listens on, with the actual port if port 0 was configured. Returns `None` if the
    /// program has provided the transport.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.shared.link.address
    }

    /// Returns the replica, for the other operations of [`ReplicatedLog`]: read modes, snapshots on demand, digests and
    /// leadership transfers. Its `propose` takes bytes, which a [`Machine`] ignores.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.shared.replica
    }

    /// Waits until the node has applied the entries that it knows to be committed. Call it after
    /// [`repair_tables`](crate::Ready::repair_tables): the new tables may be much older than the damaged tables were, and a
    /// stale read should not return to their state.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the node stops first.
    pub async fn apply_stored_log(&self) -> Result<(), RequestError> {
        let commit = self.status().engine.commit_index;
        self.shared.replica.wait_until(&|status| status.applied_index >= commit).await?;
        tracing::info!("tables repaired");
        Ok(())
    }

    /// Waits until the node has stopped. A program should watch this, because a node stops by itself after a failure.
    ///
    /// # Errors
    /// Returns the reason if the stop was not an orderly shutdown.
    pub async fn stopped(&self) -> Result<(), StopError> {
        self.shared.outcome.wait().await
    }

    /// Transfers leadership to another voter if this node leads, so that its shutdown causes no election timeout. Waits
    /// for two election timeouts at most, but allows at least a second. A failure is only logged.
    pub async fn transfer_before_shutdown(&self) {
        // Allow time for two attempts.
        let timeout = TRANSFER_TIMEOUT_MIN.max(2 * self.shared.settings.timing.election_timeout);
        self.shared.replica.transfer_before_shutdown(timeout).await;
    }

    /// Transfers leadership if this node leads, saves the state, and stops the node. It stays a member. Afterwards its
    /// directory and its port are free, unless the program still holds the store or the transport.
    ///
    /// # Errors
    /// Fails if the state cannot be saved, if `apply` does not return within five seconds, or if the node had already
    /// stopped with an error.
    pub async fn shutdown(&self) -> Result<(), StopError> {
        let shared = &self.shared;
        if !shared.outcome.is_known() {
            self.transfer_before_shutdown().await;
            shared.replica.shutdown().await;
        }
        let outcome = self.stopped().await;
        if let Some(address) = shared.link.address {
            shared.socket_closed.get_or_init(|| wait_until_free(address)).await;
        }
        outcome
    }
}

/// Waits until the port is free. A background task of the QUIC library closes the socket, and cannot be awaited.
async fn wait_until_free(address: SocketAddr) {
    let is_free = async {
        while UdpSocket::bind(address).is_err() {
            runtime::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
    };
    if runtime::time::timeout(CLOSE_TIMEOUT, is_free).await.is_err() {
        tracing::warn!(%address, "the port is still in use after the shutdown");
    }
}

impl Shared {
    /// Returns the deadline of a request that begins now.
    pub(super) fn deadline(&self) -> Instant {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
        Instant::now() + self.settings.request_timeout.min(YEAR)
    }

    /// Passes a read barrier, and waits for a leader until the deadline.
    pub(super) async fn read_barrier(&self, mode: ReadMode, deadline: Instant) -> Result<(), RequestError> {
        loop {
            match self.replica.read_barrier(mode, time_until(deadline)).await {
                Err(RequestError::Rejected(Rejection::NoLeader | Rejection::NotLeader { .. }))
                    if may_retry(deadline) =>
                {
                    runtime::time::sleep(RETRY_PAUSE).await;
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Adds the node's reason to the error of a stopped replica, which only knows that it was shut down.
    pub(super) async fn explain<R>(&self, result: Result<R, RequestError>) -> Result<R, RequestError> {
        if matches!(result, Err(RequestError::Stopped { .. }))
            && let Ok(Err(error)) = timeout_at(self.deadline(), self.outcome.wait()).await
        {
            return Err(RequestError::Stopped { reason: error.to_string() });
        }
        result
    }
}

pub(super) fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Returns whether another attempt is worthwhile. An attempt that has no time to be rejected would have an unknown outcome.
pub(super) fn may_retry(deadline: Instant) -> bool {
    time_until(deadline) > 5 * RETRY_PAUSE
}

impl<M> Clone for Node<M> {
    fn clone(&self) -> Node<M> {
        Node { shared: self.shared.clone(), reader: self.reader.clone() }
    }
}

impl<M> std::fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}
