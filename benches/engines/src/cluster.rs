//! [`Cluster`]: engines without I/O.
//!
//! Writes are durable and messages arrive at once, so a measurement shows only the engine's own work.

use std::collections::VecDeque;

use bytes::Bytes;
use consensus_api::{
    Data, Engine, EngineConfig, EngineOptions, Input, Limits, LogIndex, Member, Membership, MonoTime, NodeId,
    OptionValue, Recovered, Rejection, RequestId, Role, SharedEntry, StoreId, Timing, WriteQuorum, codec,
};
use engine_multipaxos::options::RECONFIGURATION_WINDOW;
use engine_quepaxa::options::HEDGING_DELAY_US;
use replica::core::Core;

use crate::replicas::{Failover, Replicas};

/// The leader that a cluster begins with.
const FIRST: NodeId = NodeId(1);
/// The node that replaces the first leader.
const SECOND: NodeId = NodeId(2);
/// The time at which a cluster starts.
const START: MonoTime = MonoTime::from_micros(1);
/// The maximum length of an open tail. In production a leader has at most 4,096 open entries.
const OPEN_ENTRIES_MAX: u64 = 1 << 18;
/// An open tail is proposed in parts of this length, because an engine may send only one message for each part while
/// it gets no replies.
const OPEN_ENTRIES_PER_PART: u64 = 1_000;
/// The maximum number of ticks that a node gets to finish work that waits for one of its timers.
const TICKS_MAX: usize = 8;

/// Engines in one thread.
pub(crate) struct Cluster<E: Engine> {
    nodes: Vec<SteppedNode<E>>,
    in_flight: VecDeque<(NodeId, NodeId, E::Message)>,
    /// Time passes only in [`tick_until`](Self::tick_until).
    now: MonoTime,
    /// The node whose clients send the commands.
    origin: NodeId,
    sequence: u64,
    /// Messages to this node are lost.
    isolated: Option<NodeId>,
    /// The number of commands that were rejected as busy and must be proposed again.
    rejected: u64,
}

struct SteppedNode<E: Engine> {
    core: Core<E>,
    applied_bytes: u64,
}

/// Returns the membership with the voters 1 to `voters`.
pub(crate) fn initial_members(voters: u64) -> Membership {
    let member =
        |node| (NodeId(node), Member { address: format!("node{node}:1"), store: StoreId(node.into()), priority: 0 });
    Membership::of_voters((1..=voters).map(member))
}

/// Returns a node's configuration, with the default limits and options.
pub(crate) fn config(node: NodeId) -> EngineConfig {
    EngineConfig {
        node,
        store: None,
        boot: 1,
        seed: node.0,
        timing: Timing::default(),
        limits: Limits::default(),
        write_quorum: WriteQuorum::Majority,
        options: EngineOptions::default(),
        first_engine: None,
    }
}

/// Returns whether the engine hedges. Such an engine numbers each command at the command's origin, names its leader in
/// the log, and has no hard state.
pub(crate) fn hedges<E: Engine>() -> bool {
    E::ENGINES.options().iter().any(|option| option.name == HEDGING_DELAY_US.name)
}

impl<E: Engine> Replicas for Cluster<E> {
    fn elected(voters: u64) -> Cluster<E> {
        Cluster::elected_with(voters, config)
    }

    /// Commands that exceed a limit of the engine are proposed again after the other commands are applied.
    fn commit(&mut self, mut count: u64, data: &[u8]) {
        while count > 0 {
            self.propose(count, data);
            self.settle();
            assert!(self.rejected < count, "{} rejects every command as busy", E::ENGINES.name());
            count = std::mem::take(&mut self.rejected);
        }
        // Some engines tell the followers of a commit only with the next heartbeat.
        self.tick_until(FIRST, |cluster| {
            cluster.nodes.iter().all(|node| node.applied_bytes >= cluster.node(FIRST).applied_bytes)
        });
    }

    fn applied_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.applied_bytes).collect()
    }
}

impl<E: Engine> Failover for Cluster<E> {
    fn with_open_tail(entries: u64, data: &[u8]) -> Cluster<E> {
        let mut cluster = Cluster::<E>::elected_with(3, |node| {
            let mut config = config(node);
            config.limits.uncommitted_entries_max = OPEN_ENTRIES_MAX as usize;
            config.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(OPEN_ENTRIES_MAX));
            config
        });
        cluster.isolated = Some(FIRST);
        for proposed in (0..entries).step_by(OPEN_ENTRIES_PER_PART as usize) {
            cluster.propose(OPEN_ENTRIES_PER_PART.min(entries - proposed), data);
            cluster.settle();
        }
        let name = E::ENGINES.name();
        assert_eq!(cluster.rejected, 0, "{name} rejects {entries} open entries; list it with `with_open_entries_max`");
        let last = cluster.node(FIRST).core.engine().status().last_index;
        for node in &cluster.nodes {
            let status = node.core.engine().status();
            assert_eq!(
                (status.last_index, node.applied_bytes),
                (last, 0),
                "{name} leaves no open tail; list it with `without_elections`"
            );
        }
        cluster
    }

    fn elect(&mut self) {
        self.step(SECOND, Input::Campaign);
        self.settle_until(|cluster| cluster.leads(SECOND));
        self.tick_until(SECOND, |cluster| cluster.leads(SECOND));
        assert!(self.leads(SECOND), "{} elects no new leader; list it with `without_elections`", E::ENGINES.name());
    }

    fn settle(&mut self) {
        self.settle_until(|_| false);
    }
}

