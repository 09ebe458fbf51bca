//! Stops a node whose store went back in time: an old copy of its data directory was started.
//!
//! ```text
//!   a peer connects: start 7 of its store ──▶ saved in this node's data directory
//!   a peer rejects this node, because it has seen a later start of this store ──▶ marked as outdated ──▶ the node stops
//! ```
//!
//! Without the mark each attempt to start would count as a new start, until the peers accept the copy.
//!
//! A store is also outdated once another member was recovered as a new cluster. Old members cannot connect to the new
//! cluster, but a majority of them would serve the old data to clients.

use std::sync::Arc;

use consensus_api::{AgreedOptions, ClusterId, InitialCluster, Member, NodeId, ReplicatedLog, SnapshotId};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use transport_quic::{HandshakeRejection, QuicTransport, Rejection, RejectionCause};

use crate::error::ServiceError;
use crate::store::NodeStore;

/// Runs until it is dropped. Reports through `failure` that the node must stop.
pub async fn watch<S: NodeStore>(
    store: &Arc<S>,
    transport: &QuicTransport,
    log: &dyn ReplicatedLog,
    failure: &watch::Sender<Option<String>>,
) {
    tokio::join!(save_peer_starts(store, transport), stop_if_outdated(store, transport, log, failure));
}

async fn save_peer_starts<S: NodeStore>(store: &Arc<S>, transport: &QuicTransport) {
    let mut starts = transport.peer_starts();
    let mut saved = store.peer_starts().unwrap_or_default();
    loop {
        let latest = starts.borrow_and_update().clone();
        if latest != saved {
            saved = latest.clone();
            let store = store.clone();
            if let Err(error) = on_disk(move || store.save_peer_starts(&latest)).await {
                tracing::warn!(%error, "the peers' starts are not saved; after a restart this node may accept an old copy");
            }
        }
        if starts.changed().await.is_err() {
            return;
        }
    }
}

async fn stop_if_outdated<S: NodeStore>(
    store: &Arc<S>,
    transport: &QuicTransport,
    log: &dyn ReplicatedLog,
    failure: &watch::Sender<Option<String>>,
) {
    let (node, mut rejections) = (store.ident().owner.node, transport.rejections());
    let options = store.ident().initial.options;
    let reason_of = |rejection: &Rejection| {
        if is_rejected_as_outdated(node, rejection) {
            return Some(rejection.to_string());
        }
        let member = recovered_member(log, &options, rejection)?;
        Some(format!("node {member} was recovered as a new cluster; join that with a blank data directory"))
    };
    let reason = loop {
        let found = rejections.borrow_and_update().values().find_map(reason_of);
        if let Some(reason) = found {
            break reason;
        }
        // An error means that the transport has stopped.
        if rejections.changed().await.is_err() {
            return;
        }
    };
    let marked = store.clone();
    if let Err(error) = on_disk(move || marked.mark_outdated()).await {
        tracing::warn!(%error, "the data directory is not marked as outdated; do not start it again");
    }
    failure.send_replace(Some(reason));
}

/// Returns the cluster that `recover` creates from a member of `old`. The other members can compute its id, and so
/// recognise it. It keeps the old cluster's `options`, so that the node's configuration stays valid.
pub(crate) fn successor(old: ClusterId, options: &AgreedOptions, node: NodeId, member: Member) -> InitialCluster {
    InitialCluster { options: options.clone(), ..InitialCluster::new([(node, member)], Some(SnapshotId(old.0))) }
}

/// Returns the member whose [`successor`] has rejected this node, if that is the cause.
fn recovered_member(log: &dyn ReplicatedLog, options: &AgreedOptions, rejection: &Rejection) -> Option<NodeId> {
    let RejectionCause::Hello(HandshakeRejection::OtherCluster { expected, found }) = rejection.cause else {
        return None;
    };
    let (ours, theirs) = if rejection.by_peer { (found, expected) } else { (expected, found) };
    let mut members = log.status().engine.membership.members.clone().into_iter();
    members.find_map(|(node, member)| (successor(ours, options, node, member).cluster_id() == theirs).then_some(node))
}

/// Marks the store if a peer has rejected this node as outdated, while [`watch()`] does not run yet.
pub fn mark_if_rejected(store: &impl NodeStore, transport: &QuicTransport) -> Result<(), ServiceError> {
    let (node, rejections) = (store.ident().owner.node, transport.rejections());
    let is_outdated = rejections.borrow().values().any(|rejection| is_rejected_as_outdated(node, rejection));
    if is_outdated { store.mark_outdated() } else { Ok(()) }
}

/// Returns whether a peer has seen a later start of this node's store.
pub fn is_rejected_as_outdated(node: NodeId, rejection: &Rejection) -> bool {
    let cause = &rejection.cause;
    let is_this_node = matches!(cause, RejectionCause::Hello(HandshakeRejection::StoreWentBack { node: rejected, .. }) if *rejected == node);
    rejection.by_peer && is_this_node
}

async fn on_disk(work: impl FnOnce() -> Result<(), ServiceError> + Send + 'static) -> Result<(), ServiceError> {
    spawn_blocking(work).await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}
