//! A world for experiments, in which time passes as it would on real machines.
//!
//! | | a world for tests | a measured world |
//! | --- | --- | --- |
//! | engine | an implementation of [`Protocol`](crate::Protocol) | any engine, as an [`ErasedEngine`] |
//! | messages | lost, duplicated and reordered | delayed as by QUIC: `network::connection` |
//! | CPU and disk | random delays | the [`Costs`] of a machine |
//! | checks | every invariant | agreement on the committed entries, and that no read is stale |
//! | trace | every event | none |
//!
//! Each node has a machine of its own. This file has the settings, the counts and the faults; `threads` has the time
//! that a node's threads take, and `transport` its messages.

mod threads;
mod transport;

use std::time::Duration;

use consensus_api::{EngineOptions, LogCounter, MonoTime, NodeId, Role, RoleChange, Timing, WriteQuorum};
use replica::{EngineFactory, ErasedEngine};

use super::event_queue::{Scope, Task};
use super::{World, WorldConfig};
use crate::checks::Violation;
use crate::network::connection::Connection;
pub use crate::network::connection::Path;
use crate::protocol::EngineKind;

/// What the steps of a node cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Costs {
    /// The time of the engine's thread for sending or receiving a message, and for each KiB of it.
    pub message_ns: u64,
    pub message_kibibyte_ns: u64,
    /// The time of the engine's thread for a write to the log, and for each of its records.
    pub write_ns: u64,
    pub record_ns: u64,
    /// The time of the applier for each change of a key.
    pub change_ns: u64,
    /// The distribution of the time of a sync: shares in permille that ascend from 0 to 1000, each with its quantile.
    pub sync_us: Vec<[u64; 2]>,
    /// The further time of a sync for each KiB.
    pub sync_kibibyte_ns: u64,
}

/// The settings in which the nodes of a measured world may differ.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub engine: EngineFactory,
    pub timing: Timing,
    pub options: EngineOptions,
    pub write_quorum: WriteQuorum,
    /// Whether a write waits for the disk.
    pub is_synced: bool,
    /// The further time of each write to the log.
    pub log_delay: Duration,
    /// The number of streams for replication to each peer, from 1 to 16.
    pub replication_streams: usize,
}

/// What a node has done since the world began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounts {
    pub sent_messages: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub syncs: u64,
    pub written_entries: u64,
    pub rewritten_entries: u64,
    pub leaderships: u64,
    pub snapshots: u64,
    /// The time for which the engine's thread was busy.
    pub busy_ns: u64,
}

/// The state that only a measured world has.
#[derive(Debug)]
pub(crate) struct Measured {
    costs: Costs,
    nodes: Vec<MeasuredNode>,
    /// The matrix of connections, with one row for each sender.
    connections: Vec<Connection>,
    /// Bit `n` says that the timers of node `n` may have changed.
    changed_timers: u64,
    /// The nodes whose role or leader has changed.
    role_changes: Vec<NodeId>,
}

#[derive(Debug)]
struct MeasuredNode {
    settings: NodeSettings,
    counts: NodeCounts,
    log: LogCounter,
    /// When the engine's thread and the applier have finished the work that they have begun.
    busy_until_ns: u64,
    applier_busy_until: MonoTime,
    /// The time that the engine's thread spends after its current dispatch.
    deferred_ns: u64,
    /// The events that wait for the engine's thread.
    waiting: Vec<Task>,
    /// Whether the engine is being stepped through the events that have waited.
    is_batching: bool,
    wakes_at: MonoTime,
    /// The further time of each sync, or `None` while the disk hangs.
    disk_delay: Option<Duration>,
    has_hung_sync: bool,
}

impl Measured {
    pub(super) fn new(costs: Costs, settings: Vec<NodeSettings>) -> Measured {
        assert!(settings.len() < u64::BITS as usize, "a world has at most 63 nodes");
        let node = |settings| MeasuredNode {
            settings,
            counts: NodeCounts::default(),
            log: LogCounter::default(),
            busy_until_ns: 0,
            deferred_ns: 0,
            applier_busy_until: MonoTime::default(),
            waiting: Vec::new(),
            is_batching: false,
            wakes_at: MonoTime::NEVER,
            disk_delay: Some(Duration::ZERO),
            has_hung_sync: false,
        };
        let connections = vec![Connection::default(); settings.len().pow(2)];
        let nodes = settings.into_iter().map(node).collect();
        Measured { costs, nodes, connections, changed_timers: u64::MAX, role_changes: Vec::new() }
    }

