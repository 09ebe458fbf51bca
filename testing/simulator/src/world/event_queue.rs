//! The event queue, ordered by virtual time and then by insertion. Packets on a clogged link wait until the link is
//! free.

use std::collections::BTreeMap;

use consensus_api::{Input, MonoTime, NodeId};
use replica::transfer::TransferMessage;

use crate::protocol::AnyMessage;
use crate::trace::{Event, Packet};

/// A scheduled event.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Deliver(Packet),
    DeliverTransfer(Packet<TransferMessage>),
    /// A sync of the log ends: writes become durable, and the log may be trimmed.
    Sync {
        node: NodeId,
        boot: u64,
    },
    Apply {
        node: NodeId,
        boot: u64,
    },
    LogRead {
        node: NodeId,
        boot: u64,
    },
    /// A node executes its pending effects.
    Dispatch {
        node: NodeId,
        boot: u64,
    },
    /// A step that costs CPU time ends.
    CpuFree {
        node: NodeId,
        boot: u64,
    },
    /// A client's request that has arrived at a busy node.
    Request {
        node: NodeId,
        boot: u64,
        request: Box<(Event, Input<AnyMessage>)>,
    },
    TakeSnapshot {
        node: NodeId,
        boot: u64,
    },
    SnapshotReport {
        node: NodeId,
        boot: u64,
    },
}

impl Task {
    pub(crate) fn node(&self) -> NodeId {
        match self {
            Task::Deliver(packet) => packet.to,
            Task::DeliverTransfer(packet) => packet.to,
            Task::Sync { node, .. }
            | Task::Apply { node, .. }
            | Task::LogRead { node, .. }
            | Task::Dispatch { node, .. }
            | Task::CpuFree { node, .. }
            | Task::Request { node, .. }
            | Task::TakeSnapshot { node, .. }
            | Task::SnapshotReport { node, .. } => *node,
        }
    }

    /// Whether the task involves neither a link nor the log's disk.
    fn is_internal(&self) -> bool {
        !matches!(self, Task::Deliver(_) | Task::DeliverTransfer(_) | Task::Sync { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Everything,
    /// Only tasks that involve neither a link nor the log's disk.
    Internal,
}

/// When a task is due, and its insertion number.
pub(crate) type QueueKey = (MonoTime, u64);

#[derive(Clone, Debug)]
pub(crate) struct EventQueue {
    internal: BTreeMap<QueueKey, Task>,
    external: BTreeMap<QueueKey, Task>,
    held: BTreeMap<(NodeId, NodeId), Vec<Task>>,
    scheduled: u64,
}

impl EventQueue {
    pub(crate) fn new() -> EventQueue {
        EventQueue { internal: BTreeMap::new(), external: BTreeMap::new(), held: BTreeMap::new(), scheduled: 0 }
    }

    pub(crate) fn schedule(&mut self, due: MonoTime, task: Task) {
        self.scheduled += 1;
        let queue = if task.is_internal() { &mut self.internal } else { &mut self.external };
        queue.insert((due, self.scheduled), task);
    }

    pub(crate) fn first(&self, scope: Scope) -> Option<QueueKey> {
        let internal = self.internal.first_key_value().map(|(key, _)| *key);
        let external = self.external.first_key_value().map(|(key, _)| *key);
        match (scope, internal, external) {
            (Scope::Internal, internal, _) => internal,
            (Scope::Everything, Some(internal), Some(external)) => Some(internal.min(external)),
            (Scope::Everything, internal, external) => internal.or(external),
        }
    }

    pub(crate) fn take(&mut self, key: QueueKey) -> Option<Task> {
        self.internal.remove(&key).or_else(|| self.external.remove(&key))
    }

    /// Holds a packet on a clogged link.
    pub(crate) fn hold(&mut self, link: (NodeId, NodeId), arrival: Task) {
        self.held.entry(link).or_default().push(arrival);
    }

    /// Delivers all packets that a clogged link held.
    pub(crate) fn release(&mut self, now: MonoTime, from: NodeId, to: NodeId) {
        for arrival in self.held.remove(&(from, to)).unwrap_or_default() {
            self.schedule(now, arrival);
        }
    }

    pub(crate) fn release_all(&mut self, now: MonoTime) {
        while let Some(((from, to), _)) = self.held.first_key_value() {
            let (from, to) = (*from, *to);
            self.release(now, from, to);
        }
    }

    pub(crate) fn packets(&self) -> Vec<(QueueKey, &Packet)> {
        let mut packets: Vec<_> = self
            .external
            .iter()
            .filter_map(|(key, task)| match task {
                Task::Deliver(packet) => Some((*key, packet)),
                _ => None,
            })
            .collect();
        packets.sort_by_key(|((_, scheduled), _)| *scheduled);
        packets
    }
}
