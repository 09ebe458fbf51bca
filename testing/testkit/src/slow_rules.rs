//! Tests with slow links and slow disks, on three nodes in virtual time. They check that a leader is elected and that
//! no entry is sent twice.

use consensus_api::{Data, Engine, EngineConfig, Input, Protocol, Role};

use super::Cluster;
use super::node::voters;
use super::protocol_rules::ProtocolMessages;

const ELECTION_TIMEOUT_MS: u64 = 100;
/// The sync duration of a disk that hangs.
const HANGS: u64 = u64::MAX;

/// Creates three voters whose disks and links are fast.
fn three_voters<P: Protocol>(seed: u64, cache_bytes_max: usize) -> Cluster<P> {
    let tune = |config: &mut EngineConfig| {
        config.seed = 10 * seed + config.node.0;
        config.limits.cache_bytes_max = cache_bytes_max;
    };
    Cluster::new(1..=3, &voters(&[1, 2, 3]), tune).with_links()
}

/// Works like [`three_voters`], and elects node 1.
fn led_by_one<P: Protocol>(cache_bytes_max: usize) -> Cluster<P> {
    let mut cluster = three_voters(1, cache_bytes_max);
    cluster.node(1).step(Input::Campaign);
    cluster.run(5);
    assert_eq!(cluster.find_leader(), Some(1));
    cluster
}

/// Proposes a command of this size. The cluster takes the effects at the next tick.
fn propose<P: Protocol>(cluster: &mut Cluster<P>, at: u64, bytes: usize) {
    let (id, node) = (cluster.next_request(at), cluster.node(at));
    node.engine.step(node.now, Input::Propose { id, data: Data::from(vec![0; bytes]) });
}

/// Returns whether a node has committed the whole log of node 1.
fn is_caught_up<P: Protocol>(cluster: &Cluster<P>, id: u64) -> bool {
    cluster.nodes[&id].commit() == cluster.nodes[&1].last()
}

// Links.

/// Checks that a follower that lacks 48 MiB catches up at nearly the link's rate of 10 MB/s, with less than 2 % of
/// overhead. The test runs once with the entries in the leader's cache, and once with most of them evicted.
pub fn a_follower_far_behind_on_a_slow_link_gets_each_entry_once<M: ProtocolMessages>() {
    const ENTRIES: usize = 192;
    const ENTRY_BYTES: usize = 256 << 10;
    for cache_bytes_max in [96 << 20, 2 << 20] {
        let mut cluster = led_by_one::<M::Protocol>(cache_bytes_max);
        cluster.partitioned.insert(3);
        for _ in 0..ENTRIES {
            propose(&mut cluster, 1, ENTRY_BYTES);
            cluster.run(1);
        }
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert!(is_caught_up(&cluster, 2) && !is_caught_up(&cluster, 3));
        for from in [1, 2] {
            cluster.link(from, 3).bytes_per_ms = 10_000;
        }
        cluster.partitioned.clear();
        let before = cluster.link(1, 3).replicated_bytes;
        let millis = cluster.run_until("the follower to catch up", |cluster| is_caught_up(cluster, 3));
        let (sent, needed) = (cluster.link(1, 3).replicated_bytes - before, ENTRIES * ENTRY_BYTES);
        assert!(sent < needed + needed / 50, "{sent} bytes sent for {needed}, with a cache of {cache_bytes_max}");
        assert!(millis < 5_600, "{millis} ms instead of some 5,030");
    }
}

/// Checks that a leader resends lost entries within ten heartbeat intervals, although no further entry follows. The
/// messages to node 3 are lost, as when its connection breaks.
pub fn lost_entries_are_sent_again_within_ten_heartbeat_intervals<M: ProtocolMessages>() {
    for lost_ms in [3, 3 * ELECTION_TIMEOUT_MS] {
        let mut cluster = led_by_one::<M::Protocol>(96 << 20);
        cluster.partitioned.insert(3);
        for _ in 0..5 {
            propose(&mut cluster, 1, 10);
            cluster.run(1);
        }
        cluster.run(lost_ms);
        assert!(!is_caught_up(&cluster, 3));
        cluster.partitioned.clear();
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(is_caught_up(&cluster, 3), "after a loss of {lost_ms} ms");
    }
}

// Disks.

