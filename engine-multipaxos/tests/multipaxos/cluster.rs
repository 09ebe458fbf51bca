//! A cluster whose network may lose messages. Each node may be switched off.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use consensus_api::{Data, Engine, EngineConfig, Input, Membership, NodeId, RequestId, Role, SharedEntry};
use engine_core::EngineMessage;
use engine_multipaxos::Message;

use crate::common::*;

/// Whether a message is lost: sender, receiver and message.
pub(crate) type Loss = Box<dyn Fn(u64, u64, &Message) -> bool>;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<PaxosNode>,
    pub(crate) off: BTreeSet<u64>,
    pub(crate) loses: Loss,
    /// The entries that each node has applied.
    pub(crate) applied: BTreeMap<u64, Vec<SharedEntry>>,
    network: VecDeque<(u64, u64, EngineMessage<Message>)>,
    sequence: u64,
}

impl Cluster {
    /// Nodes 1 to `count`, not all of which need be members.
    pub(crate) fn of(count: u64, founders: &Membership, tune: impl Fn(&mut EngineConfig)) -> Cluster {
        let node = |id| {
            let mut config = config(id);
            tune(&mut config);
            PaxosNode::on(config, founders.clone(), Disk::default())
        };
        Cluster {
            nodes: (1..=count).map(node).collect(),
            off: BTreeSet::new(),
            loses: Box::new(|_, _, _| false),
            applied: BTreeMap::new(),
            network: VecDeque::new(),
            sequence: 0,
        }
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut PaxosNode {
        &mut self.nodes[(id - 1) as usize]
    }

    /// The leader in the highest ballot.
    pub(crate) fn leader(&self) -> u64 {
        let leads = |node: &&PaxosNode| node.role() == Role::Leader && !self.off.contains(&node.id().0);
        let leader = self.nodes.iter().filter(leads).max_by_key(|node| node.ballot());
        leader.map(|node| node.id().0).expect("a leader")
    }

    pub(crate) fn next_id(&mut self, origin: u64) -> RequestId {
        self.sequence += 1;
        RequestId { origin: NodeId(origin), boot: self.node(origin).config.boot, sequence: self.sequence }
    }

    pub(crate) fn propose(&mut self, at: u64) -> RequestId {
        let id = self.next_id(at);
        self.node(at).step(Input::Propose { id, data: Data::from("value") });
        id
    }

    /// Requests these members. Each new voter must be a learner.
    pub(crate) fn change(&mut self, at: u64, voters: &[u64], learners: &[u64]) -> RequestId {
        let id = self.next_id(at);
        let version = self.node(at).engine.status().membership.version;
        let target = Arc::new(Membership { version, ..members(voters, learners) });
        self.node(at).step(Input::ChangeMembership { id, target });
        id
    }

    pub(crate) fn transfer(&mut self, at: u64, to: Option<u64>) -> RequestId {
        let id = self.next_id(at);
        self.node(at).step(Input::TransferLeadership { id, to: to.map(NodeId) });
        id
    }

    /// Lets 5 ms pass in each round, in which all messages arrive and all entries are synced, read and applied.
    pub(crate) fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            for at in 0..self.nodes.len() {
                let id = self.nodes[at].id().0;
                if !self.off.contains(&id) {
                    self.nodes[at].tick(5);
                    self.settle(id);
                }
            }
            while let Some((from, to, message)) = self.network.pop_front() {
                let is_lost = matches!(&message, EngineMessage::Protocol(message) if (self.loses)(from, to, message));
                if !is_lost && !self.off.contains(&from) && !self.off.contains(&to) {
                    self.node(to).receive_any(from, message);
                    self.settle(to);
                }
            }
        }
    }

    fn settle(&mut self, id: u64) {
        let node = &mut self.nodes[(id - 1) as usize];
        node.sync();
        node.serve_log_reads();
        while !node.committed.is_empty() {
            let entries = std::mem::take(&mut node.committed);
            let through = entries.last().expect("an entry").index;
            node.applied = through;
            node.step(Input::Applied { through });
            self.applied.entry(id).or_default().extend(entries);
            node.sync();
            node.serve_log_reads();
        }
        let sent = self.node(id).sent_any();
        let count = self.nodes.len() as u64;
        self.network.extend(sent.into_iter().filter(|(to, _)| *to <= count).map(|(to, message)| (id, to, message)));
    }

    /// Whether the node has applied this request, exactly once.
    pub(crate) fn has_applied(&self, at: u64, id: RequestId) -> bool {
        let applied = self.applied.get(&at).into_iter().flatten();
        applied.filter(|entry| entry.payload.request_id() == Some(id)).count() == 1
    }

    /// The voters in force at this node.
    pub(crate) fn voters_at(&self, at: u64) -> Vec<u64> {
        let members = self.nodes[(at - 1) as usize].engine.status().membership;
        members.voters.iter().map(|node| node.0).collect()
    }
}
