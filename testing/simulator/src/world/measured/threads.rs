//! The time that the threads of a node take in a measured world.
//!
//! ```text
//!   event ─┬─ the engine's thread is idle ──▶ step, dispatch ──▶ busy for their costs; the effects leave at the end
//!          └─ it is busy ──▶ waits ──▶ step with all that have waited, and one dispatch
//! ```
//!
//! So batches form as in the driver. The log's writer and the applier work beside the engine's thread.

use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Write};

use super::Costs;
use crate::checks::Violation;
use crate::world::World;
use crate::world::event_queue::Task;

/// The runtime's timers fire at whole milliseconds.
const TIMER_STEP_US: u64 = 1000;

impl Costs {
    /// Returns the quantile of the syncs at a share in millionths, by linear interpolation.
    fn sync_quantile_us(&self, millionths: u64) -> u64 {
        let pair = self.sync_us.windows(2).find(|pair| millionths < pair[1][0] * 1000);
        let Some(&[[from, low_us], [to, high_us]]) = pair else { return 0 };
        low_us + (high_us - low_us) * (millionths - from * 1000) / ((to - from) * 1000)
    }
}

impl World {
    /// Keeps the engine's thread of a node busy for this much longer.
    pub(super) fn spend(&mut self, id: NodeId, cost_ns: u64) {
        let node = self.measured.node(id);
        node.busy_until_ns = node.busy_until_ns.max(self.now.micros * 1000) + cost_ns;
        node.counts.busy_ns += cost_ns;
    }

    pub(in crate::world) fn spend_on_write(&mut self, id: NodeId, write: &Write) {
        let Costs { write_ns, record_ns, .. } = self.measured.costs;
        self.spend(id, record_ns * write.entries.ranges().count() as u64);
        self.measured.node(id).deferred_ns += write_ns;
    }

    /// Spends the fixed time of a dispatch's writes. Most of it goes into waking threads and into going to sleep, so it
    /// delays the next step, and not the effects of this step.
    pub(in crate::world) fn spend_deferred(&mut self, id: NodeId) {
        let deferred_ns = std::mem::take(&mut self.measured.node(id).deferred_ns);
        self.spend(id, deferred_ns);
    }

    /// Keeps the applier busy for this number of changes.
    pub(in crate::world) fn spend_on_changes(&mut self, id: NodeId, changes: u64) {
        let cost = Duration::from_nanos(changes * self.measured.costs.change_ns);
        self.measured.node(id).applier_busy_until = self.applier_free_at(id) + cost;
    }

    pub(in crate::world) fn engine_free_at(&self, id: NodeId) -> MonoTime {
        let busy_until_ns = self.measured.nodes[id.0 as usize - 1].busy_until_ns;
        self.now.max(MonoTime::default() + Duration::from_nanos(busy_until_ns))
    }

    pub(in crate::world) fn applier_free_at(&self, id: NodeId) -> MonoTime {
        self.now.max(self.measured.nodes[id.0 as usize - 1].applier_busy_until)
    }

    pub(in crate::world) fn is_batching(&self, id: NodeId) -> bool {
        self.measured.nodes[id.0 as usize - 1].is_batching
    }

    /// Lets an event wait for the engine's thread. Returns the task if it can run now.
    pub(in crate::world) fn wait_for_engine(&mut self, task: Task) -> Option<Task> {
        let (id, free_at) = (task.node(), self.engine_free_at(task.node()));
        let waiting = &mut self.measured.node(id).waiting;
        if matches!(task, Task::CpuFree { .. }) || (free_at == self.now && waiting.is_empty()) {
            return Some(task);
        }
        waiting.push(task);
        if waiting.len() == 1 {
            self.queue.schedule(free_at, Task::CpuFree { node: id, boot: self.nodes[&id].boot });
        }
        None
    }

    /// Steps the engine through the events that have waited, and dispatches their effects together.
    pub(in crate::world) fn run_batch(&mut self, id: NodeId) -> Result<(), Violation> {
        let waiting = std::mem::take(&mut self.measured.node(id).waiting);
        self.measured.node(id).is_batching = true;
        waiting.into_iter().try_for_each(|task| self.run_task(task))?;
        self.measured.node(id).is_batching = false;
        self.dispatch(id)
    }

    /// Returns the earliest timer of all nodes. It asks only those nodes for their timers that have done something.
    pub(in crate::world) fn first_timer(&mut self) -> Option<(MonoTime, NodeId)> {
        let mut changed = std::mem::take(&mut self.measured.changed_timers);
        while changed != 0 {
            let id = NodeId(changed.trailing_zeros().into());
            changed &= changed - 1;
            let Some(node) = self.nodes.get(&id) else { continue };
            let due = node.timer_expires_at().into_iter().chain(node.next_transfer()).min().map(|due| {
                // Each node's milliseconds begin at another time.
                let phase_us = id.0 * 383 % TIMER_STEP_US;
                let micros = (due.micros + phase_us).next_multiple_of(TIMER_STEP_US) - phase_us;
                let due = if due > self.now { MonoTime::default() + Duration::from_micros(micros) } else { due };
                due.max(self.engine_free_at(id))
            });
            self.measured.node(id).wakes_at = due.unwrap_or(MonoTime::NEVER);
        }
        let first = self.measured.nodes.iter().zip(1..).map(|(node, id)| (node.wakes_at, NodeId(id))).min();
        first.filter(|(due, _)| *due < MonoTime::NEVER).map(|(due, id)| (due.max(self.now), id))
    }

    /// Schedules the end of the sync that a node has begun, unless its disk hangs.
    pub(in crate::world) fn schedule_sync(&mut self, id: NodeId) {
        let Some(process) = self.process(id) else { return };
        let writes = process.writes.iter().take(process.syncing.unwrap_or(0));
        let bytes = writes.map(|write| write.entries.size_bytes() as u64).sum::<u64>();
        let costs = &self.measured.costs;
        let sync_us = costs.sync_quantile_us(self.random.below(1_000_000)) + bytes * costs.sync_kibibyte_ns / 1_024_000;
        let begins_at = self.engine_free_at(id);
        let node = self.measured.node(id);
        node.has_hung_sync = node.disk_delay.is_none();
        let Some(disk_delay) = node.disk_delay else { return };
        let sync = if node.settings.is_synced { Duration::from_micros(sync_us) + disk_delay } else { Duration::ZERO };
        let due = begins_at + sync + node.settings.log_delay;
        self.queue.schedule(due, Task::Sync { node: id, boot: self.nodes[&id].boot });
    }

    pub(in crate::world) fn count_sync(&mut self, id: NodeId, writes: &[Write]) {
        let node = self.measured.node(id);
        node.counts.syncs += u64::from(node.settings.is_synced);
        node.log.add_entries(writes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_sync_is_interpolated_between_its_quantiles() {
        let costs = Costs { sync_us: vec![[0, 100], [500, 200], [1000, 1200]], ..Costs::default() };
        assert_eq!([0, 250_000, 500_000, 999_999].map(|it| costs.sync_quantile_us(it)), [100, 150, 200, 1199]);
    }
}