/// Checks that a leader does not resend entries to a follower whose disk hangs and which therefore acknowledges
/// nothing.
pub fn a_follower_whose_disk_hangs_gets_each_entry_once<M: ProtocolMessages>() {
    let mut cluster = led_by_one::<M::Protocol>(96 << 20);
    cluster.set_sync_ms(&[3], HANGS);
    for _ in 0..1_000 {
        propose(&mut cluster, 1, 1_000);
        cluster.run(10);
    }
    cluster.set_sync_ms(&[3], 0);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(is_caught_up(&cluster, 3) && cluster.find_leader() == Some(1));
    let [healthy, hung] = [2, 3].map(|to| cluster.link(1, to).replicated_bytes);
    assert!(hung < healthy + healthy / 50, "{hung} bytes were sent, and {healthy} to the other follower");
}

/// Checks that a leader is elected and stays if two or all three disks take longer than an election timeout to sync.
pub fn slow_disks_elect_a_leader_that_stays<M: ProtocolMessages>() {
    for (seed, sync_ms, slow) in (0..10).flat_map(|seed| [(seed, 140, 3), (seed, 300, 3), (seed, 300, 2)]) {
        let mut cluster = three_voters::<M::Protocol>(seed, 96 << 20);
        let slow: Vec<u64> = (1..=slow).collect();
        cluster.set_sync_ms(&slow, sync_ms);
        let millis = cluster.run_until("a leader", |cluster| cluster.find_leader().is_some());
        assert!(millis < 10 * (ELECTION_TIMEOUT_MS + sync_ms), "{millis} ms with syncs of {sync_ms} ms, seed {seed}");
        let leader = cluster.leader();
        propose(&mut cluster, leader, 10);
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        let (last, commit) = (cluster.node(leader).last(), cluster.node(leader).commit());
        assert_eq!((cluster.find_leader(), commit), (Some(leader), last), "with syncs of {sync_ms} ms, seed {seed}");
    }
}

/// Checks that another node takes over from a leader whose disk hangs, and that the old leader returns as a follower
/// without causing an election.
pub fn a_leader_whose_disk_hangs_is_replaced_and_does_not_campaign<M: ProtocolMessages>() {
    let mut cluster = led_by_one::<M::Protocol>(96 << 20);
    cluster.set_sync_ms(&[1], HANGS);
    propose(&mut cluster, 1, 10);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.find_leader(), Some(1), "it may only be slow");
    cluster.run(ELECTION_TIMEOUT_MS + 10);
    let next =
        cluster.find_leader().filter(|leader| *leader != 1).expect("another leader, without an election timeout");
    let ballot = cluster.node(next).ballot();
    propose(&mut cluster, next, 10);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(next).commit(), cluster.node(next).last());
    cluster.set_sync_ms(&[1], 0);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!(
        (cluster.find_leader(), cluster.node(next).ballot()),
        (Some(next), ballot),
        "node 1 returns as a follower"
    );
    assert_eq!(cluster.node(1).commit(), cluster.node(next).commit());
}

/// Checks that a leader stays if a majority of the disks hangs. No other leader could commit anything either, and this
/// leader can still serve reads.
pub fn a_leader_stays_if_a_majority_of_disks_hangs<M: ProtocolMessages>() {
    let mut cluster = led_by_one::<M::Protocol>(96 << 20);
    cluster.set_sync_ms(&[1, 2], HANGS);
    propose(&mut cluster, 1, 10);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.find_leader(), Some(1));
    cluster.set_sync_ms(&[1, 2], 0);
    cluster.run(20);
    assert!(is_caught_up(&cluster, 1) && is_caught_up(&cluster, 3));
}

/// Checks that a node whose disk hangs does not campaign. It could win the pre-vote, because the leader is unreachable,
/// but it could not lead.
pub fn a_node_whose_disk_hangs_does_not_campaign<M: ProtocolMessages>() {
    let mut cluster = led_by_one::<M::Protocol>(96 << 20);
    cluster.set_sync_ms(&[2], HANGS);
    propose(&mut cluster, 1, 10);
    cluster.run(5 * ELECTION_TIMEOUT_MS);
    cluster.partitioned = [1, 3].into();
    cluster.node(2).sent();
    for _ in 0..20 * ELECTION_TIMEOUT_MS {
        let node = cluster.node(2);
        node.tick(1);
        assert!(node.engine.deadline() > node.now, "it has nothing to do");
        assert_eq!(node.sent(), []);
    }
    cluster.node(2).step(Input::Campaign);
    assert_eq!((cluster.node(2).role(), cluster.node(2).ballot().round), (Role::Follower, 1));
    cluster.node(2).sync();
    assert_eq!(cluster.node(2).role(), Role::Candidate, "now it sends pre-votes");
}
