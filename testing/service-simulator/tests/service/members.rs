//! Changes of the members and of their priorities.

use std::time::Duration;

use consensus_api::MemberChange;
use kv_client::{ReadOptions, WriteOptions};
use service_simulator::{Cluster, Costs};

use crate::{http, leader_first, start, until};

/// Each sync takes longer than the election timeout, so a heartbeat reply that waits for one would be late.
async fn a_membership_change_on_slow_disks_causes_no_election(engine: &str) {
    let costs = Costs { disk_delay: Duration::from_millis(700), ..Costs::typical() };
    let cluster = Cluster::new(vec![vec![format!("--engine={engine}")]; 3], 3, &costs).unwrap();
    let put = async |at| http(&cluster, &[at]).put(b"k", "v".into(), WriteOptions::default()).await;
    until(async || put(cluster.ids()[0]).await.is_ok()).await;
    let [leader, follower, _] = leader_first(&cluster).await;
    // In QuePaxa a membership change begins the next round, with the same leader.
    let round = cluster.status(leader).unwrap().engine.ballot.round + u64::from(engine == "quepaxa");
    cluster.node(leader).unwrap().change_members(&[MemberChange::Demote(follower)]).await.unwrap();
    put(leader).await.unwrap();
    for id in cluster.ids() {
        let status = || cluster.status(id).unwrap().engine;
        until(async || status().ballot.round >= round).await;
        assert_eq!((status().ballot.round, status().leader), (round, Some(leader)), "node {id}");
    }
}

async fn leadership_moves_to_the_preferred_node_and_returns_after_its_restart(engine: &str) {
    let (cluster, [leader, preferred, other]) = start(engine).await;
    cluster.node(other).unwrap().change_members(&[MemberChange::SetPriority(preferred, 7)]).await.unwrap();
    until(async || cluster.leader() == Some(preferred)).await;
    cluster.kill(preferred);
    http(&cluster, &[leader, other]).put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
    cluster.start(preferred).unwrap();
    until(async || cluster.leader() == Some(preferred)).await;
    assert_eq!(http(&cluster, &[preferred]).get(b"k", ReadOptions::default()).await.unwrap().unwrap().value, "v");
}

with_each_engine!(
    a_membership_change_on_slow_disks_causes_no_election,
    leadership_moves_to_the_preferred_node_and_returns_after_its_restart,
);
