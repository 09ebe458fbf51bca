//! A cluster whose messages and syncs take no time. The network may lose messages, and each node may be switched off.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{EngineConfig, LogIndex, Membership, OptionValue, Payload, Protocol, RequestId, Role, SharedEntry};
use engine_core::EngineMessage;
use engine_quepaxa::QuePaxaProtocol;
use engine_quepaxa::options::{HEDGING_DELAY_US, REPLACE_SLOW_LEADER};
use testkit::node::{Disk, ProtocolNode, config, voters};

/// The hedging delay, unless a test sets another.
pub(crate) const DELAY_MS: u64 = 20;

/// Returns whether a message is lost, given its receiver.
type Loss<M> = Box<dyn Fn(u64, &M) -> bool>;

pub(crate) struct Cluster<P: Protocol = QuePaxaProtocol> {
    nodes: BTreeMap<u64, ProtocolNode<P>>,
    /// The nodes that are not stepped. They keep their state, and their messages are lost.
    pub(crate) off: BTreeSet<u64>,
    /// The pairs of nodes without a link, with the lower id first.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    pub(crate) loses: Loss<P::Message>,
    // The first entry that any node has applied at each index.
    applied: BTreeMap<LogIndex, SharedEntry>,
}

impl Cluster {
    /// Creates three voters. Node 1 leads, and slot 1 holds its claim.
    pub(crate) fn of_three() -> Cluster {
        Cluster::tuned(|_| {})
    }

    /// Works like [`of_three`](Self::of_three), with other settings.
    pub(crate) fn tuned(tune: impl Fn(&mut EngineConfig)) -> Cluster {
        Cluster::of(&voters(&[1, 2, 3]), tune)
    }
}

impl<P: Protocol> Cluster<P> {
    /// Starts the founders, and waits until node 1 leads. A slow leader is not replaced.
    pub(crate) fn of(founders: &Membership, tune: impl Fn(&mut EngineConfig)) -> Cluster<P> {
        let node = |id| {
            let mut config = config(id);
            config.options.set(&HEDGING_DELAY_US, OptionValue::Number(DELAY_MS * 1000));
            config.options.set(&REPLACE_SLOW_LEADER, OptionValue::Bool(false));
            tune(&mut config);
            (id, ProtocolNode::<P>::on(config, founders.clone(), Disk::default()))
        };
        let nodes = founders.members.keys().map(|id| node(id.0)).collect();
        let mut cluster = Cluster {
            nodes,
            off: BTreeSet::new(),
            cut: BTreeSet::new(),
            loses: Box::new(|_, _| false),
            applied: BTreeMap::new(),
        };
        cluster.run(15);
        assert_eq!((cluster.node(1).role(), cluster.node(1).commit()), (Role::Leader, 1));
        cluster
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut ProtocolNode<P> {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(crate) fn into_node(mut self, id: u64) -> ProtocolNode<P> {
        self.nodes.remove(&id).unwrap()
    }

    fn running(&self) -> Vec<u64> {
        self.nodes.keys().copied().filter(|id| !self.off.contains(id)).collect()
    }

    /// Delivers the messages that may be sent now, but not their responses. Returns whether there were any.
    fn deliver(&mut self) -> bool {
        let (running, mut network) = (self.running(), Vec::new());
        for (from, node) in &mut self.nodes {
            network.extend(node.sent_any().into_iter().map(|(to, message)| (*from, to, message)));
        }
        let is_busy = !network.is_empty();
        for (from, to, message) in network {
            let is_lost = matches!(&message, EngineMessage::Protocol(message) if (self.loses)(to, message));
            let is_cut = self.cut.contains(&(from.min(to), from.max(to)));
            if !is_lost && !is_cut && running.contains(&from) && running.contains(&to) {
                self.node(to).receive_any(from, message);
            }
        }
        is_busy
    }

    /// Delivers the pending requests, syncs each disk once, and delivers the responses.
    pub(crate) fn round_trip(&mut self) {
        self.deliver();
        for id in self.running() {
            let count = self.node(id).unsynced.len();
            self.node(id).sync_some(count);
        }
        self.deliver();
    }

    /// Processes everything that needs no time to pass, and checks that all nodes apply the same values.
    pub(crate) fn settle(&mut self) {
        for _ in 0..1_000 {
            let mut is_busy = self.deliver();
            for id in self.running() {
                let node = self.nodes.get_mut(&id).unwrap();
                is_busy |= !(node.unsynced.is_empty() && node.log_read.is_empty() && node.committed.is_empty());
                node.sync();
                node.serve_log_reads();
                for entry in &node.committed {
                    let known = self.applied.entry(entry.index).or_insert_with(|| entry.clone());
                    assert_eq!(known.payload, entry.payload, "node {id} applies another value at {}", entry.index);
                }
                node.apply();
            }
            if !is_busy {
                return;
            }
        }
        panic!("the nodes never become idle");
    }

    /// Lets this many milliseconds pass.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            for (id, node) in &mut self.nodes {
                if self.off.contains(id) { node.advance_clock(1) } else { node.tick(1) }
            }
            self.settle();
        }
    }

    /// Lets nodes 2 and 3 decide the first command of node 2 while the leader is off, and then lets the leader return.
    pub(crate) fn decide_without_the_leader(&mut self) {
        self.off.insert(1);
        self.node(2).propose(1);
        self.run(DELAY_MS);
        self.off.clear();
        self.run(60);
    }

    /// Returns the payload that was applied in a slot.
    pub(crate) fn payload(&self, slot: u64) -> &Payload {
        &self.applied[&LogIndex(slot)].payload
    }

    /// Returns the slots in which a request has taken effect.
    pub(crate) fn slots_of(&self, id: RequestId) -> Vec<u64> {
        self.applied
            .values()
            .filter(|entry| entry.payload.request_id() == Some(id))
            .map(|entry| entry.index.0)
            .collect()
    }
}
