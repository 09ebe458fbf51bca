//! Tests of followers that restart after a long time. The cache is small, so the leader must read from its log store.

use consensus_api::{Engine, Limits};

use super::Capabilities;
use super::cluster::EngineCluster;

fn small() -> Limits {
    Limits::default().with(|limits| {
        limits.message_bytes_max = 300;
        limits.cache_bytes_max = 400;
        limits.unapplied_bytes_max = 1_000;
    })
}

/// Creates a cluster in which a stopped follower has missed 60 commands. Returns the cluster and the follower.
fn with_stopped_follower<E: Engine>() -> (EngineCluster<E>, consensus_api::NodeId) {
    let mut cluster = EngineCluster::<E>::seeded(0, 3, small());
    let leader = cluster.await_leader();
    let follower = cluster.followers(leader)[0];
    cluster.assert_progress();
    cluster.stop(follower);
    (0..60).for_each(|_| cluster.assert_progress());
    (cluster, follower)
}

/// Checks that a follower that has missed 60 commands applies all of them after its restart.
pub fn a_restarted_node_catches_up<E: Engine>(_: Capabilities) {
    let (mut cluster, follower) = with_stopped_follower::<E>();
    cluster.start(follower);
    cluster.run_until("the follower has caught up", EngineCluster::is_caught_up);
    assert_eq!(cluster.node(follower).tables.position.index, cluster.last_committed());
}

/// Checks that a follower catches up from a snapshot if its peers have trimmed the entries that it lacks, and that it
/// can restart afterwards.
pub fn a_node_behind_the_trimmed_log_gets_a_snapshot<E: Engine>(_: Capabilities) {
    let (mut cluster, follower) = with_stopped_follower::<E>();
    cluster.running().into_iter().for_each(|node| cluster.trim(node));
    cluster.start(follower);
    cluster.run_until("the follower has caught up", EngineCluster::is_caught_up);
    assert!(cluster.node(follower).disk.base.index > consensus_api::LogIndex(60), "the follower has no snapshot");
    cluster.assert_progress();
    cluster.stop(follower);
    cluster.start(follower);
    cluster.assert_progress();
}
