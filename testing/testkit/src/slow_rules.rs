//! Tests with slow links and slow disks, on three nodes in virtual time. They check that a leader is elected and that
//! no entry is sent twice.
//!
//! ```text
//!   node ──outbox──▶ link: a queue per lane, limited bytes per millisecond ──▶ node
//!        ──write───▶ disk: a fixed number of milliseconds per sync ──▶ Persisted
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use consensus_api::{Data, Engine, Input, Lane, RequestId, Role, codec};
use engine_core::protocol_engine::EngineMessage;

use super::node::{Disk, config, voters};
use super::protocol_rules::{Message, NodeOf, ProtocolMessages};

const ELECTION_TIMEOUT_MS: u64 = 100;
/// The sync duration of a disk that hangs.
const HANGS: u64 = u64::MAX;
const FAST: usize = usize::MAX;

/// A link that carries messages in one direction.
struct Link<M> {
    queues: BTreeMap<Lane, VecDeque<(usize, EngineMessage<M>)>>,
    bytes_per_ms: usize,
    credit: usize,
    /// The number of bytes that have arrived on the replication lane.
    replicated_bytes: usize,
}

struct DiskSpeed {
    sync_ms: u64,
    /// When the current sync ends, and how many writes it contains.
    syncing: Option<(u64, usize)>,
}

struct Cluster<M: ProtocolMessages> {
    nodes: BTreeMap<u64, NodeOf<M>>,
    disks: BTreeMap<u64, DiskSpeed>,
    links: BTreeMap<(u64, u64), Link<Message<M>>>,
    /// The partitioned nodes, whose incoming and outgoing messages are lost.
    cut: BTreeSet<u64>,
    now_ms: u64,
    sequence: u64,
}

impl<M> Link<M> {
    /// Takes the messages that arrive within a millisecond, the most urgent lane first.
    fn transmit(&mut self) -> Vec<EngineMessage<M>> {
        self.credit = self.credit.saturating_add(self.bytes_per_ms);
        let mut arrived = Vec::new();
        while let Some((lane, queue)) = self.queues.iter_mut().find(|(_, queue)| !queue.is_empty()) {
            if queue.front().is_some_and(|(bytes, _)| *bytes > self.credit) {
                return arrived;
            }
            let Some((bytes, message)) = queue.pop_front() else { return arrived };
            self.credit -= bytes;
            self.replicated_bytes += if *lane == Lane::Replication { bytes } else { 0 };
            arrived.push(message);
        }
        self.credit = 0;
        arrived
    }
}

impl<M: ProtocolMessages> Cluster<M> {
    fn new(seed: u64, cache_bytes_max: usize) -> Cluster<M> {
        let node = |id: u64| {
            let mut config = config(id);
            config.seed = 10 * seed + id;
            config.limits.cache_bytes_max = cache_bytes_max;
            (id, NodeOf::<M>::on(config, voters(&[1, 2, 3]), Disk::default()))
        };
        let link = |link| {
            let queues = BTreeMap::new();
            (link, Link { queues, bytes_per_ms: FAST, credit: 0, replicated_bytes: 0 })
        };
        let pairs = (1..=3).flat_map(|from| (1..=3).map(move |to| (from, to))).filter(|(from, to)| from != to);
        Cluster {
            nodes: (1..=3).map(node).collect(),
            disks: (1..=3).map(|id| (id, DiskSpeed { sync_ms: 0, syncing: None })).collect(),
            links: pairs.map(link).collect(),
            cut: BTreeSet::new(),
            now_ms: 0,
            sequence: 0,
        }
    }

    /// Creates a cluster in which node 1 leads, and all disks and links are fast.
    fn led_by_one(cache_bytes_max: usize) -> Cluster<M> {
        let mut cluster = Cluster::new(1, cache_bytes_max);
        cluster.node(1).step(Input::Campaign);
        cluster.run(5);
        assert_eq!(cluster.leader(), Some(1));
        cluster
    }

    fn node(&mut self, id: u64) -> &mut NodeOf<M> {
        self.nodes.get_mut(&id).unwrap()
    }

    fn set_disks(&mut self, nodes: &[u64], sync_ms: u64) {
        for node in nodes {
            self.disks.insert(*node, DiskSpeed { sync_ms, syncing: None });
        }
    }

