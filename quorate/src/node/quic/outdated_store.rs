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
//!
//! The mark is permanent, so a node believes only current members, and only about its own store and start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    AgreedOptions, ClusterId, InitialCluster, Member, Membership, NodeId, ReplicatedLog, SnapshotId, StoreIdent,
};
use replica::Replica;
use transport_quic::{HandshakeRejection, QuicTransport, Rejection, RejectionCause};

use crate::node::error::StopError;
use crate::node::store::{SupervisedStore, on_disk};

/// How often the rejections are checked again, because a peer that has rejected this node may have become a member.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Saves the peers' starts whenever they change, until the replica has stopped.
pub(super) async fn save_peer_starts<S: SupervisedStore>(store: &Arc<S>, transport: &QuicTransport, replica: &Replica) {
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
    let mut rejections = transport.rejections();
    loop {
        let membership = log.status().engine.membership;
        let found = reported_by_members(ident, &membership, &rejections.borrow_and_update());
        if let Some(error) = found {
            return error;
        }
        if let Ok(changed) = runtime::time::timeout(RECHECK_INTERVAL, rejections.changed()).await {
            assert!(changed.is_ok(), "the transport owns the sender");
        }
    }
}

/// Returns the reason to stop if the rejection of a member shows that this node's store is outdated.
fn reported_by_members(
    ident: &StoreIdent,
    membership: &Membership,
    rejections: &BTreeMap<NodeId, Rejection>,
) -> Option<StopError> {
    let mut of_members = rejections.iter().filter(|(peer, _)| membership.contains(**peer));
    of_members.find_map(|(_, rejection)| match as_outdated(ident, rejection) {
        Some(cause) => Some(StopError::Outdated(cause)),
        None => recovered_member(membership, &ident.initial.options, rejection)
            .map(|member| StopError::ClusterReplaced { member }),
    })
}

/// Marks the store as outdated. A failure is only logged, because the node stops anyway.
pub(super) async fn mark(store: Arc<impl SupervisedStore>) {
    if let Err(error) = on_disk(move || store.mark_outdated()).await {
        tracing::warn!(%error, "the data directory is not marked as outdated; do not start it again");
    }
}

/// Returns the cause of the rejection if a peer has seen a later start of this node's store.
pub(super) fn as_outdated(ident: &StoreIdent, rejection: &Rejection) -> Option<HandshakeRejection> {
    let RejectionCause::Hello(cause) = &rejection.cause else { return None };
    let HandshakeRejection::StoreWentBack { node, store, known, found } = *cause else { return None };
    let is_this_start = (node, store, found) == (ident.owner.node, ident.store, ident.boots);
    (rejection.by_peer && is_this_start && known >= found).then(|| cause.clone())
}

/// Returns the cluster that a recovery tool must create from one member of `old`, after `old` has lost its quorum.
///
/// The other members can compute the new cluster's id, so they stop when they meet it. It keeps the old cluster's
/// `options`, so that the node's settings stay valid.
pub fn successor_cluster(old: ClusterId, options: &AgreedOptions, node: NodeId, member: Member) -> InitialCluster {
    InitialCluster { options: options.clone(), ..InitialCluster::new([(node, member)], Some(SnapshotId(old.0))) }
}

/// Returns the member whose [`successor_cluster`] has rejected this node, if that is the cause.
fn recovered_member(membership: &Membership, options: &AgreedOptions, rejection: &Rejection) -> Option<NodeId> {
    let RejectionCause::Hello(HandshakeRejection::OtherCluster { expected, found }) = rejection.cause else {
        return None;
    };
    let (ours, theirs) = if rejection.by_peer { (found, expected) } else { (expected, found) };
    let mut members = membership.members.clone().into_iter();
    members.find_map(|(node, member)| {
        (successor_cluster(ours, options, node, member).cluster_id() == theirs).then_some(node)
    })
}

#[cfg(test)]
mod tests {
    use consensus_api::{EngineName, StoreId, StoreOwner};

    use super::*;

    fn member(node: u64) -> Member {
        Member { address: format!("host:{node}"), store: StoreId(u128::from(node) * 11), priority: 0 }
    }

    /// Returns whether start 5 of node 1, whose only other member is node 2, stops after this rejection by `peer`.
    fn stops(peer: u64, cause: HandshakeRejection) -> bool {
        let owner = StoreOwner::new(NodeId(1), EngineName::new("any"));
        let ident = StoreIdent { boots: 5, ..StoreIdent::new(StoreId(11), owner) };
        let membership = Membership::of_voters([1, 2].map(|node| (NodeId(node), member(node))));
        let rejection = Rejection { by_peer: true, cause: RejectionCause::Hello(cause) };
        reported_by_members(&ident, &membership, &BTreeMap::from([(NodeId(peer), rejection)])).is_some()
    }

    fn went_back(node: u64, store: u128, known: u64, found: u64) -> HandshakeRejection {
        HandshakeRejection::StoreWentBack { node: NodeId(node), store: StoreId(store), known, found }
    }

    #[test]
    fn only_a_member_can_stop_a_node() {
        let successor = successor_cluster(ClusterId(7), &AgreedOptions::default(), NodeId(2), member(2));
        let recovered = HandshakeRejection::OtherCluster { expected: successor.cluster_id(), found: ClusterId(7) };
        for cause in [went_back(1, 11, 6, 5), recovered] {
            assert_eq!([2, 3].map(|peer| stops(peer, cause.clone())), [true, false], "{cause}");
        }
    }

    #[test]
    fn a_report_about_another_store_or_start_is_ignored() {
        assert!(stops(2, went_back(1, 11, 5, 5)));
        for cause in [went_back(2, 11, 6, 5), went_back(1, 12, 6, 5), went_back(1, 11, 6, 4), went_back(1, 11, 4, 5)] {
            assert!(!stops(2, cause.clone()), "{cause}");
        }
    }
}
