//! QuePaxa's hedging: a follower proposes a command itself if the leader has not decided it in time.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kv_client::WriteOptions;
use runtime::time::Instant;
use service_simulator::Port;

use crate::{SECOND, assert_same_tables, get, http, leader_first, start, with_flag};

/// The client has no session, so it does not repeat an append.
#[test]
fn writes_and_reads_at_a_follower_do_not_wait_for_a_dead_leader() {
    runtime::simulation::run(1, async {
        let (cluster, [leader, follower, other]) = start("quepaxa").await;
        for number in 1..=40 {
            if number == 10 {
                cluster.power_off(leader);
            }
            let since = Instant::now();
            http(&cluster, &[follower]).append(b"k", "x".into(), WriteOptions::default()).await.unwrap();
            assert_eq!(get(&cluster, follower).await.unwrap(), "x".repeat(number));
            assert!(since.elapsed() < SECOND / 4, "{:?}", since.elapsed());
        }
        assert_same_tables(&cluster, &[follower, other]).await;
    });
}

/// Every command competes with the copy that the leader proposes, and the batches of a node may be decided in any order.
#[test]
fn the_pipelined_appends_of_a_session_at_a_follower_are_applied_once() {
    runtime::simulation::run(1, async {
        let cluster = with_flag("quepaxa", "--engine-option=hedging-delay-us=1");
        let follower = cluster.address(leader_first(&cluster).await[1], Port::Native);
        let client = cluster.client().endpoints([follower]).follow_leader(false).connect().await.unwrap();
        let tasks = (0..100).map(async |_| {
            let mut versions = Vec::new();
            for _ in 0..10 {
                runtime::time::sleep(SECOND / 100_000 * (runtime::random() % 200) as u32).await;
                versions.push(client.append("k", "x").await.unwrap().version);
            }
            versions
        });
        assert!(BTreeSet::from_iter(join_all(tasks).await.concat()).into_iter().eq(1..=1000));
        assert_eq!(client.get("k").await.unwrap().unwrap().version, 1000);
        assert_same_tables(&cluster, &cluster.ids()).await;
    });
}
