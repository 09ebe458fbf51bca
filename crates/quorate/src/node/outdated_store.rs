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

use consensus_api::{AgreedOptions, ClusterId, InitialCluster, Member, NodeId, ReplicatedLog, SnapshotId, StoreIdent};
use replica::Replica;
use transport_quic::{HandshakeRejection, QuicTransport, Rejection, RejectionCause};

use super::error::StopError;
use super::store::{StartHistory, on_disk};

/// Saves the peers' starts whenever they change, until the replica has stopped.
pub(super) async fn save_peer_starts<S: StartHistory>(store: &Arc<S>, transport: &QuicTransport, replica: &Replica) {
    let (mut starts, reader) = (transport.peer_starts(), store.clone());
    let mut saved = on_disk(move || reader.peer_starts()).await.unwrap_or_default();
    loop {
        let latest = starts.borrow_and_update().clone();
        if latest != saved {
            saved = latest.clone();
            let store = store.clone();
            if let Err(error) = on_disk(move || store.save_peer_starts(&latest)).await {
                tracing::warn!(%error, "the peers' starts are not saved; after a restart this node may accept an old copy");
            }
        }
        tokio::select! {
            biased;
            Ok(()) = starts.changed() => {}
            _ = replica.stopped() => return,
        }
    }
}

/// Waits until a handshake shows that this node's store is outdated.
pub(super) async fn detect(ident: &StoreIdent, transport: &QuicTransport, log: &dyn ReplicatedLog) -> StopError {
    let error_of = |rejection: &Rejection| match as_outdated(ident.owner.node, rejection) {
        Some(cause) => Some(StopError::Outdated(cause)),
        None => Some(StopError::ClusterReplaced { member: recovered_member(log, &ident.initial.options, rejection)? }),
    };
    let mut rejections = transport.rejections();
    loop {
        let found = rejections.borrow_and_update().values().find_map(error_of);
        if let Some(error) = found {
            return error;
        }
        let changed = rejections.changed().await;
        assert!(changed.is_ok(), "the transport owns the sender");
    }
}

/// Marks the store as outdated. A failure is only logged, because the node stops anyway.
pub(super) async fn mark(store: Arc<impl StartHistory>) {
    if let Err(error) = on_disk(move || store.mark_outdated()).await {
        tracing::warn!(%error, "the data directory is not marked as outdated; do not start it again");
    }
}

/// Returns the cause of the rejection if a peer has seen a later start of this node's store.
pub(super) fn as_outdated(node: NodeId, rejection: &Rejection) -> Option<HandshakeRejection> {
    let RejectionCause::Hello(cause) = &rejection.cause else { return None };
    let went_back = matches!(cause, HandshakeRejection::StoreWentBack { node: rejected, .. } if *rejected == node);
    (rejection.by_peer && went_back).then(|| cause.clone())
}

/// Returns the cluster that a recovery tool must create from one member of `old`, after `old` has lost its quorum.
///
/// The other members can compute the new cluster's id, so they stop when they meet it. It keeps the old cluster's
/// `options`, so that the node's settings stay valid.
pub fn successor_cluster(old: ClusterId, options: &AgreedOptions, node: NodeId, member: Member) -> InitialCluster {
    InitialCluster { options: options.clone(), ..InitialCluster::new([(node, member)], Some(SnapshotId(old.0))) }
}

/// Returns the member whose [`successor_cluster`] has rejected this node, if that is the cause.
fn recovered_member(log: &dyn ReplicatedLog, options: &AgreedOptions, rejection: &Rejection) -> Option<NodeId> {
    let RejectionCause::Hello(HandshakeRejection::OtherCluster { expected, found }) = rejection.cause else {
        return None;
    };
    let (ours, theirs) = if rejection.by_peer { (found, expected) } else { (expected, found) };
    let mut members = log.status().engine.membership.members.clone().into_iter();
    members.find_map(|(node, member)| {
        (successor_cluster(ours, options, node, member).cluster_id() == theirs).then_some(node)
    })
}
