//! The leadership leaves slow and cut links, moves towards the clients, and does not oscillate.

use std::time::Duration;

use consensus_api::{MemberChange, NodeId};
use kv_client::http::WriteOptions;
use runtime::time::{Instant, sleep};
use service_simulator::peers::Path;
use service_simulator::{Cluster, Costs};

use crate::{SECOND, http, start};

fn delay_links(cluster: &Cluster, node: NodeId, delay_ms: u64) {
    cluster.set_paths(
        |from, to, lan| if from == node || to == node { Path { delay_us: 1000 * delay_ms, ..lan } } else { lan },
    );
}

fn leaderships(cluster: &Cluster) -> u64 {
    cluster.ids().into_iter().map(|id| cluster.counts(id).leaderships).sum()
}

/// Sends puts to a node, none of which may fail. Returns the latency of the last put.
async fn put_for(cluster: &Cluster, node: NodeId, seconds: u32) -> Duration {
    let (client, until) = (http(cluster, &[node]), Instant::now() + seconds * SECOND);
    loop {
        let since = Instant::now();
        client.put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
        if since >= until {
            return since.elapsed();
        }
        sleep(SECOND / 20).await;
    }
}

async fn a_slow_leader_is_replaced_although_it_has_all_clients(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    put_for(&cluster, leader, 3).await;
    let before = leaderships(&cluster);
    delay_links(&cluster, leader, 200);
    put_for(&cluster, leader, 5).await;
    assert!(put_for(&cluster, follower, 0).await < SECOND / 50);
    put_for(&cluster, leader, 60).await;
    assert_eq!(leaderships(&cluster), before + 1);
}

async fn a_higher_priority_keeps_a_slow_leader(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    put_for(&cluster, leader, 1).await;
    cluster.node(leader).unwrap().change_members(&[MemberChange::SetPriority(leader, 9)]).await.unwrap();
    sleep(SECOND).await;
    let before = leaderships(&cluster);
    delay_links(&cluster, leader, 100);
    put_for(&cluster, follower, 20).await;
    assert_eq!((cluster.leader(), leaderships(&cluster)), (Some(leader), before));
}

async fn the_successor_of_a_leader_has_the_highest_priority(engine: &str) {
    for preferred in [1, 2] {
        let (cluster, ids) = start(engine).await;
        let priorities = [MemberChange::SetPriority(ids[0], 9), MemberChange::SetPriority(ids[preferred], 5)];
        cluster.node(ids[0]).unwrap().change_members(&priorities).await.unwrap();
        sleep(SECOND).await;
        cluster.node(ids[0]).unwrap().transfer_before_shutdown().await;
        assert_eq!(cluster.wait_for_leader().await.unwrap(), ids[preferred]);
    }
}

async fn a_transfer_says_why_it_may_not_last(engine: &str) {
    let (cluster, [first, second, third]) = start(engine).await;
    let client = http(&cluster, &[first, second, third]);
    let transfer = async |to: NodeId| {
        sleep(3 * SECOND).await;
        client.transfer(Some(to.0), 5 * SECOND).await.unwrap().warning.unwrap_or_default()
    };
    assert_eq!(transfer(second).await, "");
    delay_links(&cluster, first, 20);
    assert!(transfer(first).await.starts_with("a voter under which puts are faster may take over"));
    cluster.node(third).unwrap().change_members(&[MemberChange::SetPriority(third, 1)]).await.unwrap();
    assert_eq!(transfer(third).await, "");
    assert!(transfer(second).await.starts_with(&format!("node {third} has a higher priority")));
}

/// Offers large values at the leader, and many small values at another node. Returns the number of failed puts.
async fn offer_unequal_loads(cluster: &Cluster, [leader, other]: [NodeId; 2], large: (Duration, usize)) -> usize {
    let offer = async |node, (interval, bytes): (Duration, usize)| {
        let (client, count) = (http(cluster, &[node]), (45 * SECOND).div_duration_f64(interval) as u32);
        let fails = async |number| {
            sleep(interval * number).await;
            usize::from(client.put(b"k", vec![0; bytes].into(), WriteOptions::default()).await.is_err())
        };
        futures_util::future::join_all((0..count).map(&fails)).await.into_iter().sum::<usize>()
    };
    let (large, small) = futures_util::future::join(offer(leader, large), offer(other, (SECOND / 20, 1))).await;
    large + small
}

async fn a_voter_with_a_thin_uplink_does_not_lead(engine: &str) {
    for (thin_rate, large) in [(20_000, (SECOND / 5, 40_000)), (100_000, (4 * SECOND, 300_000))] {
        let (cluster, [leader, thin, _]) = start(engine).await;
        let before = leaderships(&cluster);
        let rate = |from| (from == thin).then_some(thin_rate);
        cluster.set_paths(|from, _, lan| Path { delay_us: 20_000, bytes_per_second: rate(from), ..lan });
        let failed = offer_unequal_loads(&cluster, [leader, thin], large).await;
        assert_eq!((failed, leaderships(&cluster)), (0, before), "with {thin_rate} bytes per second");
    }
}

