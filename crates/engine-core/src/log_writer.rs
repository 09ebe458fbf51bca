//! Collects changes to the log into one atomic write, and tracks the writes in flight.
//!
//! ```text
//!   put · remove_from · set_hard_state          take                persisted(w3)
//!   ───────────────────────────────────▶ pending ────▶ in flight: w3 w4 w5 ────▶ w4 w5
//! ```
//!
//! An entry is durable once its *latest* write is. In Raft, index 5 may be written under term 2 (w3), overwritten under
//! term 3 (w4), and written again by term 2's successor. The completion of w3 says nothing about the later writes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use consensus_api::{Entries, LogIndex, Record, SharedEntry, Write, WriteId};

use crate::record_list::split_before;

/// The number of waiting entries that a node appends in one step. A new leader may get thousands of commands at once. If it
/// appended them together, it could miss its heartbeats and be replaced, and so could each successor.
pub const SLICE_ENTRIES: usize = 256;

/// An engine's pending write and its writes in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogWriter {
    last_taken: WriteId,
    hard_state: Option<Bytes>,
    remove_from: Option<LogIndex>,
    // The pending entries are `received` followed by `puts`. `received` shares the list of a message that came first.
    received: Option<Entries>,
    puts: VecDeque<Record>,
    slot_states: BTreeMap<LogIndex, Option<Bytes>>,
    // The writes in flight that contain entries, each with the first index.
    in_flight: VecDeque<(WriteId, LogIndex)>,
}

impl LogWriter {
    /// Adds the encoded hard state to the pending write, replacing any pending hard state.
    pub fn set_hard_state(&mut self, hard_state: Bytes) {
        self.hard_state = Some(hard_state);
    }

    /// Stores the slot state at `index`, or removes it.
    pub fn set_slot_state(&mut self, index: LogIndex, state: Option<Bytes>) {
        self.slot_states.insert(index, state);
    }

    /// Writes an entry, replacing any entry at its index.
    #[inline]
    pub fn put(&mut self, entry: SharedEntry) {
        self.put_record(entry.into());
    }

    #[inline]
    fn put_record(&mut self, record: Record) {
        let last = self.puts.back().map(Record::last_index).or_else(|| self.received.as_ref()?.last_index());
        if last.is_none_or(|last| last < record.first().index) {
            return self.puts.push_back(record);
        }
        self.put_anywhere(record);
    }

    fn put_anywhere(&mut self, record: Record) {
        self.copy_received();
        let start = split_before(&mut self.puts, record.first().index);
        let end = split_before(&mut self.puts, record.last_index().next());
        self.puts.drain(start..end);
        self.puts.insert(start, record);
    }

    /// Writes the entries of a message. If nothing else is pending, the write shares their list.
    pub fn put_all(&mut self, entries: &Entries) {
        if self.received.is_none() && self.puts.is_empty() && !entries.is_empty() {
            self.received = Some(entries.clone());
        } else {
            entries.records().for_each(|record| self.put_record(record));
        }
    }

    fn copy_received(&mut self) {
        if let Some(received) = self.received.take() {
            self.puts = received.records().chain(self.puts.drain(..)).collect();
        }
    }

    /// Removes every entry and slot state from `index` on, including pending ones.
    pub fn remove_from(&mut self, index: LogIndex) {
        self.copy_received();
        let keep = split_before(&mut self.puts, index);
        self.puts.truncate(keep);
        self.slot_states.split_off(&index);
        self.remove_from = Some(self.remove_from.map_or(index, |earlier| earlier.min(index)));
    }

    /// Returns the id of the write that will contain the next change.
    pub fn next_write(&self) -> WriteId {
        WriteId(self.last_taken.0 + 1)
    }

    /// Returns the write that makes all changes so far durable. A message that depends on them must wait for it.
    pub fn dependency(&self) -> WriteId {
        if self.is_pending() { self.next_write() } else { self.last_taken }
    }