    /// Returns the leader with the highest ballot.
    fn leader(&self) -> Option<u64> {
        let leaders = self.nodes.values().filter(|node| node.role() == Role::Leader);
        leaders.max_by_key(|node| node.ballot()).map(|node| node.id().0)
    }

    fn propose(&mut self, at: u64, bytes: usize) {
        self.sequence += 1;
        let (sequence, node) = (self.sequence, self.node(at));
        let id = RequestId { origin: node.id(), boot: 1, sequence };
        node.engine.step(node.now, Input::Propose { id, data: Data::from(vec![0; bytes]) });
    }

    fn run(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.run_one_ms());
    }

    /// Runs until the condition holds, and returns the elapsed milliseconds.
    fn run_until(&mut self, what: &str, is_so: impl Fn(&Cluster<M>) -> bool) -> u64 {
        let start = self.now_ms;
        while !is_so(self) {
            assert!(self.now_ms - start < 60_000, "waited a minute for {what}");
            self.run_one_ms();
        }
        self.now_ms - start
    }

    fn run_one_ms(&mut self) {
        self.now_ms += 1;
        for (id, node) in &mut self.nodes {
            node.tick(1);
            self.disks.get_mut(id).unwrap().run(self.now_ms, node);
            node.serve_log_reads();
            node.apply();
            for outgoing in std::mem::take(&mut node.outbox) {
                let bytes = codec::encode(&outgoing.message).unwrap().len();
                let link = self.links.get_mut(&(*id, outgoing.to.0)).unwrap();
                link.queues.entry(outgoing.lane).or_default().push_back((bytes, outgoing.message));
            }
        }
        for ((from, to), link) in &mut self.links {
            if self.cut.contains(from) || self.cut.contains(to) {
                link.queues.clear();
            }
            let node = self.nodes.get_mut(to).unwrap();
            link.transmit().into_iter().for_each(|message| node.receive_any(*from, message));
        }
    }

    fn is_caught_up(&self, node: u64) -> bool {
        self.nodes[&node].commit() == self.nodes[&1].last()
    }
}

impl DiskSpeed {
    fn run<P: consensus_api::Protocol>(&mut self, now_ms: u64, node: &mut super::node::ProtocolNode<P>) {
        if self.sync_ms == 0 {
            return node.sync();
        }
        if let Some((_, count)) = self.syncing.take_if(|(end, _)| *end <= now_ms) {
            node.sync_some(count);
        }
        if self.syncing.is_none() && !node.unsynced.is_empty() {
            self.syncing = Some((now_ms.saturating_add(self.sync_ms), node.unsynced.len()));
        }
    }
}

// Links.

/// Checks that a follower that lacks 48 MiB catches up at nearly the link's rate of 10 MB/s, with less than 2 % of
/// overhead. The test runs once with the entries in the leader's cache, and once with most of them evicted.
pub fn a_follower_far_behind_on_a_slow_link_gets_each_entry_once<M: ProtocolMessages>() {
    const ENTRIES: usize = 192;
    const ENTRY_BYTES: usize = 256 << 10;
    for cache_bytes_max in [96 << 20, 2 << 20] {
        let mut cluster = Cluster::<M>::led_by_one(cache_bytes_max);
        cluster.cut.insert(3);
        for _ in 0..ENTRIES {
            cluster.propose(1, ENTRY_BYTES);
            cluster.run(1);
        }
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert!(cluster.is_caught_up(2) && !cluster.is_caught_up(3));
        for link in [(1, 3), (2, 3)] {
            cluster.links.get_mut(&link).unwrap().bytes_per_ms = 10_000;
        }
        cluster.cut.clear();
        let before = cluster.links[&(1, 3)].replicated_bytes;
        let millis = cluster.run_until("the follower to catch up", |cluster| cluster.is_caught_up(3));
        let (sent, needed) = (cluster.links[&(1, 3)].replicated_bytes - before, ENTRIES * ENTRY_BYTES);
        assert!(sent < needed + needed / 50, "{sent} bytes sent for {needed}, with a cache of {cache_bytes_max}");
        assert!(millis < 5_600, "{millis} ms instead of some 5,030");
    }
}

