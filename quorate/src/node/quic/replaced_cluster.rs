//! Stops a node once another member was recovered as a new cluster.
//!
//! Old members cannot connect to the new cluster, but a majority of them would serve the old data to clients. The node's
//! store is then marked as outdated. The mark is permanent, so a node believes only current members.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{
    AgreedOptions, ClusterId, InitialCluster, Member, Membership, NodeId, ReplicatedLog, SnapshotId, StoreIdent,
};
use transport_quic::{HandshakeRejection, QuicTransport, Rejection, RejectionCause};

use crate::node::error::StopError;

/// How often the rejections are checked again, because a peer that has rejected this node may have become a member.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until a handshake shows that this node's cluster was replaced.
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

/// Returns the reason to stop if the rejection of a member shows that this node's cluster was replaced.
fn reported_by_members(
    ident: &StoreIdent,
    membership: &Membership,
    rejections: &BTreeMap<NodeId, Rejection>,
) -> Option<StopError> {
    let mut of_members = rejections.iter().filter(|(peer, _)| membership.contains(**peer));
    let member =
        of_members.find_map(|(_, rejection)| recovered_member(membership, &ident.initial.options, rejection))?;
    Some(StopError::ClusterReplaced { member })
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

    /// Returns whether node 1, whose only other member is node 2, stops after this rejection by `peer`.
    fn stops(peer: u64, cause: HandshakeRejection) -> bool {
        let owner = StoreOwner::new(NodeId(1), EngineName::new("any"));
        let ident = StoreIdent::new(StoreId(11), owner);
        let membership = Membership::of_voters([1, 2].map(|node| (NodeId(node), member(node))));
        let rejection = Rejection { by_peer: true, cause: RejectionCause::Hello(cause) };
        reported_by_members(&ident, &membership, &BTreeMap::from([(NodeId(peer), rejection)])).is_some()
    }

    #[test]
    fn only_a_member_can_stop_a_node() {
        let successor = successor_cluster(ClusterId(7), &AgreedOptions::default(), NodeId(2), member(2));
        let recovered = HandshakeRejection::OtherCluster { expected: successor.cluster_id(), found: ClusterId(7) };
        assert_eq!([2, 3].map(|peer| stops(peer, recovered.clone())), [true, false]);
    }
}
