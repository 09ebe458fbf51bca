//! Tests in which disks hang and nodes crash.

use consensus_api::Engine;

use super::Capabilities;
use super::cluster::{ELECTION_TIMEOUT, EngineCluster};

/// Checks that a follower whose disk hangs does not help to commit an entry.
pub fn an_unsynced_write_does_not_count_towards_a_quorum<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    cluster.assert_progress();
    let before = cluster.last_committed();
    let [stopped, hanging] = cluster.followers(leader)[..] else { panic!("there are two followers") };
    cluster.stop(stopped);
    cluster.node_mut(hanging).is_disk_frozen = true;
    cluster.propose(leader);
    cluster.run_for(5 * ELECTION_TIMEOUT);
    assert_eq!(cluster.last_committed(), before);
    cluster.node_mut(hanging).is_disk_frozen = false;
    cluster.assert_progress();
}

/// Checks that each node has the same last index before and after a restart.
pub fn a_restart_keeps_the_log<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    for round in 0..6 {
        let node = cluster.ids()[round % 3];
        (0..5).for_each(|_| cluster.assert_progress());
        let before = cluster.status(node).expect("it runs").last_index;
        cluster.stop(node);
        cluster.start(node);
        let after = cluster.status(node).expect("it runs").last_index;
        assert_eq!(before, after, "{node} restarts with another log");
    }
    cluster.assert_progress();
}

/// Checks that no committed entry is lost if all nodes crash at the same time, after each of 0 to 299 random steps.
/// Unsynced writes and messages in flight are lost in the crash.
pub fn a_crash_of_all_nodes_loses_no_committed_entry<E: Engine>(_: Capabilities) {
    let mut commits = 0;
    for point in 0..300 {
        let mut cluster = EngineCluster::<E>::seeded(point % 7, 3, Default::default());
        cluster.flushes_tables = false;
        let leader = cluster.await_leader();
        cluster.propose(leader);
        (0..point).for_each(|_| cluster.random_step());
        let before = cluster.last_committed();
        commits += before.0;
        cluster.ids().into_iter().for_each(|node| cluster.stop(node));
        cluster.network.clear();
        cluster.ids().into_iter().for_each(|node| cluster.start(node));
        cluster.assert_progress();
        assert!(cluster.last_committed() > before && cluster.is_caught_up());
    }
    assert!(commits > 300, "only {commits} entries were committed before the crashes");
}
