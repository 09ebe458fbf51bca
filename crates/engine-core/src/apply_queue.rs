//! Delivers committed entries to the state machine: each entry once, in order, and no faster than it applies them.
//!
//! ```text
//!   write ──▶ cached ──committed, and durable here──▶ emitted ──▶ applied
//! ```
//!
//! An entry is emitted only once it is durable in this node's own log. Otherwise a power loss could leave tables that
//! are ahead of their log, and recovery could not tell that from a disk that lost writes.
//!
//! The ballot in which the node has learned of the commit must be durable too. A Raft follower may hold an entry of term
//! 1, learn in term 3 that it is committed, and crash before term 3 is durable. If it had applied the entry, it would
//! restart in term 2, and accept a leader of term 2 that contradicts its tables.
//!
//! Entries stay cached from their write until they are emitted. Entries that were evicted earlier are read from the log
//! store, one request at a time. They need no ballot check: they are committed and durable, so the log holds their
//! final value.

use std::collections::VecDeque;

use consensus_api::{
    Ballot, Limits, LogIndex, LogRead, LogReadId, Payload, Record, SharedEntry, Write, WriteId, records,
};

use crate::entry_cache::EntryCache;

/// The committed entries that are not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ApplyQueue {
    commit: LogIndex,
    last: LogIndex,
    // Whether `last` leaves out no-ops at the end of the log.
    ignores_noops: bool,
    // Later entries are held for local reads, even if they are committed.
    held_after: LogIndex,
    emitted: LogIndex,
    applied: LogIndex,
    cache: EntryCache,
    // The last ballot that this process has written.
    ballot: Ballot,
    // Writes in flight, each with the first index that must wait for it.
    writes: VecDeque<(WriteId, LogIndex)>,
    // The sizes of the entries that are emitted and not applied.
    unapplied: VecDeque<usize>,
    unapplied_bytes: usize,
    reading: bool,
    last_read: LogReadId,
}

/// The queue's read ids have the highest bit set. A protocol's read ids count from one.
const READ_IDS_FROM: u64 = 1 << 63;

impl ApplyQueue {
    /// Creates a queue that continues after the last applied entry. `tail` holds the log's recent entries.
    pub fn recovered(applied: LogIndex, last: LogIndex, tail: &[SharedEntry]) -> ApplyQueue {
        let mut cache = EntryCache::default();
        tail.iter().filter(|entry| entry.index > applied).for_each(|entry| cache.insert(entry.clone()));
        ApplyQueue {
            commit: applied,
            last: last.max(applied),
            ignores_noops: false,
            held_after: LogIndex(u64::MAX),
            emitted: applied,
            applied,
            cache,
            ballot: Ballot::ZERO,
            writes: VecDeque::new(),
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            reading: false,
            last_read: LogReadId(READ_IDS_FROM),
        }
    }

    /// Sets whether no-ops are left out of the [uncommitted entries](Self::has_uncommitted). Mencius fills the slots of a dead
    /// node in advance, and those no-ops are committed only when later commands pass them.
    pub fn set_ignores_noops(&mut self, ignores_noops: bool) {
        self.ignores_noops = ignores_noops;
        if ignores_noops {
            self.last = self.commit;
        }
    }

    /// Returns the applied index.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the commit index.
    pub fn committed(&self) -> LogIndex {
        self.commit
    }

    /// Returns the index of the last entry that was passed to the state machine.
    pub fn emitted(&self) -> LogIndex {
        self.emitted
    }

    /// Returns whether the log ends with uncommitted entries.
    pub fn has_uncommitted(&self) -> bool {
        self.last > self.commit
    }

    /// Returns whether some committed entries are not yet durable in this node's log, which means that a quorum is
    /// making progress without this disk.
    pub fn waits_for_disk(&self) -> bool {
        self.durable_through() < self.commit
    }

    /// Returns whether `id` belongs to a log read of this queue.
    pub fn owns(&self, id: LogReadId) -> bool {
        id.0 >= READ_IDS_FROM
    }

    /// Registers a write of the node's ballot. If the ballot is new, entries that are committed from now on wait for the
    /// write. Call it before [`Self::commit_through`] for the same output.
    pub fn ballot_written(&mut self, write: WriteId, ballot: Ballot) {
        if std::mem::replace(&mut self.ballot, ballot) != ballot {
            self.writes.push_back((write, self.commit.next()));
        }
    }

    /// Registers a write that is passed to the log store.
    pub fn written(&mut self, write: &Write) {
        if let Some(from) = write.remove_from {
            self.cache.remove_from(from);
            self.last = self.last.min(from.previous()).max(self.commit);
        }
        let (Some(first), Some(last)) = (write.entries.first(), write.entries.last_index()) else { return };
        self.writes.push_back((write.id, first.index));
        let last_command = || write.entries.ranges().rfind(|(entry, _)| entry.payload != Payload::Noop);
        self.last = self.last.max(if self.ignores_noops { last_command().map_or(self.last, |it| it.1) } else { last });
        for mut record in write.entries.records().filter(|record| record.last_index() > self.emitted) {
            self.cache.insert_record(record.split_off(self.emitted.next()).unwrap_or(record));
        }
    }