impl<E: Engine> Cluster<E> {
    /// Proposes `count` copies of `data`. Returns the leader's largest message to a follower, which has the entries,
    /// and that follower's first reply.
    pub(crate) fn append_and_reply(mut self, count: u64, data: &[u8]) -> (E::Message, E::Message) {
        self.propose(count, data);
        let sent = self.take_sent(FIRST, SECOND);
        let encoded = sent.iter().map(|message| codec::encode(message).unwrap()).max_by_key(Bytes::len);
        let encoded = encoded.unwrap_or_default();
        assert!(
            encoded.len() > count as usize * data.len(),
            "{} sends the entries in no single message",
            E::ENGINES.name()
        );
        for message in sent {
            self.step(SECOND, Input::Message { from: FIRST, message });
        }
        (codec::decode(&encoded).unwrap(), self.take_sent(SECOND, FIRST).remove(0))
    }

    /// Advances the time from one of the node's deadlines to the next until the condition holds, at most [`TICKS_MAX`]
    /// times. The other nodes get no ticks, so they neither campaign nor hedge.
    fn tick_until(&mut self, node: NodeId, is_enough: impl Fn(&Self) -> bool) {
        for _ in 0..TICKS_MAX {
            if is_enough(self) {
                return;
            }
            self.now = self.now.max(self.node(node).core.engine().deadline());
            self.step(node, Input::Tick);
            self.settle();
        }
    }

    /// Runs one node until it is idle. Returns its messages to `to`, and drops all other messages.
    fn take_sent(&mut self, from: NodeId, to: NodeId) -> Vec<E::Message> {
        while self.perform(from) {}
        self.in_flight.drain(..).filter(|(_, receiver, _)| *receiver == to).map(|(.., message)| message).collect()
    }

    fn elected_with(voters: u64, config: fn(NodeId) -> EngineConfig) -> Cluster<E> {
        let membership = initial_members(voters);
        let nodes = (1..=voters).map(NodeId).map(|node| {
            let engine = E::recover(config(node), Recovered::blank(membership.clone()), START).unwrap();
            SteppedNode { core: Core::new(engine, LogIndex::ZERO), applied_bytes: 0 }
        });
        let mut cluster = Cluster {
            nodes: nodes.collect(),
            in_flight: VecDeque::new(),
            now: START,
            // With clients at another node, all nodes learn of a commit at once. An engine in which any node proposes takes
            // only the commands of its own clients.
            origin: if E::ENGINES.first().appends_at_any_node { FIRST } else { SECOND },
            sequence: 0,
            isolated: None,
            rejected: 0,
        };
        cluster.step(FIRST, Input::Campaign);
        cluster.settle();
        cluster.tick_until(FIRST, |cluster| cluster.leads(FIRST));
        assert!(cluster.leads(FIRST), "the first node of {} leads after its campaign", E::ENGINES.name());
        cluster
    }

    fn leads(&self, node: NodeId) -> bool {
        self.node(node).core.engine().status().role == Role::Leader
    }

    /// Executes actions and delivers messages until none is left or the condition holds.
    fn settle_until(&mut self, is_enough: impl Fn(&Self) -> bool) {
        loop {
            let mut busy = false;
            for node in 1..=self.nodes.len() as u64 {
                busy |= self.perform(NodeId(node));
            }
            while let Some((from, to, message)) = self.in_flight.pop_front() {
                busy = true;
                if Some(to) != self.isolated {
                    self.step(to, Input::Message { from, message });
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
            let id = RequestId { origin: self.origin, boot: 1, sequence: self.sequence };
            self.step(FIRST, Input::Propose { id, data: Data(Bytes::copy_from_slice(data)) });
        }
    }

    /// Executes a node's actions. Returns whether the node got new inputs.
    fn perform(&mut self, id: NodeId) -> bool {
        let node = &mut self.nodes[id.0 as usize - 1];
        let actions = node.core.take();
        for rejected in &actions.rejected {
            assert_eq!(rejected.reason, Rejection::Busy, "{} rejects a command", E::ENGINES.name());
            self.rejected += 1;
        }
        assert!(actions.log_read.is_empty() && actions.snapshots.is_empty(), "every entry is cached");
        let mut busy = false;
        self.in_flight.extend(actions.messages.into_iter().map(|outgoing| (id, outgoing.to, outgoing.message)));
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

    fn step(&mut self, node: NodeId, input: Input<E::Message>) {
        self.nodes[node.0 as usize - 1].core.step(self.now, input);
    }

    fn node(&self, node: NodeId) -> &SteppedNode<E> {
        &self.nodes[node.0 as usize - 1]
    }
}

fn command_bytes(entry: &SharedEntry) -> u64 {
    entry.payload.command().map_or(0, |data| data.0.len() as u64)
}
