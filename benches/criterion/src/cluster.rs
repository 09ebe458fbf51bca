//! [`Cluster`]: engines without I/O.
//!
//! Writes are durable and messages arrive at once, so a measurement shows only the engine's own work.

use std::collections::VecDeque;

use bytes::Bytes;
use consensus_api::{
    Data, Engine, EngineConfig, EngineError, EngineOptions, Input, Limits, LogIndex, Member, Membership, MonoTime,
    NodeId, Payload, Recovered, RequestId, Role, SharedEntry, StoreId, Timing, WriteQuorum,
};
use replica::core::Core;

/// The leader that a cluster begins with.
const FIRST: NodeId = NodeId(1);

/// Engines in one thread, in virtual time.
pub struct Cluster<E: Engine> {
    nodes: Vec<Node<E>>,
    in_flight: VecDeque<(NodeId, NodeId, E::Message)>,
    now: MonoTime,
    sequence: u64,
    /// Messages to this node are lost.
    isolated: Option<NodeId>,
    /// Messages delivered so far.
    pub messages: u64,
}

struct Node<E: Engine> {
    core: Core<E>,
    applied_bytes: u64,
}

/// Returns the configuration with the voters 1 to `voters`.
pub fn founders(voters: u64) -> Membership {
    let member =
        |node| (NodeId(node), Member { address: format!("node{node}:1"), store: StoreId(node.into()), priority: 0 });
    Membership::of_voters((1..=voters).map(member))
}

pub fn config(node: NodeId, limits: Limits) -> EngineConfig {
    EngineConfig {
        node,
        store: None,
        boot: 1,
        seed: node.0,
        timing: Timing::default(),
        limits,
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
    }
}

impl<E: Engine> Cluster<E> {
    /// Creates `voters` engines. The first one leads.
    pub fn elected(voters: u64) -> Result<Cluster<E>, EngineError> {
        Cluster::elected_within(voters, &Limits::default(), &EngineOptions::default())
    }

    /// Like [`elected`](Self::elected), with other limits and options.
    pub fn elected_within(voters: u64, limits: &Limits, options: &EngineOptions) -> Result<Cluster<E>, EngineError> {
        let (membership, now) = (founders(voters), MonoTime::from_micros(1));
        let nodes = (1..=voters).map(NodeId).map(|node| {
            let config = EngineConfig { options: options.clone(), ..config(node, limits.clone()) };
            let engine = E::recover(config, Recovered::blank(membership.clone()), now)?;
            Ok(Node { core: Core::new(engine, LogIndex::ZERO), applied_bytes: 0 })
        });
        let mut cluster = Cluster {
            nodes: nodes.collect::<Result<_, EngineError>>()?,
            in_flight: VecDeque::new(),
            now,
            sequence: 0,
            isolated: None,
            messages: 0,
        };
        cluster.campaign(FIRST);
        cluster.settle();
        assert!(cluster.leads(FIRST), "the first engine leads");
        Ok(cluster)
    }

    /// Proposes `count` copies of `data` at once, and runs until every node has applied them.
    pub fn commit(&mut self, count: u64, data: &[u8]) {
        self.propose(count, data);
        self.settle();
    }

    /// Like [`commit`](Self::commit), but no message reaches the leader from now on, so nothing is committed.
    pub fn leave_open(&mut self, count: u64, data: &[u8]) {
        self.isolated = Some(FIRST);
        self.propose(count, data);
        self.settle();
        let last = self.node(FIRST).core.engine().status().last_index;
        for node in &self.nodes {
            let status = node.core.engine().status();
            assert_eq!((status.last_index, node.applied_bytes), (last, 0), "accepted everywhere, and not committed");
        }
    }

    /// Starts an election. Call [`settle`](Self::settle) or [`settle_until`](Self::settle_until) to complete it.
    pub fn campaign(&mut self, node: NodeId) {
        let now = self.now;
        self.node_mut(node).core.step(now, Input::Campaign);
    }

    pub fn leads(&self, node: NodeId) -> bool {
        self.node(node).core.engine().status().role == Role::Leader
    }

    /// Returns the bytes of commands that each node has applied.
    pub fn applied_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.applied_bytes).collect()
    }

    /// Executes actions and delivers messages until none is left. No time passes.
    pub fn settle(&mut self) {
        self.settle_until(|_| false);
    }

    /// Like [`settle`](Self::settle), but stops when the condition holds.
    pub fn settle_until(&mut self, is_enough: impl Fn(&Self) -> bool) {
        loop {
            let mut busy = false;
            for place in 0..self.nodes.len() {
                busy |= self.perform(place);
            }
            while let Some((from, to, message)) = self.in_flight.pop_front() {
                busy = true;
                if Some(to) != self.isolated {
                    self.messages += 1;
                    let now = self.now;
                    self.node_mut(to).core.step(now, Input::Message { from, message });
                }
            }
            if !busy || is_enough(self) {
                return;
            }
        }
    }

    fn propose(&mut self, count: u64, data: &[u8]) {
        for _ in 0..count {
            self.sequence += 1;
            // The request comes from a client of another node, so that all nodes learn of the commit at once: no time
            // passes here.
            let id = RequestId { origin: NodeId(2), boot: 1, sequence: self.sequence };
            let (now, data) = (self.now, Data(Bytes::copy_from_slice(data)));
            self.node_mut(FIRST).core.step(now, Input::Propose { id, data });
        }
    }

    fn perform(&mut self, place: usize) -> bool {
        let node = &mut self.nodes[place];
        let actions = node.core.take();
        assert!(actions.rejected.is_empty(), "within the limits nothing is refused: {:?}", actions.rejected.first());
        assert!(actions.log_read.is_empty() && actions.snapshots.is_empty(), "everything is in the window");
        let from = NodeId(place as u64 + 1);
        let mut busy = false;
        self.in_flight.extend(actions.messages.into_iter().map(|outgoing| (from, outgoing.to, outgoing.message)));
        if let Some(write) = actions.write {
            node.core.step(self.now, Input::Persisted { write: write.id });
            busy = true;
        }
        if let Some(last) = actions.apply.last() {
            node.applied_bytes += actions.apply.iter().map(|record| command_bytes(record.first())).sum::<u64>();
            node.core.step(self.now, Input::Applied { through: last.last_index() });
            busy = true;
        }
        busy
    }

    fn node(&self, node: NodeId) -> &Node<E> {
        &self.nodes[Self::place(node)]
    }

    fn node_mut(&mut self, node: NodeId) -> &mut Node<E> {
        &mut self.nodes[Self::place(node)]
    }

    fn place(node: NodeId) -> usize {
        usize::try_from(node.0 - 1).unwrap_or(usize::MAX)
    }
}

fn command_bytes(entry: &SharedEntry) -> u64 {
    match &entry.payload {
        Payload::Command { data, .. } => data.0.len() as u64,
        _ => 0,
    }
}
