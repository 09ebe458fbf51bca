//! Tests in which the leader crashes.

use consensus_api::{Engine, ReadMode};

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

/// Checks that the writes which only a crashed leader has stored stay without effect, once its successor has served a write
/// or a read. That leader returns, and its vote is needed.
pub fn a_write_that_a_new_leader_has_passed_over_never_takes_effect<E: Engine>(capabilities: Capabilities) {
    /// More slots than Mencius revokes in advance.
    const WRITES: usize = 40;
    for serves_write in [true, false].into_iter().filter(|_| capabilities.elects_leaders) {
        let mut cluster = EngineCluster::<E>::of(3);
        let first = cluster.await_leader();
        cluster.assert_progress();
        cluster.partitioned.insert(first);
        let passed_over = Vec::from_iter((0..WRITES).map(|_| cluster.propose(first)));
        cluster.run_until_idle();
        cluster.ids().into_iter().for_each(|node| cluster.stop(node));
        cluster.followers(first).into_iter().for_each(|node| cluster.start(node));
        let second = cluster.await_leader();
        if serves_write {
            cluster.assert_progress();
        } else {
            let id = cluster.read(second, ReadMode::Index);
            cluster.run_until("the read is served", |cluster| cluster.ready.contains_key(&id));
        }

        cluster.stop(second);
        cluster.partitioned.clear();
        cluster.start(first);
        (0..WRITES).for_each(|_| cluster.assert_progress());
        let executed = Vec::from_iter(passed_over.iter().filter(|id| cluster.completed.contains_key(id)));
        assert!(executed.is_empty(), "{executed:?} take effect after a later leader has served a client");
    }
}