/// Checks that a leader resends lost entries within ten heartbeat intervals, although no further entry follows. The
/// messages to node 3 are lost, as when its connection breaks.
pub fn lost_entries_are_sent_again_within_ten_heartbeat_intervals<M: ProtocolMessages>() {
    for lost_ms in [3, 3 * ELECTION_TIMEOUT_MS] {
        let mut cluster = Cluster::<M>::led_by_one(96 << 20);
        cluster.cut.insert(3);
        for _ in 0..5 {
            cluster.propose(1, 10);
            cluster.run(1);
        }
        cluster.run(lost_ms);
        assert!(!cluster.is_caught_up(3));
        cluster.cut.clear();
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(cluster.is_caught_up(3), "after a loss of {lost_ms} ms");
    }
}

// Disks.

/// Checks that a leader does not resend entries to a follower whose disk hangs and which therefore acknowledges
/// nothing.
pub fn a_follower_whose_disk_hangs_gets_each_entry_once<M: ProtocolMessages>() {
    let mut cluster = Cluster::<M>::led_by_one(96 << 20);
    cluster.set_disks(&[3], HANGS);
    for _ in 0..1_000 {
        cluster.propose(1, 1_000);
        cluster.run(10);
    }
    cluster.set_disks(&[3], 0);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(cluster.is_caught_up(3) && cluster.leader() == Some(1));
    let [healthy, hung] = [2, 3].map(|to| cluster.links[&(1, to)].replicated_bytes);
    assert!(hung < healthy + healthy / 50, "{hung} bytes were sent, and {healthy} to the other follower");
}

/// Checks that a leader is elected and stays if two or all three disks take longer than an election timeout to sync.
pub fn slow_disks_elect_a_leader_that_stays<M: ProtocolMessages>() {
    for (seed, sync_ms, slow) in (0..10).flat_map(|seed| [(seed, 140, 3), (seed, 300, 3), (seed, 300, 2)]) {
        let mut cluster = Cluster::<M>::new(seed, 96 << 20);
        let slow: Vec<u64> = (1..=slow).collect();
        cluster.set_disks(&slow, sync_ms);
        let millis = cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        assert!(millis < 10 * (ELECTION_TIMEOUT_MS + sync_ms), "{millis} ms with syncs of {sync_ms} ms, seed {seed}");
        let leader = cluster.leader().unwrap();
        cluster.propose(leader, 10);
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        let (last, commit) = (cluster.node(leader).last(), cluster.node(leader).commit());
        assert_eq!((cluster.leader(), commit), (Some(leader), last), "with syncs of {sync_ms} ms, seed {seed}");
    }
}

/// Checks that another node takes over from a leader whose disk hangs, and that the old leader returns as a follower
/// without causing an election.
pub fn a_leader_whose_disk_hangs_is_replaced_and_does_not_campaign<M: ProtocolMessages>() {
    let mut cluster = Cluster::<M>::led_by_one(96 << 20);
    cluster.set_disks(&[1], HANGS);
    cluster.propose(1, 10);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), Some(1), "it may only be slow");
    cluster.run(ELECTION_TIMEOUT_MS + 10);
    let next = cluster.leader().filter(|leader| *leader != 1).expect("another leader, without an election timeout");
    let ballot = cluster.node(next).ballot();
    cluster.propose(next, 10);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(next).commit(), cluster.node(next).last());
    cluster.set_disks(&[1], 0);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), cluster.node(next).ballot()), (Some(next), ballot), "node 1 returns as a follower");
    assert_eq!(cluster.node(1).commit(), cluster.node(next).commit());
}

/// Checks that a leader stays if a majority of the disks hangs. No other leader could commit anything either, and this
/// leader can still serve reads.
pub fn a_leader_stays_if_a_majority_of_disks_hangs<M: ProtocolMessages>() {
    let mut cluster = Cluster::<M>::led_by_one(96 << 20);
    cluster.set_disks(&[1, 2], HANGS);
    cluster.propose(1, 10);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), Some(1));
    cluster.set_disks(&[1, 2], 0);
    cluster.run(20);
    assert!(cluster.is_caught_up(1) && cluster.is_caught_up(3));
}

/// Checks that a node whose disk hangs does not campaign. It could win the pre-vote, because the leader is unreachable,
/// but it could not lead.
pub fn a_node_whose_disk_hangs_does_not_campaign<M: ProtocolMessages>() {
    let mut cluster = Cluster::<M>::led_by_one(96 << 20);
    cluster.set_disks(&[2], HANGS);
    cluster.propose(1, 10);
    cluster.run(5 * ELECTION_TIMEOUT_MS);
    cluster.cut = [1, 3].into();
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
