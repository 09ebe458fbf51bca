//! Nodes that start on an old copy of their store, and nodes that only look as if they did.

use consensus_api::SeededRandom;

use super::*;

fn start_all(cluster: &Cluster, ids: &[NodeId]) {
    ids.iter().for_each(|id| cluster.start(*id).unwrap());
}

/// Kills all nodes at once after a put that only the witness and the victim have, and rolls the victim back. Returns the
/// witness, the victim and the third node.
async fn lose_a_put(engine: &str, is_victim_leader: bool) -> (Cluster, [NodeId; 3]) {
    let (cluster, [leader, follower, away]) = start(engine).await;
    let (witness, victim) = if is_victim_leader { (follower, leader) } else { (leader, follower) };
    put(&cluster, leader, "old").await.unwrap();
    sleep(SECOND).await;
    cluster.kill(away);
    let copy = cluster.copy_store(victim).unwrap();
    sleep(SECOND / 10).await;
    put(&cluster, witness, "new").await.unwrap();
    cluster.kill(witness);
    cluster.roll_back(victim, copy);
    (cluster, [witness, victim, away])
}

async fn assert_only_the_copy_stops(cluster: &Cluster, [witness, victim, away]: [NodeId; 3]) {
    sleep(10 * SECOND).await;
    let reason = cluster.stop_reason(victim).expect("the old copy stops");
    assert!(reason.contains("went back in time"), "{reason}");
    for id in [witness, away] {
        assert_eq!(get(cluster, id).await.unwrap(), "new");
    }
}

async fn the_last_put_survives_a_rollback_and_a_restart_of_all_nodes(engine: &str) {
    for is_victim_leader in [false, true] {
        let (cluster, ids @ [witness, victim, away]) = lose_a_put(engine, is_victim_leader).await;
        start_all(&cluster, &[victim, away]);
        sleep(SECOND).await;
        start_all(&cluster, &[witness]);
        assert_only_the_copy_stops(&cluster, ids).await;
        ids.into_iter().for_each(|id| cluster.kill(id));
    }
}

async fn an_old_copy_gains_nothing_by_starting_alone(engine: &str) {
    let (cluster, ids @ [_, victim, _]) = lose_a_put(engine, false).await;
    for _ in 0..100 {
        cluster.start(victim).unwrap();
        sleep(SECOND / 10).await;
        cluster.kill(victim);
    }
    start_all(&cluster, &ids);
    assert_only_the_copy_stops(&cluster, ids).await;
}

async fn a_node_passes_its_evidence_on(engine: &str) {
    let (cluster, [witness, victim, away]) = lose_a_put(engine, false).await;
    start_all(&cluster, &[witness, away]);
    sleep(5 * SECOND).await;
    cluster.kill(witness);
    cluster.start(victim).unwrap();
    sleep(SECOND).await;
    assert!(cluster.stop_reason(victim).is_some());
}

/// The simulation panics if a node stops that was not rolled back.
async fn no_crash_looks_like_a_rollback(engine: &str) {
    let (cluster, ids) = start(engine).await;
    let mut random = SeededRandom::new(5);
    for round in 0..40 {
        let (victim, pause) = (ids[random.below(3) as usize], Duration::from_micros(random.below(3000)));
        let crash = async {
            sleep(pause).await;
            ids.iter().filter(|id| **id == victim || round % 4 == 0).for_each(|id| cluster.kill(*id));
        };
        drop(tokio::join!(runtime::time::timeout(SECOND / 10, put(&cluster, ids[round % 3], "v")), crash));
        start_all(&cluster, &ids);
        sleep(Duration::from_millis(random.below(1200))).await;
    }
    until(async || put(&cluster, ids[0], "v").await.is_ok()).await;
    assert_same_tables(&cluster, &ids).await;
}

with_each_engine!(
    the_last_put_survives_a_rollback_and_a_restart_of_all_nodes,
    an_old_copy_gains_nothing_by_starting_alone,
    a_node_passes_its_evidence_on,
    no_crash_looks_like_a_rollback,
);