    /// Marks this write, and every write before it, as durable.
    pub fn persisted(&mut self, write: WriteId) {
        while self.writes.front().is_some_and(|(id, _)| *id <= write) {
            self.writes.pop_front();
        }
    }

    /// Marks everything up to `index` as committed.
    pub fn commit_through(&mut self, index: LogIndex) {
        self.commit = self.commit.max(index);
    }

    /// Emits no entry after `index`, until this method is called again. [Local reads](crate::local_reads) need that.
    pub fn hold_after(&mut self, index: LogIndex) {
        self.held_after = index;
    }

    /// Returns the last index that may be emitted.
    fn ready_through(&self) -> LogIndex {
        self.durable_through().min(self.held_after)
    }

    /// Returns the last index that is both committed and durable in this node's log.
    pub fn durable_through(&self) -> LogIndex {
        self.first_volatile().map_or(self.commit, |volatile| volatile.previous().min(self.commit))
    }

    /// Returns the first index that waits for a write in flight.
    fn first_volatile(&self) -> Option<LogIndex> {
        self.writes.iter().map(|(_, first)| *first).min()
    }

    /// Moves the next entries to `out` while fewer than `unapplied_bytes_max` bytes wait for the state machine. Returns
    /// a log read if the next entry is not cached.
    #[inline]
    pub fn emit(&mut self, limits: &Limits, out: &mut Vec<Record>) -> Option<LogRead> {
        let wanted = if self.emitted < self.commit { self.emit_cached(limits, out) } else { None };
        if self.cache.size_bytes() > limits.cache_bytes_max {
            // Entries whose write is in flight cannot be read back yet.
            self.cache.evict(limits.cache_bytes_max, self.first_volatile().unwrap_or(LogIndex(u64::MAX)));
        }
        wanted
    }

    fn emit_cached(&mut self, limits: &Limits, out: &mut Vec<Record>) -> Option<LogRead> {
        let ready = self.ready_through();
        // Drop the cached entries that were already emitted from a log read.
        self.cache.evict(0, self.emitted.next());
        while self.emitted < ready && self.unapplied_bytes < limits.unapplied_bytes_max && !self.reading {
            let (next, capacity) = (self.emitted.next(), limits.unapplied_bytes_max - self.unapplied_bytes);
            let entries = self.cache.pop_run(next, ready, capacity);
            if entries.is_empty() {
                self.reading = true;
                self.last_read = LogReadId(self.last_read.0 + 1);
                let bytes_max = limits.message_bytes_max;
                return Some(LogRead { id: self.last_read, first: next, last: ready, bytes_max });
            }
            self.push(entries, out);
        }
        None
    }

