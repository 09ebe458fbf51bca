//! A cluster of [`ProtocolNode`]s in virtual time. It executes the nodes' effects, and checks that all nodes apply the
//! same entries. A test injects faults through the cluster's fields, and may step any node by hand in between.
//!
//! ```text
//!   node ──outbox──▶ paused? partitioned? cut? lost? ──▶ link (optional) ──▶ node
//!        ──write───▶ disk: syncs at once, or after a fixed time ──▶ Persisted
//! ```

mod link;

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{
    EngineConfig, Input, LogIndex, Membership, NodeId, Payload, Protocol, RequestId, Role, SharedEntry, codec,
};
use engine_core::protocol_engine::EngineMessage;

use crate::node::{Disk, ProtocolNode, config};
pub use link::Link;

/// The maximum number of message exchanges within one [`Cluster::settle`].
const EXCHANGES_MAX: usize = 1_000;
/// The maximum virtual time for which [`Cluster::run_until`] waits.
const WAIT_MS_MAX: u64 = 60_000;

/// A function that decides whether a protocol message is lost, given its sender, its receiver and the message.
pub type Loss<M> = Box<dyn Fn(u64, u64, &M) -> bool>;

/// A cluster of nodes that run the protocol `P`. By default, messages and syncs take no time, and the nodes tick every
/// millisecond.
///
/// A method that takes a node's id panics if the cluster has no such node.
pub struct Cluster<P: Protocol> {
    /// The nodes, by id. A node that a test removes receives no messages, and its clock stands still.
    pub nodes: BTreeMap<u64, ProtocolNode<P>>,
    /// The nodes that are not stepped. They keep their state, their clocks advance, and their messages are lost.
    pub paused: BTreeSet<u64>,
    /// The nodes that run, but whose incoming and outgoing messages are lost.
    pub partitioned: BTreeSet<u64>,
    /// The pairs of nodes that cannot reach each other, with the lower id first.
    pub cut_links: BTreeSet<(u64, u64)>,
    /// Decides which protocol messages are lost. It also sees the messages that are lost for another reason.
    pub loses: Loss<P::Message>,
    /// The links by sender and receiver. Without links, messages take no time.
    links: BTreeMap<(u64, u64), Link<P::Message>>,
    slow_disks: BTreeMap<u64, SlowDisk>,
    /// The first entry that any node has applied at each index.
    log: BTreeMap<LogIndex, SharedEntry>,
    /// The requests that each node has applied, in order.
    applied: BTreeMap<u64, Vec<RequestId>>,
    tick_ms: u64,
    now_ms: u64,
    sequence: u64,
}

/// A disk whose syncs take time.
struct SlowDisk {
    sync_ms: u64,
    /// When the current sync ends, and how many writes it contains.
    syncing: Option<(u64, usize)>,
}

impl SlowDisk {
    /// Completes the current sync if it is due, and begins the next sync. Returns whether a sync has completed.
    fn run<P: Protocol>(&mut self, now_ms: u64, node: &mut ProtocolNode<P>) -> bool {
        let completed = self.syncing.take_if(|(end, _)| *end <= now_ms);
        if let Some((_, count)) = completed {
            node.sync_some(count);
        }
        if self.syncing.is_none() && !node.unsynced.is_empty() {
            self.syncing = Some((now_ms.saturating_add(self.sync_ms), node.unsynced.len()));
        }
        completed.is_some()
    }
}

// Setup.
impl<P: Protocol> Cluster<P> {
    /// Creates these nodes with blank disks. A node need not be among the `founders`. `tune` adjusts each node's
    /// [`config`].
    pub fn new(
        ids: impl IntoIterator<Item = u64>,
        founders: &Membership,
        tune: impl Fn(&mut EngineConfig),
    ) -> Cluster<P> {
        let node = |id| {
            let mut config = config(id);
            tune(&mut config);
            (id, ProtocolNode::on(config, founders.clone(), Disk::default()))
        };
        Cluster {
            nodes: ids.into_iter().map(node).collect(),
            paused: BTreeSet::new(),
            partitioned: BTreeSet::new(),
            cut_links: BTreeSet::new(),
            loses: Box::new(|_, _, _| false),
            links: BTreeMap::new(),
            slow_disks: BTreeMap::new(),
            log: BTreeMap::new(),
            applied: BTreeMap::new(),
            tick_ms: 1,
            now_ms: 0,
            sequence: 0,
        }
    }

    /// Sets the interval between ticks, in milliseconds.
    ///
    /// # Panics
    /// If `tick_ms` is zero.
    #[must_use]
    pub fn with_tick_ms(mut self, tick_ms: u64) -> Cluster<P> {
        assert!(tick_ms > 0, "the interval between ticks must be at least 1 ms");
        self.tick_ms = tick_ms;
        self
    }

