//! Tests in which the leader crashes.

use consensus_api::Engine;

use super::Capabilities;
use super::cluster::{ELECTION_TIMEOUT, EngineCluster};

/// Checks that another node takes over after a leader crashes. An engine without elections must instead reject
/// proposals until the leader is back.
pub fn the_cluster_handles_a_leader_crash<E: Engine>(capabilities: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(5);
    let first = cluster.await_leader();
    cluster.assert_progress();
    let before = cluster.last_committed();
    cluster.stop(first);
    if capabilities.elects_leaders {
        let second = cluster.await_leader();
        cluster.assert_progress();
        cluster.stop(second);
        cluster.await_leader();
        cluster.assert_progress();
        return;
    }
    cluster.run_until("no node knows a leader", |cluster| {
        cluster.running().into_iter().all(|node| cluster.status(node).is_some_and(|it| it.leader.is_none()))
    });
    let ids: Vec<_> = cluster.running().into_iter().map(|node| cluster.propose(node)).collect();
    cluster.run_for(10 * ELECTION_TIMEOUT);
    assert!(ids.iter().all(|id| cluster.rejected.contains_key(id)), "proposals without a leader must be rejected");
    assert_eq!(cluster.last_committed(), before);
    cluster.start(first);
    cluster.assert_progress();
}

/// Checks that the cluster makes progress after its leader crashes with proposals in flight and restarts, ten times.
pub fn a_restarted_leader_rejoins<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    for _ in 0..10 {
        let leader = cluster.await_leader();
        // Some of these proposals are lost.
        cluster.propose_three(leader);
        cluster.stop(leader);
        cluster.run_for(5 * ELECTION_TIMEOUT);
        cluster.start(leader);
        cluster.assert_progress();
    }
}
