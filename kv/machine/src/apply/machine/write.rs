//! Passes what has changed to the [table writer](crate::state::write_queue), and takes the steps of a purge.
//!
//! All of this happens in memory. A purge is divided into steps, between which entries are applied:
//!
//! ```text
//!   applier        step: evict some changes, queue a write      step …      last step
//!   table writer                                 write                write            write, rewrite the blocks
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;

use consensus_api::{AppliedState, DuplicateFilter, StoreError, TableBatch, WriteTask, codec};

use super::{ENTRY_BYTES, KvMachine};
use crate::error::KvError;
use crate::sessions::session_store;
use crate::state::State;
use crate::state::history::flush::QueuedWrite;
use crate::state::history::purge::Purge;
use crate::state::store::Store;
use crate::state::write_queue::Queue;
use crate::tables::schema::{
    AUTH_KEY, DUPLICATES_KEY, HISTORY_KEY, MEMBERS_KEY, META, MVCC_KEY, POSITION_KEY, PREVIOUS_KEY, PROGRESS_KEY,
    Progress, RESTORED_KEY,
};

impl KvMachine {
    /// Queues everything that has changed, and waits while the queue is too long.
    pub(super) fn queue_write(&mut self) -> Result<(), KvError> {
        let write = self.take_write()?;
        self.store.writes.push(write);
        self.store.wait_for_writer(|queue| queue.bytes <= self.queued_bytes_max).map(drop)
    }

    /// Queues a write, and waits until it is in the tables.
    pub(super) fn write_now(&self, write: QueuedWrite) -> Result<(), KvError> {
        self.store.writes.push(write);
        self.store.wait_for_writer(|queue| queue.bytes == 0).map(drop)
    }

    /// Makes everything that has changed durable.
    pub(super) fn write_durably(&mut self) -> Result<(), KvError> {
        let write = QueuedWrite { precedes_flush: true, ..self.take_write()? };
        self.write_now(write)?;
        self.store.tables.flush().map_err(KvError::Tables)
    }

    /// Queues the changes of the applied entries, if there are any, without waiting. Returns the number of writes that
    /// the tables need to have every applied entry.
    pub(super) fn queue_for_flush(&mut self) -> Result<u64, KvError> {
        if self.unwritten_bytes > 0 {
            let write = QueuedWrite { precedes_flush: true, ..self.take_write()? };
            self.store.writes.push(write);
        }
        Ok(self.store.writes.queued())
    }

    /// Waits until the table writer has nothing left to do, which lasts until the next write is queued.
    pub(super) fn wait_until_idle(&self) -> Result<(), KvError> {
        self.store.wait_for_writer(Queue::is_idle).map(drop)
    }

    /// Takes the next step of a requested purge, or else queues the remaining changes.
    pub(super) fn begin_step(&mut self) -> Result<WriteTask, KvError> {
        let purge = self.purge.take().or_else(|| requested_purge(&self.store).map(Arc::new));
        let writes = match &purge {
            Some(purge) => self.step_purge(purge)?,
            None => self.queue_for_flush()?,
        };
        let store = self.store.clone();
        Ok(Box::new(move || -> Result<bool, StoreError> {
            let is_written = store.wait_for_writer(|queue| queue.written >= writes && !queue.is_purging)?;
            if let Some(purge) = purge.as_ref().filter(|_| is_written) {
                purge.find_bounds(&*store.tables)?;
            }
            Ok(is_written && purge.is_none())
        }))
    }

    /// Queues one step of a purge, and remembers the purge unless that step is its last. Returns the number of writes
    /// so far.
    fn step_purge(&mut self, purge: &Arc<Purge>) -> Result<u64, KvError> {
        let evict = |(first, end)| self.store.write_long(|state| state.change_log.purge_before(first, end));
        let is_evicted = purge.bounds().is_some_and(evict);
        let write = self.take_write()?;
        let ends_purge = is_evicted && !self.store.read().change_log.has_obsolete();
        self.store.writes.push(QueuedWrite { ends_purge, ..write });
        self.purge = (!ends_purge).then(|| purge.clone());
        Ok(self.store.writes.queued())
    }

