//! Steps that cost CPU time. A node is busy for each record and each byte that it writes, and does nothing else meanwhile.
//!
//! ```text
//!   write ──▶ busy: events wait, timers do not fire ──▶ CpuFree ──▶ the waiting events, then the timer
//!                   the step's messages and its sync start at the end
//! ```

use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Write, records};

use crate::checks::Violation;
use crate::world::World;
use crate::world::event_queue::Task;

/// The CPU time that a step needs for what it writes. By default, steps take no time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuCost {
    pub per_record: Duration,
    pub per_mebibyte: Duration,
}

impl CpuCost {
    pub(crate) fn of(self, records: u64, bytes: u64) -> Duration {
        let micros = self.per_record.as_micros() * u128::from(records)
            + ((self.per_mebibyte.as_micros() * u128::from(bytes)) >> 20);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }
}

/// A step that has not ended yet.
#[derive(Debug)]
pub(crate) struct Busy {
    until: MonoTime,
    /// The events that have become due since the step began, in order.
    pub(crate) waiting: Vec<Task>,
}

impl World {
    /// Keeps a node busy for the CPU time of this write.
    pub(crate) fn charge_cpu(&mut self, id: NodeId, write: &Write) {
        let bytes: usize = write.entries.iter().map(|entry| entry.payload_bytes()).sum();
        let cost = self.config.cpu.of(records(&write.entries).count() as u64, bytes as u64);
        let until = self.step_ends_at(id) + cost;
        let Some(node) = self.nodes.get_mut(&id).filter(|_| !cost.is_zero()) else { return };
        let Some(process) = &mut node.process else { return };
        match &mut process.busy {
            Some(busy) => busy.until = until,
            None => {
                process.busy = Some(Busy { until, waiting: Vec::new() });
                self.queue.schedule(until, Task::CpuFree { node: id, boot: node.boot });
            }
        }
    }

    /// Returns the time at which the effects of a node's current step leave the node.
    pub(crate) fn step_ends_at(&self, id: NodeId) -> MonoTime {
        let busy = self.process(id).and_then(|process| process.busy.as_ref());
        busy.map_or(self.now, |busy| busy.until.max(self.now))
    }

    /// Holds an event of a busy node. Returns the task if it can run now.
    pub(crate) fn hold_while_busy(&mut self, task: Task) -> Option<Task> {
        match self.process_mut(task.node()).and_then(|process| process.busy.as_mut()) {
            Some(busy) if !matches!(task, Task::CpuFree { .. }) => {
                busy.waiting.push(task);
                None
            }
            _ => Some(task),
        }
    }

    /// Ends a step. Like the driver, the node then handles all waiting events before it checks its timer.
    pub(crate) fn free_cpu(&mut self, id: NodeId, boot: u64) -> Result<(), Violation> {
        let until = self.step_ends_at(id);
        if until > self.now {
            self.queue.schedule(until, Task::CpuFree { node: id, boot });
            return Ok(());
        }
        let Some(busy) = self.process_mut(id).and_then(|process| process.busy.take()) else { return Ok(()) };
        for task in busy.waiting {
            self.run_task(task)?;
        }
        let is_due = self.nodes.get(&id).and_then(|node| node.timer_expires_at()).is_some_and(|due| due <= self.now);
        if is_due { self.tick(id) } else { Ok(()) }
    }
}
