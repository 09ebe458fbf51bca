//! A crashed process is replaced at once, and a dead host after a timeout.

use std::time::Duration;

use consensus_api::NodeId;
use kv_client::http::WriteOptions;
use runtime::time::{Instant, sleep};
use service_simulator::Cluster;
use service_simulator::peers::Path;

use crate::{SECOND, http, start, with_flag};

const MS: Duration = Duration::from_millis(1);
const ROUNDS: usize = 8;

/// Stops the leader repeatedly. Returns the sorted times until a put has succeeded at a follower, and a new node leads.
async fn pauses(cluster: &Cluster, stop: fn(&Cluster, NodeId)) -> Vec<Duration> {
    let (mut pauses, nodes) = (Vec::new(), cluster.ids().len() as u64);
    for round in 0..ROUNDS as u64 {
        sleep(3 * SECOND).await;
        let leader = cluster.wait_for_leader().await.unwrap();
        let client = http(cluster, &[NodeId((leader.0 + round % (nodes - 1)) % nodes + 1)]);
        client.put(b"k", "before".into(), WriteOptions::default()).await.unwrap();
        stop(cluster, leader);
        let since = Instant::now();
        client.put(b"k", "after".into(), WriteOptions::default()).await.unwrap();
        while cluster.leader().is_none() {
            sleep(MS).await;
        }
        pauses.push(since.elapsed());
        cluster.start(leader).unwrap();
    }
    pauses.sort();
    println!("{pauses:?}");
    pauses
}

async fn a_crashed_leader_is_replaced_within_milliseconds(engine: &str) {
    assert!(pauses(&Cluster::of(engine, 3).await.unwrap(), Cluster::kill).await[ROUNDS - 1] < 49 * MS);
}

async fn four_followers_do_not_split_the_vote(engine: &str) {
    assert!(pauses(&Cluster::of(engine, 5).await.unwrap(), Cluster::kill).await[ROUNDS - 1] < 49 * MS);
}

/// A split vote would add an election timeout of 500 ms.
async fn distant_followers_do_not_split_the_vote(engine: &str) {
    let cluster = Cluster::of(engine, 5).await.unwrap();
    cluster.set_paths(|_, _, lan| Path { delay_us: 10_000, jitter_us: 1000, ..lan });
    assert!(pauses(&cluster, Cluster::kill).await[ROUNDS - 1] < 450 * MS);
}

async fn without_a_hint_the_timeout_replaces_the_leader(engine: &str) {
    assert!(pauses(&start(engine).await.0, Cluster::power_off).await[0] > 400 * MS);
}

async fn an_option_turns_the_hints_off(engine: &str) {
    assert!(pauses(&with_flag(engine, "--engine-option=crash-hints=false"), Cluster::kill).await[0] > 400 * MS);
}

#[test]
fn a_hint_shortens_no_lease() {
    for engine in ["raft", "paxos"] {
        let pauses =
            runtime::simulation::run(1, async { pauses(&with_flag(engine, "--reads=lease"), Cluster::kill).await });
        assert!(pauses[0] > 490 * MS);
    }
}

/// In the second half the leader cannot refute the hints, because its link to that follower is cut.
async fn false_hints_at_one_follower_depose_no_leader(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    let ballot = cluster.status(leader).unwrap().engine.ballot;
    for number in 0..200 {
        cluster.set_paths(|from, to, lan| Path { is_cut: number >= 100 && (from, to) == (leader, follower), ..lan });
        cluster.peers.hint_crash(follower, leader);
        sleep(7 * MS).await;
    }
    assert_eq!((cluster.leader(), cluster.status(leader).unwrap().engine.ballot), (Some(leader), ballot));
}

#[test]
fn an_idle_client_reconnects_as_soon_as_it_has_a_request_or_a_watch() {
    runtime::simulation::run(1, async {
        let (cluster, [leader, ..]) = start("raft").await;
        let (writer, watcher) = (cluster.client().connect().await.unwrap(), cluster.client().connect().await.unwrap());
        sleep(3 * SECOND).await;
        cluster.kill(leader);
        sleep(20 * MS).await;
        let since = Instant::now();
        writer.put("k", "v").await.unwrap();
        watcher.watch("k", None).await.unwrap();
        assert!(since.elapsed() < 50 * MS, "{:?}", since.elapsed());
    });
}

/// The followers serve at once, so the clients must not wait until the leader steps down.
#[test]
fn requests_and_watches_leave_an_isolated_quepaxa_leader_after_a_missed_heartbeat() {
    for seed in 0..10 {
        runtime::simulation::run(seed, async {
            let (cluster, [leader, ..]) = start("quepaxa").await;
            let client = cluster.client().connect().await.unwrap();
            client.put("k", "before").await.unwrap();
            let mut watch = client.watch("k", None).await.unwrap();
            sleep(SECOND + 5 * seed as u32 * MS).await;
            cluster.isolate(&[leader]);
            let since = Instant::now();
            client.put("k", "after").await.unwrap();
            watch.next().await.unwrap().unwrap();
            assert!(since.elapsed() < 100 * MS, "seed {seed}: {:?}", since.elapsed());
        });
    }
}

with_each_engine!(
    a_crashed_leader_is_replaced_within_milliseconds,
    four_followers_do_not_split_the_vote,
    distant_followers_do_not_split_the_vote,
    an_option_turns_the_hints_off,
    without_a_hint_the_timeout_replaces_the_leader,
    false_hints_at_one_follower_depose_no_leader,
);
