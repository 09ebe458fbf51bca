//! The queue between the applier and the table writer.
//!
//! ```text
//!   applier ──▶ queued writes ──▶ table writer:  prepare a batch ─▶ write it ─▶ evict recent changes
//!      ▲                               │
//!      └── waits while the queue is full
//! ```
//!
//! Each write takes effect at once, in order, so the tables are always the state at some applied index. The table writer
//! has a thread of its own once a replica runs it. Until then, a thread that waits for a write does the work itself.
//!
//! Ingested SST files would save the memtable, but such a file can survive a crash that loses an earlier write to the
//! memtable. The tables would then not be the state at any applied index.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::history::flush::{Flusher, Prepared, QueuedWrite};
use super::store::Store;
use crate::error::KvError;

#[derive(Default)]
pub(crate) struct WriteQueue {
    queue: Mutex<Queue>,
    changed: Condvar,
    writer: Mutex<Writer>,
}

#[derive(Default)]
pub(crate) struct Queue {
    writes: VecDeque<QueuedWrite>,
    /// The size of the writes that are queued or in progress.
    pub(crate) bytes: usize,
    /// The number of writes that were ever queued.
    queued: u64,
    /// The number of writes that are in the tables.
    pub(crate) written: u64,
    /// Whether a purge has further blocks to rewrite.
    pub(crate) is_purging: bool,
    /// Whether further blocks must be rewritten for the budget of dropped changes.
    is_over_budget: bool,
    has_thread: bool,
    /// Why no more writes are made.
    end: Option<End>,
}

enum End {
    Closed,
    /// A write has failed for this reason. The directory of the blocks may be ahead of the tables.
    Failed(String),
}

impl Queue {
    pub(crate) fn is_idle(&self) -> bool {
        self.written == self.queued && !self.is_purging && !self.is_over_budget
    }
}

#[derive(Default)]
struct Writer {
    flusher: Flusher,
    prepared: Option<Prepared>,
}

impl WriteQueue {
    pub(crate) fn push(&self, write: QueuedWrite) {
        let mut queue = self.queue.lock();
        queue.bytes += write.bytes;
        queue.queued += 1;
        queue.writes.push_back(write);
        self.notify(queue);
    }

    /// Returns the number of writes that were ever queued.
    pub(crate) fn queued(&self) -> u64 {
        self.queue.lock().queued
    }

    /// Leaves all further work to a thread that calls [`Store::run_table_writer`].
    pub(crate) fn use_thread(&self) {
        self.queue.lock().has_thread = true;
    }

    /// Ends the table writer's thread and all waits. Queued writes are lost, as in a crash.
    pub(crate) fn close(&self) {
        self.end(End::Closed);
    }

    /// Makes all waits fail, unless the queue is closed.
    pub(crate) fn fail(&self, reason: impl ToString) {
        self.end(End::Failed(reason.to_string()));
    }

    fn end(&self, end: End) {
        let mut queue = self.queue.lock();
        queue.end.get_or_insert(end);
        self.notify(queue);
    }

    fn notify(&self, queue: MutexGuard<'_, Queue>) {
        drop(queue);
        self.changed.notify_all();
    }
}

impl Store {
    /// Waits until `is_done` holds, which must be the case in an idle queue. Returns false if the queue is closed
    /// before that.
    pub(crate) fn wait_for_writer(&self, is_done: impl Fn(&Queue) -> bool) -> Result<bool, KvError> {
        let mut queue = self.writes.queue.lock();
        loop {
            match &queue.end {
                Some(End::Failed(reason)) => return Err(KvError::WriteFailed { reason: reason.clone() }),
                _ if is_done(&queue) => return Ok(true),
                Some(End::Closed) => return Ok(false),
                None if queue.has_thread => self.writes.changed.wait(&mut queue),
                None => MutexGuard::unlocked(&mut queue, || self.step_table_writer())?,
            }
        }
    }

    /// Writes the tables until the queue is closed.
    pub(crate) fn run_table_writer(&self) -> Result<(), KvError> {
        loop {
            let mut queue = self.writes.queue.lock();
            self.writes.changed.wait_while(&mut queue, |queue| queue.end.is_none() && queue.is_idle());
            if queue.end.is_some() {
                return Ok(());
            }
            drop(queue);
            self.step_table_writer()?;
        }
    }

    /// Writes the prepared batch, or else prepares the next batch. Does nothing if the queue is idle or has ended.
    pub(crate) fn step_table_writer(&self) -> Result<(), KvError> {
        let mut writer = self.writes.writer.lock();
        let outcome = match writer.prepared.take() {
            Some(prepared) => self.write_prepared(prepared),
            None => self.prepare_next(&mut writer),
        };
        outcome.inspect_err(|error| self.writes.fail(error))
    }

    fn prepare_next(&self, writer: &mut Writer) -> Result<(), KvError> {
        let mut queue = self.writes.queue.lock();
        if queue.end.is_none() && !queue.is_idle() {
            let write = queue.writes.pop_front();
            drop(queue);
            let delay = write.as_ref().filter(|write| write.is_large()).and_then(|_| self.tables.delay_snapshots());
            let prepared = writer.flusher.prepare(self, write, delay.is_some())?;
            match delay {
                Some(_) => self.write_prepared(prepared)?,
                None => writer.prepared = Some(prepared),
            }
        }
        Ok(())
    }

    fn write_prepared(&self, prepared: Prepared) -> Result<(), KvError> {
        let Prepared { batch, write, is_purging, is_over_budget } = prepared;
        if !batch.changes.is_empty() {
            self.tables.write(batch).map_err(KvError::Tables)?;
        }
        let blocks = self.blocks.read().usage();
        let mut state = self.write();
        state.blocks = blocks;
        let evicted = write.as_ref().map(|write| state.written(write.progress, write.recent_bytes_max));
        drop(state);
        let mut queue = self.writes.queue.lock();
        (queue.is_purging, queue.is_over_budget) = (is_purging, is_over_budget);
        if let Some(write) = &write {
            queue.bytes -= write.bytes;
            queue.written += 1;
        }
        self.writes.notify(queue);
        drop(evicted);
        Ok(())
    }
}