    /// Connects all nodes by [`Link`]s. [`run`](Self::run) then exchanges messages only once per tick.
    #[must_use]
    pub fn with_links(mut self) -> Cluster<P> {
        let pairs = self.nodes.keys().flat_map(|from| self.nodes.keys().map(move |to| (*from, *to)));
        self.links = pairs.filter(|(from, to)| from != to).map(|pair| (pair, Link::new())).collect();
        self
    }

    /// Returns the link from one node to another.
    ///
    /// # Panics
    /// If the cluster was created without [links](Self::with_links).
    pub fn link(&mut self, from: u64, to: u64) -> &mut Link<P::Message> {
        self.links.get_mut(&(from, to)).expect("the cluster has this link")
    }

    /// Sets how many milliseconds each sync takes at these nodes, and abandons their current syncs. A disk hangs if
    /// `sync_ms` is `u64::MAX`. Call this again after restarting such a node or syncing it by hand.
    pub fn set_sync_ms(&mut self, ids: &[u64], sync_ms: u64) {
        for id in ids {
            match sync_ms {
                0 => self.slow_disks.remove(id),
                _ => self.slow_disks.insert(*id, SlowDisk { sync_ms, syncing: None }),
            };
        }
    }
}

// Nodes and requests.
impl<P: Protocol> Cluster<P> {
    /// Returns a node, which the test may step by hand.
    pub fn node(&mut self, id: u64) -> &mut ProtocolNode<P> {
        self.nodes.get_mut(&id).expect("the cluster has this node")
    }

    /// Returns a node, and drops the rest of the cluster.
    pub fn into_node(mut self, id: u64) -> ProtocolNode<P> {
        self.nodes.remove(&id).expect("the cluster has this node")
    }

    /// Returns the leader with the highest ballot among the nodes that are not paused, or `None` if none of them leads.
    pub fn find_leader(&self) -> Option<u64> {
        let leaders = self.nodes.iter().filter(|(id, node)| !self.paused.contains(id) && node.role() == Role::Leader);
        leaders.max_by_key(|(_, node)| node.ballot()).map(|(id, _)| *id)
    }

    /// Works like [`find_leader`](Self::find_leader), for a cluster that must have a leader.
    ///
    /// # Panics
    /// If no node leads.
    #[track_caller]
    pub fn leader(&self) -> u64 {
        self.find_leader().expect("the cluster has a leader")
    }

    /// Lets a node campaign, and [settles](Self::settle).
    ///
    /// # Panics
    /// If the node does not lead afterwards.
    #[track_caller]
    pub fn elect(&mut self, id: u64) {
        self.node(id).step(Input::Campaign);
        self.settle();
        assert_eq!(self.node(id).role(), Role::Leader);
    }

    /// Returns the id for a new request of node `origin`. The sequence numbers start at 1, so they may collide with
    /// the numbers that a test passes to a node directly.
    pub fn next_request(&mut self, origin: u64) -> RequestId {
        self.sequence += 1;
        RequestId { origin: NodeId(origin), boot: self.node(origin).config.boot, sequence: self.sequence }
    }

    /// Proposes a small command at node `at`, and returns the request's id.
    pub fn propose(&mut self, at: u64) -> RequestId {
        let id = self.next_request(at);
        self.node(at).propose(id.sequence);
        id
    }

    /// Requests a leadership transfer at node `at`, and returns the request's id. If `to` is `None`, the engine chooses
    /// the successor.
    pub fn transfer(&mut self, at: u64, to: Option<u64>) -> RequestId {
        let id = self.next_request(at);
        self.node(at).transfer(id.sequence, to);
        id
    }

    /// Returns whether node `at` has applied this request exactly once. A replay after a restart counts again.
    pub fn has_applied(&self, at: u64, id: RequestId) -> bool {
        self.applied.get(&at).into_iter().flatten().filter(|applied| **applied == id).count() == 1
    }

    /// Returns the payload that was applied in a slot of the log.
    ///
    /// # Panics
    /// If no node has applied the slot.
    pub fn payload(&self, slot: u64) -> &Payload {
        &self.log[&LogIndex(slot)].payload
    }

    /// Returns the slots of the log in which a request has taken effect.
    pub fn slots_of(&self, id: RequestId) -> Vec<u64> {
        self.log.values().filter(|entry| entry.payload.request_id() == Some(id)).map(|entry| entry.index.0).collect()
    }
}

// Execution.
impl<P: Protocol> Cluster<P> {
    /// Lets `millis` milliseconds pass, rounded up to whole ticks. Without links, the cluster [settles](Self::settle)
    /// after each tick.
    ///
    /// # Panics
    /// If two nodes apply different payloads at one index, or if the cluster does not settle.
    pub fn run(&mut self, millis: u64) {
        (0..millis.div_ceil(self.tick_ms)).for_each(|_| self.tick());
    }