    /// Returns whether there are changes that [`take`](Self::take) has not returned yet.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.first_pending().is_some()
            || self.hard_state.is_some()
            || self.remove_from.is_some()
            || !self.slot_states.is_empty()
    }

    #[inline]
    fn first_pending(&self) -> Option<LogIndex> {
        let received = self.received.as_ref().and_then(|received| received.first());
        received.or(self.puts.front().map(Record::first)).map(|entry| entry.index)
    }

    /// Returns the pending changes as one write, if there are any. `commit` is stored with them.
    #[inline]
    pub fn take(&mut self, commit: LogIndex) -> Option<Write> {
        self.is_pending().then(|| self.take_pending(commit))
    }

    fn take_pending(&mut self, commit: LogIndex) -> Write {
        self.last_taken = WriteId(self.last_taken.0 + 1);
        self.in_flight.extend(self.first_pending().map(|first| (self.last_taken, first)));
        if !self.puts.is_empty() {
            self.copy_received();
        }
        Write {
            id: self.last_taken,
            hard_state: self.hard_state.take(),
            remove_from: self.remove_from.take(),
            entries: self
                .received
                .take()
                .unwrap_or_else(|| Entries::from_records(std::mem::take(&mut self.puts).into())),
            slot_states: std::mem::take(&mut self.slot_states),
            commit: Some(commit),
        }
    }

    /// Marks every write up to `write` as durable.
    ///
    /// # Panics
    /// If `write` has not been taken.
    pub fn persisted(&mut self, write: WriteId) {
        assert!(write <= self.last_taken, "{write} completed, but only {} was taken", self.last_taken);
        while self.in_flight.front().is_some_and(|(first, _)| *first <= write) {
            self.in_flight.pop_front();
        }
    }

    /// Returns the first index that is not durable yet, if any. Later entries may be rewritten, so they do not count as
    /// durable either.
    pub fn first_volatile(&self) -> Option<LogIndex> {
        self.in_flight.iter().map(|(_, first)| *first).chain(self.first_pending()).min()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use std::sync::Arc;

    use consensus_api::{Ballot, Entry, LogTime, NodeId, Payload};

    use super::*;

    fn entry(index: u64, round: u64) -> SharedEntry {
        Arc::new(Entry {
            index: LogIndex(index),
            ballot: Ballot::new(round, NodeId(1)),
            log_time: LogTime::default(),
            payload: Payload::Noop,
        })
    }

    #[test]
    fn the_late_completion_of_an_overwritten_write_does_not_make_an_entry_durable() {
        let mut writer = LogWriter::default();
        writer.put(entry(5, 2));
        let first = writer.take(LogIndex::ZERO).expect("an entry waits");
        writer.remove_from(LogIndex(5));
        writer.put(entry(5, 3));
        let second = writer.take(LogIndex::ZERO).expect("an entry waits");

        writer.persisted(first.id);
        assert_eq!(writer.first_volatile(), Some(LogIndex(5)));

        writer.persisted(second.id);
        assert_eq!(writer.first_volatile(), None);
    }

    #[test]
    fn removal_affects_only_earlier_entries() {
        let mut writer = LogWriter::default();
        for index in 3..=6 {
            writer.put(entry(index, 1));
        }
        writer.remove_from(LogIndex(5));
        writer.put(entry(5, 2));
        let write = writer.take(LogIndex(2)).expect("entries wait");
        assert_eq!(indexes(&write), [(3, 1), (4, 1), (5, 2)]);
        assert_eq!(write.remove_from, Some(LogIndex(5)));
        assert_eq!(write.commit, Some(LogIndex(2)));
    }

    #[test]
    fn a_pending_run_of_no_ops_is_divided_where_it_is_replaced_or_removed() {
        let mut writer = LogWriter::default();
        writer.put_all(&Entries::from_records(vec![Record::noops(Entry::clone(&entry(3, 1)), LogIndex(9))]));
        writer.put(entry(5, 2));
        writer.remove_from(LogIndex(8));
        let write = writer.take(LogIndex::ZERO).expect("entries wait");
        assert_eq!(indexes(&write), [(3, 1), (4, 1), (5, 2), (6, 1), (7, 1)]);
    }

    fn indexes(write: &Write) -> Vec<(u64, u64)> {
        write.entries.iter().map(|entry| (entry.index.0, entry.ballot.round)).collect()
    }

    #[test]
    fn a_write_has_one_entry_per_index_in_order_and_shares_the_list_of_a_lone_message() {
        let mut writer = LogWriter::default();
        let message: Entries = [entry(3, 1), entry(4, 1), entry(6, 1)].into_iter().collect();
        writer.put_all(&message);
        let write = writer.take(LogIndex::ZERO).expect("entries wait");
        assert!(std::ptr::eq(&*write.entries, &*message));

        writer.put_all(&message);
        writer.put(entry(7, 1));
        writer.put(entry(5, 2));
        writer.put(entry(4, 2));
        writer.put_all(&[entry(7, 3), entry(8, 3)].into_iter().collect());
        let write = writer.take(LogIndex::ZERO).expect("entries wait");
        assert_eq!(indexes(&write), [(3, 1), (4, 2), (5, 2), (6, 1), (7, 3), (8, 3)]);
    }

    #[test]
    fn a_message_depends_on_the_pending_write_or_on_the_last_one() {
        let mut writer = LogWriter::default();
        assert_eq!(writer.dependency(), WriteId(0));
        writer.put(entry(1, 1));
        assert_eq!(writer.dependency(), WriteId(1));
        writer.take(LogIndex::ZERO);
        assert_eq!(writer.dependency(), WriteId(1));
    }
}