    /// Returns everything that has changed since the last call. The caller must queue it.
    pub(super) fn take_write(&mut self) -> Result<QueuedWrite, KvError> {
        let mut records = TableBatch::default();
        self.discard_outdated_import();
        session_store::write_modified(&mut self.sessions.lock(), &mut records)?;
        let store = self.store.clone();
        let (changes, dropped) = store.write_long(State::take_unwritten);
        let state = store.read();
        let progress = self.add_metadata(&state, &mut records)?;
        self.add_applied_state(&mut records)?;
        Ok(QueuedWrite {
            bytes: std::mem::take(&mut self.unwritten_bytes).max(ENTRY_BYTES) + size_of_val(&dropped[..]),
            leftovers: self.leftovers.take(),
            import: TableBatch::default(),
            changes,
            dropped,
            records,
            progress,
            history_bytes: state.change_log.bytes_max(),
            recent_bytes_max: self.recent_bytes_max,
            precedes_flush: false,
            ends_purge: false,
            deletes_blocks: false,
        })
    }

    /// Adds the records that describe the state to the batch. Returns the progress record.
    fn add_metadata(&mut self, state: &State, batch: &mut TableBatch) -> Result<Progress, KvError> {
        let AppliedState { position, log_time, hash, .. } = &self.applied;
        let (changes, keys, items_hash) = state.counts();
        let (index, log_time, hash, revision) = (position.index, *log_time, *hash, state.revision);
        let progress = Progress { index, log_time, hash, revision, changes, keys, items_hash };
        batch.put(META, PROGRESS_KEY, codec::encode(&progress)?);
        if let Some(mvcc) = &state.mvcc {
            batch.put(META, PREVIOUS_KEY, codec::encode(&state.change_log.previous_from())?);
            if state.mvcc != self.written_mvcc {
                batch.put(META, MVCC_KEY, codec::encode(mvcc)?);
                self.written_mvcc = Some(mvcc.clone());
            }
        }
        if std::mem::take(&mut self.has_unwritten_auth) {
            batch.put(META, AUTH_KEY, codec::encode(&state.auth)?);
        }
        if std::mem::take(&mut self.has_unwritten_restore) {
            batch.put(META, RESTORED_KEY, codec::encode(&state.restored_at)?);
        }
        batch.put(META, HISTORY_KEY, codec::encode(&state.change_log.start())?);
        Ok(progress)
    }

    /// Adds the position to the batch, and the members and the duplicate filter if they have changed. An empty filter
    /// has no record, so that the digest does not depend on when the tables were written.
    fn add_applied_state(&mut self, batch: &mut TableBatch) -> Result<(), KvError> {
        let AppliedState { position, membership, duplicates, .. } = &self.applied;
        batch.put(META, POSITION_KEY, codec::encode(position)?);
        if *membership != self.written_membership {
            match membership {
                Some(membership) => batch.put(META, MEMBERS_KEY, codec::encode(membership)?),
                None => batch.delete(META, MEMBERS_KEY),
            }
            self.written_membership = membership.clone();
        }
        if *duplicates != self.written_duplicates {
            if *duplicates == DuplicateFilter::default() {
                batch.delete(META, DUPLICATES_KEY);
            } else {
                batch.put(META, DUPLICATES_KEY, codec::encode(duplicates)?);
            }
            self.written_duplicates = duplicates.clone();
        }
        Ok(())
    }
}

/// Begins the purge that a reader has requested, if any.
fn requested_purge(store: &Store) -> Option<Purge> {
    if store.wants_purge.swap(false, Ordering::Relaxed) {
        let mut state = store.write();
        state.change_log.release_extension();
        return Some(Purge::of_history(&state));
    }
    store.wants_purge_of_compacted.swap(false, Ordering::Relaxed).then(|| Purge::of_compacted(&store.read()))
}

/// The table writer's thread. When it ends, even by a panic or without having run, no wait for it may continue.
pub(super) struct WriterThread(pub(super) Arc<Store>);

impl WriterThread {
    pub(super) fn run(self) -> Result<(), StoreError> {
        Ok(self.0.run_table_writer()?)
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        self.0.writes.fail("the thread that writes the tables has ended");
    }
}