    fn node(&mut self, id: NodeId) -> &mut MeasuredNode {
        &mut self.nodes[id.0 as usize - 1]
    }

    /// Returns the settings of a node, or `None` in a world for tests.
    pub(super) fn settings(&self, id: NodeId) -> Option<&NodeSettings> {
        self.nodes.get(id.0 as usize - 1).map(|node| &node.settings)
    }

    pub(super) fn count_snapshot(&mut self, id: NodeId) {
        self.node(id).counts.snapshots += 1;
    }

    pub(super) fn count_role(&mut self, id: NodeId, before: Role, change: RoleChange) {
        self.node(id).counts.leaderships += u64::from(change.role == Role::Leader && before != Role::Leader);
        self.role_changes.push(id);
    }
}

impl World {
    /// Records that a node's timers may have changed.
    pub(super) fn touch(&mut self, id: NodeId) {
        if self.is_measured {
            self.measured.changed_timers |= 1 << id.0;
        }
    }

    /// Forgets the work of a process that has crashed.
    pub(super) fn forget_work(&mut self, id: NodeId) {
        self.touch(id);
        let node = self.measured.node(id);
        (node.busy_until_ns, node.applier_busy_until, node.has_hung_sync) = (0, MonoTime::default(), false);
        node.waiting.clear();
    }
}

/// The methods of a measured world. They must not be called on a world from [`World::new`].
impl World {
    /// Starts a node for each item of `nodes`. Of `config`, only the numbers of nodes, the seed, the limits and the
    /// settings of snapshots count.
    ///
    /// # Errors
    /// If an engine rejects its settings.
    pub fn measured(config: WorldConfig, costs: Costs, nodes: Vec<NodeSettings>) -> Result<Self, Violation> {
        assert_eq!(config.all_nodes(), nodes.len() as u64, "each node needs its settings");
        let history_bytes = kv_machine::CHANGE_LOG_BYTES_DEFAULT;
        let config = WorldConfig { fast_path: true, history_bytes, ..config };
        let mut world = World::with(EngineKind::of::<ErasedEngine>(), config, Some(Measured::new(costs, nodes)))?;
        world.record_responses();
        Ok(world)
    }

    /// Runs the events up to this time, but stops as soon as there are [responses](World::take_responses) or
    /// [changes of roles](World::take_role_changes).
    pub fn run_until_news(&mut self, until: MonoTime) -> Result<(), Violation> {
        while self.responses.as_ref().is_none_or(Vec::is_empty) && self.measured.role_changes.is_empty() {
            if !self.run_next(until, Scope::Everything)? {
                self.now = self.now.max(until);
                break;
            }
        }
        Ok(())
    }

    /// Returns the nodes whose role or leader has changed since the last call.
    pub fn take_role_changes(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.measured.role_changes)
    }

    /// Returns the leader that a running node follows.
    pub fn leader_of(&self, id: NodeId) -> Option<NodeId> {
        self.process(id)?.reported.1
    }

    /// Returns when the responses that a node has just produced leave its threads.
    pub fn responds_at(&self, id: NodeId) -> MonoTime {
        self.step_ends_at(id).max(self.measured.nodes[id.0 as usize - 1].applier_busy_until)
    }

    pub fn node_counts(&self, id: NodeId) -> NodeCounts {
        let MeasuredNode { counts, log, .. } = &self.measured.nodes[id.0 as usize - 1];
        let log = log.read();
        NodeCounts { written_entries: log.entries, rewritten_entries: log.rewritten_entries, ..*counts }
    }

    /// Adds a delay to each later sync of a node. With `None`, they hang until the next call.
    pub fn set_disk_delay(&mut self, id: NodeId, delay: Option<Duration>) {
        let node = self.measured.node(id);
        node.disk_delay = delay;
        if delay.is_some() && std::mem::take(&mut node.has_hung_sync) {
            self.schedule_sync(id);
        }
    }
}