    /// Moves the result of a log read to `out`. If the result is empty, the next [`emit`](Self::emit) repeats the read.
    /// Ignores reads that started before a snapshot was installed.
    pub fn entries_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>, out: &mut Vec<Record>) {
        if id != self.last_read || !self.reading {
            return;
        }
        self.reading = false;
        let ready = self.ready_through();
        let next = entries.into_iter().zip(self.emitted.0 + 1..);
        let next = next.take_while(|(entry, index)| entry.index.0 == *index && entry.index <= ready);
        let entries: Vec<SharedEntry> = next.map(|(entry, _)| entry).collect();
        self.push(records(&entries).collect(), out);
    }

    /// Emits the next entries.
    fn push(&mut self, mut records: Vec<Record>, out: &mut Vec<Record>) {
        for record in &records {
            self.emitted = record.last_index();
            self.unapplied.extend(std::iter::repeat_n(record.first().size_bytes(), record.count()));
            self.unapplied_bytes += record.size_bytes();
        }
        if out.is_empty() {
            *out = records;
        } else {
            out.append(&mut records);
        }
    }

    /// Marks everything up to `through` as applied.
    ///
    /// # Panics
    /// If `through` has not been emitted.
    pub fn applied_through(&mut self, through: LogIndex) {
        assert!(through <= self.emitted, "{through} applied, but only {} was emitted", self.emitted);
        let later = (self.emitted.0 - through.0) as usize;
        let count = self.unapplied.len().saturating_sub(later);
        self.unapplied_bytes -= self.unapplied.drain(..count).sum::<usize>();
        self.applied = self.applied.max(through);
    }

    /// Continues after an installed snapshot, which covers everything up to `base`.
    pub fn restart_after(&mut self, base: LogIndex) {
        self.cache.evict(0, base.next());
        (self.applied, self.emitted) = (base, base);
        (self.commit, self.last) = (self.commit.max(base), self.last.max(base));
        self.unapplied.clear();
        (self.unapplied_bytes, self.reading) = (0, false);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used)]

    use std::sync::Arc;

    use consensus_api::{Entry, LogTime, NodeId, Payload};

    use super::*;

    /// A no-op at each index; 64 bytes each.
    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<SharedEntry> {
        let (ballot, log_time) = (Ballot::ZERO, LogTime::default());
        let noop = |index| Arc::new(Entry { index: LogIndex(index), ballot, log_time, payload: Payload::Noop });
        indexes.map(noop).collect()
    }

    fn write(id: u64, entries: Vec<SharedEntry>) -> Write {
        Write { id: WriteId(id), entries: entries.into(), ..Write::default() }
    }

    fn queue() -> ApplyQueue {
        ApplyQueue::recovered(LogIndex::ZERO, LogIndex::ZERO, &[])
    }

    fn emitted(queue: &mut ApplyQueue, limits: &Limits) -> (Vec<u64>, Option<LogRead>) {
        let mut out = Vec::new();
        let wanted = queue.emit(limits, &mut out);
        (out.into_iter().flat_map(Record::into_entries).map(|entry| entry.index.0).collect(), wanted)
    }

    #[test]
    fn committed_and_durable_entries_are_emitted_once_and_in_order() {
        let (mut queue, limits) = (queue(), Limits::default());
        queue.written(&write(1, entries(1..=2)));
        queue.written(&write(2, entries(3..=4)));
        queue.commit_through(LogIndex(3));
        assert!(queue.waits_for_disk());
        assert_eq!(emitted(&mut queue, &limits), (vec![], None), "nothing is durable yet");
        queue.persisted(WriteId(1));
        assert_eq!(emitted(&mut queue, &limits), (vec![1, 2], None));
        queue.persisted(WriteId(2));
        assert_eq!(emitted(&mut queue, &limits), (vec![3], None));
        assert!(queue.has_uncommitted() && !queue.waits_for_disk());
    }

    #[test]
    fn a_rewritten_entry_is_durable_with_its_last_write() {
        let (mut queue, limits) = (queue(), Limits::default());
        queue.written(&write(1, entries(1..=1)));
        queue.written(&write(2, entries(1..=1)));
        queue.commit_through(LogIndex(1));
        queue.persisted(WriteId(1));
        assert_eq!(emitted(&mut queue, &limits).0, [], "the second write is in flight");
        queue.persisted(WriteId(2));
        assert_eq!(emitted(&mut queue, &limits).0, [1]);
    }

    #[test]
    fn an_entry_waits_for_the_ballot_in_which_its_commit_was_learned() {
        let (mut queue, limits) = (queue(), Limits::default());
        queue.written(&write(1, entries(1..=3)));
        queue.persisted(WriteId(1));
        queue.commit_through(LogIndex(1));
        let ballot = Ballot::new(3, NodeId(1));
        queue.ballot_written(WriteId(2), ballot);
        queue.commit_through(LogIndex(2));
        assert_eq!(emitted(&mut queue, &limits).0, [1]);
        queue.persisted(WriteId(2));
        queue.ballot_written(WriteId(3), ballot);
        queue.commit_through(LogIndex(3));
        assert_eq!(emitted(&mut queue, &limits).0, [2, 3], "a second write of the ballot delays nothing");
    }

    #[test]
    fn a_slow_state_machine_limits_the_queue() {
        let (mut queue, limits) = (queue(), Limits::default().with(|limits| limits.unapplied_bytes_max = 100));
        queue.written(&write(1, entries(1..=4)));
        queue.persisted(WriteId(1));
        queue.commit_through(LogIndex(4));
        assert_eq!(emitted(&mut queue, &limits).0, [1, 2], "128 bytes exceed the limit");
        queue.applied_through(LogIndex(1));
        assert_eq!(emitted(&mut queue, &limits).0, [3]);
    }

    #[test]
    fn evicted_entries_are_read_from_the_log_store_one_request_at_a_time() {
        let (mut queue, limits) = (queue(), Limits::default().with(|limits| limits.cache_bytes_max = 100));
        queue.written(&write(1, entries(1..=4)));
        queue.persisted(WriteId(1));
        assert_eq!(emitted(&mut queue, &limits), (vec![], None), "nothing is committed, and 1 to 3 are evicted");
        queue.commit_through(LogIndex(3));
        let wanted = emitted(&mut queue, &limits).1.expect("a read");
        assert_eq!((wanted.first, wanted.last, queue.owns(wanted.id)), (LogIndex(1), LogIndex(3), true));
        assert_eq!(emitted(&mut queue, &limits), (vec![], None), "one request at a time");
        let mut out = Vec::new();
        queue.entries_read(wanted.id, entries(1..=2), &mut out);
        assert_eq!(out.iter().map(Record::count).sum::<usize>(), 2);
        assert_eq!(emitted(&mut queue, &limits).1.expect("another read").first, LogIndex(3));
    }

    #[test]
    fn a_snapshot_discards_unapplied_entries_and_late_reads() {
        let (mut queue, limits) = (queue(), Limits::default());
        queue.written(&write(1, entries(7..=9)));
        queue.persisted(WriteId(1));
        queue.commit_through(LogIndex(9));
        let late = emitted(&mut queue, &limits).1.expect("1 to 6 are not cached");
        queue.restart_after(LogIndex(7));
        let mut out = Vec::new();
        queue.entries_read(late.id, entries(8..=8), &mut out);
        assert!(out.is_empty(), "an answer from before the snapshot");
        assert_eq!(emitted(&mut queue, &limits).0, [8, 9]);
    }
}