/// The first large value arrives during the trial, at its end or after it, and needs 20 s to reach a follower.
async fn a_leader_on_trial_gives_up_although_its_uplink_is_blocked(engine: &str) {
    for delay_ms in [0, 9_500, 30_000] {
        let (cluster, [first, thin, _]) = start(engine).await;
        move_leader_to(&cluster, thin, 0).await;
        let rate = |from| (from == thin).then_some(50_000);
        cluster.set_paths(|from, _, lan| Path { delay_us: 20_000, bytes_per_second: rate(from), ..lan });
        sleep(Duration::from_millis(delay_ms)).await;
        let (since, before) = (Instant::now(), leaderships(&cluster));
        assert_eq!(cluster.leader(), Some(thin));
        http(&cluster, &[first]).put(b"k", vec![0; 1_000_000].into(), WriteOptions::default()).await.unwrap();
        assert!(since.elapsed() < 5 * SECOND, "{:?} after {delay_ms} ms", since.elapsed());
        // In QuePaxa, the value's origin commits it without the leader.
        assert!(engine == "quepaxa" || (cluster.leader(), leaderships(&cluster)) == (Some(first), before + 1));
        assert!(put_for(&cluster, first, 3).await < SECOND);
    }
}

/// The uplink of the node with the small values is thin only while that node leads. It must lead once, and briefly. Meanwhile a
/// router's queue grows to `queue_us`, and delays all its messages. Returns the numbers of failed puts and of new leaderships.
async fn try_thin_uplink(
    engine: &str,
    [thin_rate, other_rate]: [u64; 2],
    queue_us: u64,
    large_per_s: u32,
) -> (usize, u64) {
    let (cluster, [leader, thin, _]) = start(engine).await;
    let (before, interval, mut leaders) = (leaderships(&cluster), SECOND / 20, Vec::new());
    let shape_links = async {
        loop {
            leaders.extend(cluster.leader());
            let led_intervals = leaders.iter().rev().take_while(|node| **node == thin).count() as u64;
            let queue_us = queue_us.min(3_000 * led_intervals);
            cluster.set_paths(|from, _, lan| Path {
                delay_us: 20_000 + if from == thin { queue_us } else { 0 },
                bytes_per_second: if from == thin {
                    (led_intervals > 0).then_some(thin_rate)
                } else {
                    Some(other_rate)
                },
                ..lan
            });
            sleep(interval).await;
        }
    };
    let load = offer_unequal_loads(&cluster, [leader, thin], (SECOND / large_per_s, 40_000));
    let failed = tokio::select! { biased; _ = shape_links => unreachable!(), failed = load => failed };
    let terms = Vec::from_iter(leaders.chunk_by(NodeId::eq).map(|term| (term[0], interval * term.len() as u32)));
    let of_thin = Vec::from_iter(terms.iter().filter(|(node, _)| *node == thin));
    assert!(matches!(of_thin[..], [(_, time)] if *time < 4 * SECOND), "{terms:?} with a queue of {queue_us} µs");
    assert_eq!(cluster.leader(), Some(leader));
    (failed, leaderships(&cluster) - before)
}

async fn a_move_to_a_thin_uplink_is_undone_and_not_repeated(engine: &str) {
    for (thin_rate, queue_us) in [(100_000, 0), (10_000_000, 200_000)] {
        assert_eq!(try_thin_uplink(engine, [thin_rate, 100_000_000], queue_us, 5).await, (0, 2));
    }
}

async fn a_move_from_a_full_uplink_to_a_thinner_uplink_is_undone(engine: &str) {
    try_thin_uplink(engine, [180_000, 400_000], 0, 12).await;
}

/// Delays all links, and puts at `busy` until it leads.
async fn move_leader_to(cluster: &Cluster, busy: NodeId, jitter_us: u64) {
    cluster.set_paths(|_, _, lan| Path { delay_us: 20_000, jitter_us, ..lan });
    while cluster.leader() != Some(busy) {
        put_for(cluster, busy, 0).await;
    }
}

async fn a_voter_that_loses_its_quorum_on_trial_is_not_chosen_again(engine: &str) {
    let (cluster, [_, busy, _]) = start(engine).await;
    move_leader_to(&cluster, busy, 0).await;
    sleep(SECOND / 5).await;
    cluster.set_paused(busy, true);
    sleep(3 * SECOND).await;
    cluster.set_paused(busy, false);
    sleep(SECOND).await;
    let (leader, before) = (cluster.leader(), leaderships(&cluster));
    put_for(&cluster, busy, 40).await;
    assert!(leader != Some(busy) && (cluster.leader(), leaderships(&cluster)) == (leader, before));
}

