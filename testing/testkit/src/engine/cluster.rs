//! A cluster of engines in virtual time, on one thread. `invariants.rs` checks all effects.
//!
//! ```text
//!   step ──▶ engine ──take_effects──▶ checks ──▶ disk, network, tables
//!     ▲                                                  │
//!     └────────── Persisted · Message · Applied ◀────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedState, Data, Engine, EngineConfig, EngineStatus, Input, Limits, LogIndex, LogRead, Member, Membership,
    MonoTime, NodeId, ReadMode, Rejection, RequestId, Role, SeededRandom, SendSnapshot, SharedEntry, StoreId, Timing,
    WriteQuorum, codec,
};

use super::node::EngineNode;

/// The maximum virtual time to wait for an event.
const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(100);

/// A message in flight, encoded as on the network.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) payload: Bytes,
}

pub(crate) struct EngineCluster<E: Engine> {
    seed: u64,
    pub(crate) now: MonoTime,
    pub(crate) random: SeededRandom,
    pub(crate) nodes: BTreeMap<NodeId, EngineNode<E>>,
    pub(crate) network: VecDeque<Packet>,
    pub(crate) snapshots: Vec<(NodeId, SendSnapshot)>,
    /// Nodes that can neither send nor receive.
    pub(crate) partitioned: BTreeSet<NodeId>,
    pub(crate) duplicates_messages: bool,
    /// Whether tables are flushed whenever entries are applied.
    pub(crate) flushes_tables: bool,
    /// The percentage of steps after which the effects are not taken, so that they are batched with a later step's
    /// effects.
    pub(crate) batched_percent: u64,
    pub(crate) founders: Membership,
    /// The committed entries.
    pub(crate) committed: BTreeMap<LogIndex, SharedEntry>,
    /// The index of each completed request.
    pub(crate) completed: BTreeMap<RequestId, LogIndex>,
    pub(crate) rejected: BTreeMap<RequestId, Rejection>,
    /// The lowest valid read index of each read, which is the last committed index when the read began.
    pub(crate) reads: BTreeMap<RequestId, LogIndex>,
    pub(crate) ready: BTreeMap<RequestId, LogIndex>,
    /// A hash of all effects so far.
    pub(crate) transcript: u64,
}

pub(crate) fn members(ids: impl IntoIterator<Item = u64>) -> Membership {
    let member =
        |id: u64| Member { address: format!("127.0.0.1:{}", 7000 + id), store: StoreId(id.into()), priority: 0 };
    Membership::of_voters(ids.into_iter().map(|id| (NodeId(id), member(id))))
}

impl<E: Engine> EngineCluster<E> {
    /// Creates a cluster of `count` voters.
    pub(crate) fn of(count: u64) -> EngineCluster<E> {
        EngineCluster::seeded(0, count, Limits::default())
    }

    pub(crate) fn seeded(seed: u64, count: u64, limits: Limits) -> EngineCluster<E> {
        let mut cluster = EngineCluster {
            seed,
            now: MonoTime::from_micros(1_000_000),
            random: SeededRandom::new(seed),
            nodes: BTreeMap::new(),
            network: VecDeque::new(),
            snapshots: Vec::new(),
            partitioned: BTreeSet::new(),
            duplicates_messages: false,
            flushes_tables: true,
            batched_percent: 0,
            founders: members(1..=count),
            committed: BTreeMap::new(),
            completed: BTreeMap::new(),
            rejected: BTreeMap::new(),
            reads: BTreeMap::new(),
            ready: BTreeMap::new(),
            transcript: 0,
        };
        for id in 1..=count {
            cluster.add(NodeId(id), limits.clone());
        }
        cluster
    }

    /// Adds a node with a blank disk and starts it.
    pub(crate) fn add(&mut self, node: NodeId, limits: Limits) {
        let heartbeat_interval = ELECTION_TIMEOUT / 10;
        let timing = Timing::default().with(|timing| {
            timing.heartbeat_interval = heartbeat_interval;
            timing.election_timeout = ELECTION_TIMEOUT;
        });
        let seed = self.random.next_u64();
        let config = EngineConfig {
            node,
            store: Some(StoreId(node.0.into())),
            boot: 1,
            seed,
            timing,
            limits,
            write_quorum: WriteQuorum::Majority,
            options: Default::default(),
            first_engine: None,
        };
        self.nodes.insert(node, EngineNode::blank(config, &self.founders));
        self.start(node);
    }

    pub(crate) fn node(&self, node: NodeId) -> &EngineNode<E> {
        &self.nodes[&node]
    }

