//! Keeps a new cluster from running beside the old cluster that still lists one of its founders as a member.
//!
//! A member that is started without peers on a blank or restored store bootstraps a new cluster, while the other
//! members keep dialing it. The new cluster gives way, because the old cluster may have later writes.
//!
//! | the node | when a node of another cluster dials it |
//! | --- | --- |
//! | was restored, and has no cluster yet | it does not bootstrap; it listens for [`LISTEN_TIME`] first |
//! | is its cluster's only founder, and the members have never changed | it stops |
//! | is any other node | it only rejects the dialer: a node that is no member must not stop a grown cluster |
//!
//! The dialer is not a member, so the store is not marked, and the node can start once the old cluster has stopped. A
//! [recovered](super::successor_cluster) node does not give way to its predecessor, whose members stop instead.

use std::time::Duration;

use consensus_api::{ClusterId, InitialCluster, ReplicatedLog, SnapshotId, StoreIdent};
use runtime::time::{Instant, timeout_at};
use transport_quic::QuicTransport;

use crate::node::error::OldClusterError;

/// How long a restored node listens before it bootstraps. This is longer than the transport's idle timeout, after which
/// a member dials a lost peer again, and longer than the pause between two of its attempts.
const LISTEN_TIME: Duration = Duration::from_secs(2);

/// Checks that a node that has listened since `since` may bootstrap `initial`. Waits only if the store was restored.
pub(super) async fn check_before_bootstrap(
    initial: &InitialCluster,
    transport: &QuicTransport,
    since: Instant,
) -> Result<(), OldClusterError> {
    if initial.restored_from.is_none() {
        return Ok(());
    }
    match timeout_at(since + LISTEN_TIME, wait_for_dialer(initial, transport)).await {
        Ok(error) => Err(error),
        Err(_) => Ok(()),
    }
}

/// Waits until a running node must give way to another cluster.
pub(super) async fn detect(ident: &StoreIdent, transport: &QuicTransport, log: &dyn ReplicatedLog) -> OldClusterError {
    if ident.initial.founders.iter().all(|(node, _)| *node == ident.owner.node) {
        let error = wait_for_dialer(&ident.initial, transport).await;
        if log.status().engine.membership.version == 0 {
            return error;
        }
    }
    std::future::pending().await
}

/// Waits until a node has dialed this node that belongs neither to `initial` nor to the cluster that `initial` was
/// recovered from.
async fn wait_for_dialer(initial: &InitialCluster, transport: &QuicTransport) -> OldClusterError {
    let (ours, predecessor) = (initial.cluster_id(), initial.restored_from);
    let is_other = |cluster: ClusterId| cluster != ours && Some(SnapshotId(cluster.0)) != predecessor;
    let mut dialers = transport.other_clusters();
    loop {
        let seen = dialers.borrow_and_update().clone();
        if let Some((peer, cluster)) = seen.into_iter().find(|(_, cluster)| is_other(*cluster)) {
            return OldClusterError { peer, cluster };
        }
        let changed = dialers.changed().await;
        assert!(changed.is_ok(), "the transport owns the sender");
    }
}
