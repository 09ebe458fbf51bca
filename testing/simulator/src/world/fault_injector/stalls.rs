//! Faults that make a node wait and report no error: hung and slow disks, and log output that nobody reads.
//!
//! ```text
//!   write ──▶ hung disk ──▶ held ──────────────── the fault ends ──▶ durable
//!   election ──▶ log line ──▶ full pipe ──▶ paused ── read ──▶ continues          only without the guard
//! ```

use std::time::Duration;

use consensus_api::NodeId;

use super::{ActiveFault, ActiveFaults};
use crate::faults::plan::Fault;
use crate::world::World;
use crate::world::event_queue::Task;

impl ActiveFaults {
    /// The active faults of this node, or of all nodes.
    fn at(&self, node: NodeId) -> impl Iterator<Item = &Fault> {
        let affects = move |active: &&ActiveFault| active.node.is_none_or(|other| other == node);
        self.active.values().filter(affects).map(|active| &active.planned.fault)
    }

    pub(crate) fn is_disk_hung(&self, node: NodeId) -> bool {
        self.at(node).any(|fault| matches!(fault, Fault::HungDisk(_)))
    }

    /// Returns the minimum duration of a sync.
    pub(crate) fn sync_min(&self) -> Duration {
        let least = |active: &ActiveFault| match active.planned.fault {
            Fault::SlowDisks(least) => Some(least),
            _ => None,
        };
        self.active.values().filter_map(least).max().unwrap_or_default()
    }

    fn is_output_blocked(&self) -> bool {
        self.active.values().any(|active| active.planned.fault == Fault::BlockedOutput)
    }

    /// Returns whether this node's disk hangs, reports errors, or has no space for snapshots.
    pub(crate) fn has_failing_disk(&self, node: NodeId) -> bool {
        self.at(node).any(|fault| matches!(fault, Fault::HungDisk(_) | Fault::Disk(..) | Fault::NoSnapshotSpace(_)))
    }

    pub(crate) fn is_any_active(&self) -> bool {
        !self.active.is_empty()
    }
}

impl World {
    /// Holds a write to a hung disk. Returns the task if the disk works.
    pub(crate) fn hold_write(&mut self, node: NodeId, task: Task) -> Option<Task> {
        let writes = matches!(task, Task::Sync { .. } | Task::TakeSnapshot { .. });
        if writes
            && self.faults.is_disk_hung(node)
            && let Some(process) = self.process_mut(node)
        {
            process.held_by_disk.push(task);
            return None;
        }
        Some(task)
    }

    /// Performs the held writes of all disks that work again.
    pub(super) fn release_writes(&mut self) {
        for id in self.ids().into_iter().filter(|id| !self.faults.is_disk_hung(*id)).collect::<Vec<_>>() {
            let held = self.process_mut(id).map(|process| std::mem::take(&mut process.held_by_disk));
            for task in held.unwrap_or_default() {
                self.queue.schedule(self.now, task);
            }
        }
    }

    /// Simulates the log line for a role change. Without the guard, the node blocks if nobody reads its output.
    pub(crate) fn log_line(&mut self, id: NodeId) {
        if self.config.unguarded && self.faults.is_output_blocked() {
            self.pause(id);
        }
    }

    /// Reads the output of all nodes, so that the nodes blocked on their output continue.
    pub(super) fn read_output(&mut self) {
        let is_paused = |world: &World, id| world.faults.at(id).any(|fault| matches!(fault, Fault::Pause(_)));
        for id in self.ids() {
            if !self.faults.is_output_blocked() && !is_paused(self, id) {
                self.resume(id);
            }
        }
    }
}
