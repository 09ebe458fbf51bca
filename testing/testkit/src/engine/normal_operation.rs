//! Tests of normal operation, and of the loss of a majority.

use std::time::Duration;

use consensus_api::{Data, Engine, Input, Limits, LogTime, Payload, Rejection};

use super::Capabilities;
use super::cluster::{ELECTION_TIMEOUT, EngineCluster};

/// Checks that a cluster of one node elects itself and commits a command.
pub fn a_single_node_commits<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(1);
    let leader = cluster.await_leader();
    let id = cluster.propose(leader);
    cluster.run_until("the command is committed", |cluster| cluster.completed.contains_key(&id));
}

/// Checks that clusters of three and five nodes apply 100 commands in the same order at every node, and reject none.
pub fn all_nodes_apply_the_same_entries_in_order<E: Engine>(_: Capabilities) {
    for count in [3, 5] {
        let mut cluster = EngineCluster::<E>::of(count);
        let leader = cluster.await_leader();
        let ids: Vec<_> = (0..100).map(|_| cluster.propose(leader)).collect();
        cluster.run_until("all nodes have applied all commands", |cluster| {
            ids.iter().all(|id| cluster.completed.contains_key(id)) && cluster.is_caught_up()
        });
        assert!(cluster.rejected.is_empty(), "no proposal may be rejected");
    }
}

/// Checks that no command is executed twice if the network delivers every message twice.
pub fn duplicated_messages_do_not_duplicate_commands<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    cluster.duplicates_messages = true;
    cluster.await_leader();
    let mut ids = Vec::new();
    for _ in 0..20 {
        for node in cluster.ids() {
            ids.push(cluster.propose(node));
        }
        cluster.run_for(Duration::from_millis(3));
    }
    cluster.run_until("each proposal is executed or rejected", |cluster| {
        ids.iter().all(|id| cluster.completed.contains_key(id) || cluster.rejected.contains_key(id))
            && cluster.is_caught_up()
    });
    assert!(ids.iter().any(|id| cluster.completed.contains_key(id)));
}

/// Checks that a proposal at a follower is either committed, or rejected with the id of the leader.
pub fn a_follower_forwards_a_proposal_or_names_the_leader<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    for node in cluster.followers(leader) {
        let id = cluster.propose(node);
        cluster.run_until("an answer", |cluster| {
            cluster.completed.contains_key(&id) || cluster.rejected.contains_key(&id)
        });
        if let Some(reason) = cluster.rejected.get(&id) {
            assert_eq!(*reason, Rejection::NotLeader { leader: Some(leader) });
        }
    }
}

/// Checks that a command that is too large is rejected, as are proposals beyond the limit of uncommitted entries.
pub fn proposals_over_a_limit_are_rejected<E: Engine>(_: Capabilities) {
    const UNCOMMITTED_MAX: usize = 8;
    let limits = Limits::default().with(|limits| {
        limits.uncommitted_entries_max = UNCOMMITTED_MAX;
        limits.command_bytes_max = 1000;
    });
    let mut cluster = EngineCluster::<E>::seeded(0, 3, limits);
    let leader = cluster.await_leader();
    for node in cluster.ids() {
        let id = cluster.propose_data(node, vec![0; 1001].into());
        cluster.run_until_idle();
        assert_eq!(cluster.rejected.get(&id), Some(&Rejection::TooLarge { bytes: 1001, limit: 1000 }));
    }
    cluster.assert_progress();
    cluster.partitioned.extend(cluster.followers(leader));
    let ids: Vec<_> = (0..100).map(|_| cluster.propose(leader)).collect();
    cluster.run_until_idle();
    let rejected = ids.iter().filter(|id| cluster.rejected.get(id) == Some(&Rejection::Busy)).count();
    assert!(
        rejected >= ids.len() - UNCOMMITTED_MAX,
        "only {rejected} of {} proposals were rejected with a limit of {UNCOMMITTED_MAX}",
        ids.len()
    );
    cluster.partitioned.clear();
    cluster.assert_progress();
}

/// Checks that a leader commits nothing while both of its followers are down, and that the cluster recovers afterwards.
pub fn a_minority_commits_nothing<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    cluster.assert_progress();
    let before = cluster.last_committed();
    let others = cluster.followers(leader);
    others.iter().for_each(|node| cluster.stop(*node));
    cluster.propose(leader);
    cluster.run_for(10 * ELECTION_TIMEOUT);
    assert_eq!(cluster.last_committed(), before);
    others.iter().for_each(|node| cluster.start(*node));
    cluster.assert_progress();
}

/// Checks that an idle leader appends ticks at the requested interval, that they advance the log time, and that they
/// can be turned off.
pub fn an_idle_leader_appends_ticks<E: Engine>(_: Capabilities) {
    let every = Some(Duration::from_millis(20));
    let mut cluster = EngineCluster::<E>::of(3);
    cluster.await_leader();
    cluster.ids().into_iter().for_each(|node| cluster.step(node, Input::SetTickInterval { every }));
    cluster.run_for(Duration::from_secs(1));
    let ticks = cluster.committed.values().filter(|entry| entry.payload == Payload::Tick).count();
    assert!((20..=51).contains(&ticks), "{ticks} ticks in a second instead of one every 20 ms");
    let last = cluster.committed.values().map(|entry| entry.log_time).max().unwrap_or_default();
    assert!(last >= LogTime { millis: 800 }, "the log time has advanced by only {} ms in a second", last.millis);
    cluster.ids().into_iter().for_each(|node| cluster.step(node, Input::SetTickInterval { every: None }));
    cluster.run_for(ELECTION_TIMEOUT);
    let before = cluster.last_committed();
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(cluster.last_committed(), before, "ticks are disabled");
    let leader = cluster.await_leader();
    cluster.propose_data(leader, Data::default());
    cluster.run_until("the command is committed", |cluster| cluster.last_committed() > before);
}

/// Checks that the log time advances while a follower is down. Otherwise no lease of an idle cluster would expire.
pub fn ticks_continue_while_a_follower_is_down<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    cluster.stop(cluster.followers(leader)[0]);
    cluster.step(leader, Input::SetTickInterval { every: Some(Duration::from_millis(20)) });
    cluster.run_for(Duration::from_secs(2));
    let last = cluster.committed.values().map(|entry| entry.log_time).max().unwrap_or_default();
    assert!(last >= LogTime { millis: 1600 }, "the log time has advanced by only {} ms in two seconds", last.millis);
}
