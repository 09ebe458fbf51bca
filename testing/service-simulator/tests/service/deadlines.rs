//! Writes that take long, and writes whose clients have given up.

use std::time::Duration;

use consensus_api::NodeId;
use kv_client::ReadOptions;
use runtime::time::sleep;
use service_simulator::Cluster;

use crate::{SECOND, http, put, start};

/// The isolated node holds more writes than the others commit, so their entries do not displace all of them.
async fn check_old_writes_are_gone(cluster: &Cluster, isolated: NodeId, other: NodeId) {
    put(cluster, isolated, "first").await.unwrap();
    cluster.isolate(&[isolated]);
    let old = (0..10).map(async |number| {
        sleep(number * SECOND / 100).await;
        assert!(put(cluster, isolated, "old").await.is_err());
    });
    futures_util::future::join_all(old).await;
    put(cluster, other, "new").await.unwrap();
    sleep(75 * SECOND).await;
    cluster.isolate(&[]);
    for step in ["the partition has healed", "the next leader is elected"] {
        sleep(5 * SECOND).await;
        let found = http(cluster, &[isolated]).get(b"k", ReadOptions::default()).await.unwrap();
        assert_eq!(found.unwrap().value, "new", "{step}");
        cluster.kill(cluster.leader().unwrap());
    }
}

async fn writes_at_an_isolated_follower_do_not_overwrite_a_newer_value(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    check_old_writes_are_gone(&cluster, follower, leader).await;
}

async fn writes_at_an_isolated_leader_do_not_overwrite_a_newer_value(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    check_old_writes_are_gone(&cluster, leader, follower).await;
}

/// A sudden rise of the commit delay is no overload, so admission must let every write pass.
async fn disks_that_become_slow_cause_no_rejection(engine: &str) {
    let (cluster, _) = start(engine).await;
    let client = cluster.client().connect().await.unwrap();
    let mut puts = Vec::new();
    for number in 0..1500 {
        let delay = Duration::from_millis(if number < 100 { 0 } else { 400 });
        cluster.ids().into_iter().for_each(|id| cluster.change_costs(id, |costs| costs.disk_delay = delay));
        let client = client.clone();
        puts.push(runtime::spawn(runtime::time::timeout(3 * SECOND, async move { client.put("k", "v").await })));
        sleep(Duration::from_millis(9)).await;
    }
    for (number, put) in puts.into_iter().enumerate() {
        assert!(matches!(put.await, Ok(Ok(Ok(_)))), "put {number}");
    }
}

with_each_engine!(
    disks_that_become_slow_cause_no_rejection,
    writes_at_an_isolated_follower_do_not_overwrite_a_newer_value,
    writes_at_an_isolated_leader_do_not_overwrite_a_newer_value,
);