    /// [Runs](Self::run) until the condition holds, and returns the elapsed milliseconds.
    ///
    /// # Panics
    /// If the condition does not hold within a minute of virtual time. The message includes `what`.
    pub fn run_until(&mut self, what: &str, condition: impl Fn(&Cluster<P>) -> bool) -> u64 {
        let start = self.now_ms;
        while !condition(self) {
            assert!(self.now_ms - start < WAIT_MS_MAX, "waited a minute for {what}");
            self.tick();
        }
        self.now_ms - start
    }

    /// Delivers messages, syncs writes and applies entries until all nodes are idle. No time passes, but each exchange
    /// of messages gives a link the capacity of one tick.
    ///
    /// # Panics
    /// If two nodes apply different payloads at one index, or if the nodes are still busy after 1,000 exchanges.
    pub fn settle(&mut self) {
        for _ in 0..EXCHANGES_MAX {
            let (has_sent, has_worked) = (self.deliver(), self.execute_local_effects());
            if !has_sent && !has_worked {
                return;
            }
        }
        panic!("the nodes never become idle");
    }

    /// Delivers the pending requests, syncs each disk once, and delivers the responses. No time passes.
    pub fn round_trip(&mut self) {
        self.deliver();
        for (_, node) in self.nodes.iter_mut().filter(|(id, _)| !self.paused.contains(id)) {
            node.sync_some(node.unsynced.len());
        }
        self.deliver();
    }

    fn tick(&mut self) {
        self.now_ms += self.tick_ms;
        for (id, node) in &mut self.nodes {
            if self.paused.contains(id) { node.advance_clock(self.tick_ms) } else { node.tick(self.tick_ms) }
        }
        if self.links.is_empty() {
            self.settle();
        } else {
            self.execute_local_effects();
            self.deliver();
        }
    }

    /// Lets each running node sync, read its log and apply its committed entries. Returns whether any node had work.
    fn execute_local_effects(&mut self) -> bool {
        let mut has_worked = false;
        for (id, node) in self.nodes.iter_mut().filter(|(id, _)| !self.paused.contains(id)) {
            if let Some(disk) = self.slow_disks.get_mut(id) {
                has_worked |= disk.run(self.now_ms, node);
            } else {
                has_worked |= !node.unsynced.is_empty();
                node.sync();
            }
            has_worked |= !node.log_read.is_empty() || !node.committed.is_empty();
            node.serve_log_reads();
            for entry in &node.committed {
                let known = self.log.entry(entry.index).or_insert_with(|| entry.clone());
                assert_eq!(known.payload, entry.payload, "node {id} applies another value at {}", entry.index);
                self.applied.entry(*id).or_default().extend(entry.payload.request_id());
            }
            node.apply();
        }
        has_worked
    }

    /// Delivers the messages that may be sent now, but not their responses. Returns whether any message was sent or has
    /// left a link.
    fn deliver(&mut self) -> bool {
        let mut sent = Vec::new();
        for (from, node) in &mut self.nodes {
            sent.extend(node.outbox.drain(..).map(|outgoing| (*from, outgoing)));
        }
        let has_sent = !sent.is_empty();
        let mut arrived = Vec::new();
        for (from, outgoing) in sent {
            let to = outgoing.to.0;
            if matches!(&outgoing.message, EngineMessage::Protocol(message) if (self.loses)(from, to, message)) {
                continue;
            }
            match self.links.get_mut(&(from, to)) {
                Some(link) => {
                    link.send(outgoing.lane, codec::encode(&outgoing.message).unwrap().len(), outgoing.message)
                }
                None => arrived.push((from, to, outgoing.message)),
            }
        }
        arrived.retain(|(from, to, _)| self.is_connected(*from, *to));
        for (from, to) in self.links.keys().copied().collect::<Vec<_>>() {
            let (is_connected, tick_ms) = (self.is_connected(from, to), self.tick_ms);
            let link = self.link(from, to);
            if !is_connected {
                link.clear();
            }
            arrived.extend(link.transmit(tick_ms).into_iter().map(|message| (from, to, message)));
        }
        let has_arrived = !arrived.is_empty();
        for (from, to, message) in arrived {
            self.node(to).receive_any(from, message);
        }
        has_sent || has_arrived
    }

    fn is_connected(&self, from: u64, to: u64) -> bool {
        let is_reachable =
            |id| self.nodes.contains_key(&id) && !self.paused.contains(&id) && !self.partitioned.contains(&id);
        is_reachable(from) && is_reachable(to) && !self.cut_links.contains(&(from.min(to), from.max(to)))
    }
}