async fn a_better_leader_stays_although_the_load_falls_during_its_trial(engine: &str) {
    let (cluster, [leader, busy, _]) = start(engine).await;
    let large_puts = async {
        loop {
            http(&cluster, &[leader]).put(b"k", vec![0; 40_000].into(), WriteOptions::default()).await.unwrap();
            sleep(SECOND / 2).await;
        }
    };
    tokio::select! { biased; () = move_leader_to(&cluster, busy, 16_000) => {} () = large_puts => {} }
    // Commits then take a little longer than expected, whichever samples the expectation has come from.
    cluster.set_paths(|_, _, lan| Path { delay_us: 25_000, jitter_us: 16_000, ..lan });
    put_for(&cluster, busy, 15).await;
    assert_eq!(cluster.leader(), Some(busy));
}

async fn an_option_keeps_a_slow_leader(engine: &str) {
    let flags = vec![format!("--engine={engine}"), "--engine-option=replace-slow-leader=false".to_owned()];
    let cluster = Cluster::new(vec![flags; 3], 3, &Costs::typical()).unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    delay_links(&cluster, leader, 100);
    put_for(&cluster, leader, 20).await;
    assert_eq!(cluster.leader(), Some(leader));
}

async fn the_node_that_reaches_both_ends_of_a_cut_link_leads(engine: &str) {
    let (cluster, [leader, middle, end]) = start(engine).await;
    sleep(3 * SECOND).await;
    let before = leaderships(&cluster);
    cluster.set_paths(|from, to, lan| Path { is_cut: from != middle && to != middle, ..lan });
    put_for(&cluster, leader, 10).await;
    put_for(&cluster, end, 30).await;
    assert_eq!((cluster.leader(), leaderships(&cluster)), (Some(middle), before + 1));
}

async fn the_leader_follows_a_load_that_alternates_less_and_less_often(engine: &str) {
    let (cluster, [_, one, other]) = start(engine).await;
    cluster.set_paths(|_, _, lan| Path { delay_us: 30_000, ..lan });
    put_for(&cluster, one, 15).await;
    assert_eq!(cluster.leader(), Some(one));
    let before = leaderships(&cluster);
    for node in [other, one].repeat(8) {
        put_for(&cluster, node, 15).await;
    }
    assert!((1..=3).contains(&(leaderships(&cluster) - before)), "{}", leaderships(&cluster) - before);
}

async fn a_long_write_among_slow_disks_deposes_no_leader(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    let delay_disk = |id, delay| cluster.change_costs(id, |costs| costs.disk_delay = delay);
    sleep(3 * SECOND).await;
    let before = leaderships(&cluster);
    cluster.ids().into_iter().for_each(|id| delay_disk(id, SECOND));
    put_for(&cluster, follower, 20).await;
    delay_disk(leader, 3 * SECOND);
    put_for(&cluster, follower, 3).await;
    delay_disk(leader, SECOND);
    put_for(&cluster, follower, 10).await;
    assert_eq!(leaderships(&cluster), before);
}

async fn each_node_of_a_ring_serves_or_refuses_at_once(engine: &str) {
    let cluster = Cluster::of(engine, 5).await.unwrap();
    cluster.wait_for_leader().await.unwrap();
    cluster.set_paths(|from, to, lan| Path { is_cut: matches!(from.0.abs_diff(to.0), 2 | 3), ..lan });
    sleep(6 * SECOND).await;
    let mut ids = cluster.ids();
    for _ in 0..ids.len() {
        ids.rotate_left(1);
        let since = Instant::now();
        http(&cluster, &ids).put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
        http(&cluster, &ids).get(b"k", Default::default()).await.unwrap();
        assert!(since.elapsed() < SECOND / 5, "{:?} with {ids:?}", since.elapsed());
        // This client backs off between the nodes that it tries.
        cluster.client().connect().await.unwrap().put("k", "v").await.unwrap();
        assert!(since.elapsed() < SECOND, "{:?}", since.elapsed());
    }
}

with_each_engine!(
    a_leader_on_trial_gives_up_although_its_uplink_is_blocked,
    a_voter_with_a_thin_uplink_does_not_lead,
    a_move_to_a_thin_uplink_is_undone_and_not_repeated,
    a_move_from_a_full_uplink_to_a_thinner_uplink_is_undone,
    a_voter_that_loses_its_quorum_on_trial_is_not_chosen_again,
    a_better_leader_stays_although_the_load_falls_during_its_trial,
    a_transfer_says_why_it_may_not_last,
    the_successor_of_a_leader_has_the_highest_priority,
    a_slow_leader_is_replaced_although_it_has_all_clients,
    a_higher_priority_keeps_a_slow_leader,
    an_option_keeps_a_slow_leader,
    the_node_that_reaches_both_ends_of_a_cut_link_leads,
    the_leader_follows_a_load_that_alternates_less_and_less_often,
    a_long_write_among_slow_disks_deposes_no_leader,
    each_node_of_a_ring_serves_or_refuses_at_once,
);