    pub(crate) fn node_mut(&mut self, node: NodeId) -> &mut EngineNode<E> {
        self.nodes.get_mut(&node).expect("a node of this cluster")
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        self.nodes.values().filter(|node| node.engine.is_some()).map(EngineNode::id).collect()
    }

    pub(crate) fn status(&self, node: NodeId) -> Option<EngineStatus> {
        self.node(node).engine.as_ref().map(Engine::status)
    }

    /// Returns the reachable leader with the highest ballot.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leads = |node: &NodeId| Some((self.status(*node).filter(|it| it.role == Role::Leader)?.ballot, *node));
        self.running()
            .iter()
            .filter(|node| !self.partitioned.contains(node))
            .filter_map(leads)
            .max()
            .map(|(_, node)| node)
    }

    /// Waits until all reachable nodes know the leader.
    pub(crate) fn await_leader(&mut self) -> NodeId {
        self.run_until("a leader that all nodes know", |cluster| {
            let reachable = cluster.running().into_iter().filter(|node| !cluster.partitioned.contains(node));
            let leader = cluster.leader();
            leader.is_some()
                && reachable.into_iter().all(|node| cluster.status(node).is_some_and(|it| it.leader == leader))
        });
        self.leader().expect("a leader exists")
    }

    pub(crate) fn followers(&self, leader: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|node| *node != leader).collect()
    }

    pub(crate) fn stop(&mut self, node: NodeId) {
        self.node_mut(node).crash();
    }

    pub(crate) fn start(&mut self, node: NodeId) {
        let now = self.now;
        self.node_mut(node).start(now);
        self.take_effects(node);
    }

    pub(crate) fn next_id(&mut self, node: NodeId) -> RequestId {
        let node = self.node_mut(node);
        node.sequence += 1;
        RequestId { origin: node.id(), boot: node.config.boot, sequence: node.sequence }
    }

    pub(crate) fn propose(&mut self, node: NodeId) -> RequestId {
        self.propose_data(node, Data::from("some value"))
    }

    pub(crate) fn propose_three(&mut self, node: NodeId) {
        for _ in 0..3 {
            self.propose(node);
        }
    }

    pub(crate) fn propose_data(&mut self, node: NodeId, data: Data) -> RequestId {
        let id = self.next_id(node);
        self.step(node, Input::Propose { id, data });
        id
    }

    pub(crate) fn read(&mut self, node: NodeId, mode: ReadMode) -> RequestId {
        let id = self.next_id(node);
        let last = self.committed.values().rfind(|entry| E::ENGINES.first().needs_quorum(&entry.payload));
        self.reads.insert(id, last.map_or(LogIndex::ZERO, |entry| entry.index));
        self.step(node, Input::Read { id, mode });
        id
    }

    pub(crate) fn last_committed(&self) -> LogIndex {
        self.committed.keys().next_back().copied().unwrap_or_default()
    }

    /// Asserts that the cluster commits and applies a new command.
    pub(crate) fn assert_progress(&mut self) {
        for _ in 0..20 {
            let leader = self.await_leader();
            let id = self.propose(leader);
            let until = self.now + 20 * ELECTION_TIMEOUT;
            self.run_until("time", |cluster| cluster.completed.contains_key(&id) || cluster.now >= until);
            if self.completed.contains_key(&id) {
                self.run_until("all nodes have applied the command", EngineCluster::is_caught_up);
                return;
            }
        }
        panic!("the leader does not commit proposals");
    }

    /// Returns whether every reachable node has applied all committed entries.
    pub(crate) fn is_caught_up(&self) -> bool {
        let last = self.last_committed();
        let level = |node: &NodeId| self.partitioned.contains(node) || self.node(*node).tables.position.index == last;
        self.running().iter().all(level)
    }

    pub(crate) fn step(&mut self, node: NodeId, input: Input<E::Message>) {
        let now = self.now;
        let Some(engine) = &mut self.node_mut(node).engine else { return };
        engine.step(now, input);
        if self.random.below(100) >= self.batched_percent {
            self.take_effects(node);
        }
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.nodes.contains_key(&to) && !self.partitioned.contains(&from) && !self.partitioned.contains(&to)
    }

    /// Delivers a message, unless its sender or receiver is unreachable.
    pub(crate) fn deliver(&mut self, packet: Packet) {
        if self.reaches(packet.from, packet.to) {
            let message: E::Message = codec::decode(&packet.payload).expect("an encoded message can be decoded");
            let again = codec::encode(&message).expect("a message can be encoded");
            assert!(again == packet.payload, "the encoding of {message:?} is not unique");
            self.step(packet.to, Input::Message { from: packet.from, message });
        }
    }

    pub(crate) fn sync(&mut self, node: NodeId, count: usize) -> bool {
        let synced = self.node_mut(node).sync(count);
        if synced {
            let write = self.node(node).durable;
            self.send_released(node);
            self.step(node, Input::Persisted { write });
        }
        synced
    }

    /// Sends the messages whose write is durable.
    pub(crate) fn send_released(&mut self, node: NodeId) {
        for outgoing in self.node_mut(node).take_sendable() {
            let payload = codec::encode(&outgoing.message).expect("a message can be encoded");
            self.network.push_back(Packet { from: node, to: outgoing.to, payload });
        }
    }

    pub(crate) fn apply(&mut self, node: NodeId) -> bool {
        let flushes_tables = self.flushes_tables;
        let state = self.node_mut(node);
        if state.unapplied.is_empty() {
            return false;
        }
        let through = state.apply();
        if flushes_tables {
            state.flush();
        }
        if let Some(through) = through {
            self.step(node, Input::Applied { through });
        }
        true
    }

    pub(crate) fn serve_log_reads(&mut self, node: NodeId) -> bool {
        let wanted: Vec<LogRead> = std::mem::take(&mut self.node_mut(node).log_reads);
        for wanted in &wanted {
            let entries = self.node(node).disk.read(*wanted);
            self.step(node, Input::EntriesRead { id: wanted.id, entries });
        }
        !wanted.is_empty()
    }

    /// Trims the log up to the last entry in the durable tables.
    pub(crate) fn trim(&mut self, node: NodeId) {
        self.sync(node, usize::MAX);
        let EngineNode { disk, durable_tables, .. } = self.node_mut(node);
        let base = disk.position(durable_tables.position.index);
        if base.index > disk.base.index && disk.entries.contains_key(&base.index) {
            disk.trim(base);
            self.step(node, Input::Trimmed { base });
        }
    }

    /// Copies one node's durable tables to another, like a snapshot.
    pub(crate) fn install(&mut self, from: NodeId, wanted: SendSnapshot) {
        let source = self.node(from);
        let (base, tables) =
            (source.disk.position(source.durable_tables.position.index), source.durable_tables.clone());
        let is_needed = |target: &EngineNode<E>| target.engine.is_some() && base.index > target.tables.position.index;
        let reaches = self.reaches(from, wanted.to) && is_needed(self.node(wanted.to));
        if !reaches || base.index < wanted.at_least {
            return;
        }
        self.sync(wanted.to, usize::MAX);
        let target = self.node_mut(wanted.to);
        if !target.unsynced.is_empty() {
            return;
        }
        target.unapplied.clear();
        target.disk.trim(base);
        target.tables = tables;
        target.flush();
        let AppliedState { log_time, membership, duplicates, .. } = target.tables.clone();
        let membership = membership.expect("the tables begin with the founders");
        self.step(wanted.to, Input::SnapshotInstalled { base, log_time, membership, duplicates });
    }

    /// Processes all events that need no time to pass.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            let mut is_busy = false;
            for node in self.ids() {
                is_busy |= self.sync(node, usize::MAX) | self.serve_log_reads(node) | self.apply(node);
            }
            for packet in std::mem::take(&mut self.network) {
                is_busy = true;
                if self.duplicates_messages {
                    self.deliver(packet.clone());
                }
                self.deliver(packet);
            }
            for (from, wanted) in std::mem::take(&mut self.snapshots) {
                is_busy = true;
                self.install(from, wanted);
            }
            if !is_busy {
                return;
            }
        }
        panic!("the engines never become idle");
    }

    /// Advances virtual time until the condition holds. Panics after [`TIMEOUT`] with a message that names `what`.
    pub(crate) fn run_until(&mut self, what: &str, mut is_so: impl FnMut(&EngineCluster<E>) -> bool) {
        let end = self.now + TIMEOUT;
        loop {
            self.run_until_idle();
            if is_so(self) {
                return;
            }
            assert!(self.now < end, "timeout after {TIMEOUT:?} of virtual time while waiting for {what}");
            let deadline = |node: &EngineNode<E>| node.engine.as_ref().map_or(MonoTime::NEVER, Engine::deadline);
            let next = self.nodes.values().map(deadline).min().unwrap_or(MonoTime::NEVER);
            self.now = next.min(self.now + ELECTION_TIMEOUT).max(self.now + Duration::from_millis(1));
            for node in self.ids() {
                if deadline(self.node(node)) <= self.now {
                    self.step(node, Input::Tick);
                }
            }
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until("time", |cluster| cluster.now >= end);
    }
}

/// Prints the seed, to reproduce a failure.
impl<E: Engine> Drop for EngineCluster<E> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, last committed index {}", self.seed, self.last_committed());
        }
    }
}
