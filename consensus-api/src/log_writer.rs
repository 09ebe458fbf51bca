//! Collects changes to the log into one atomic write, and tracks the writes in flight.
//!
//! ```text
//!   put · remove_from · set_hard_state          take                persisted(w3)
//!   ───────────────────────────────────▶ pending ────▶ in flight: w3 w4 w5 ────▶ w4 w5
//! ```
//!
//! An entry is durable once its *latest* write is. In Raft, index 5 may be written under term 2 (w3), overwritten under
//! term 3 (w4), and written again by term 2's successor. The completion of w3 says nothing about the later writes.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::entry::{Entries, SharedEntry};
use crate::ids::{LogIndex, WriteId};
use crate::log_store::Write;

/// An engine's pending write and its writes in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogWriter {
    last_taken: WriteId,
    hard_state: Option<Bytes>,
    remove_from: Option<LogIndex>,
    // The pending entries, in order: first those of a whole message, if they came before all others.
    received: Option<Entries>,
    puts: Vec<SharedEntry>,
    // The writes in flight that contain entries, each with the first index.
    in_flight: VecDeque<(WriteId, LogIndex)>,
}

impl LogWriter {
    pub fn set_hard_state(&mut self, hard_state: Bytes) {
        self.hard_state = Some(hard_state);
    }

    /// Writes an entry, in place of the one at its index.
    #[inline]
    pub fn put(&mut self, entry: SharedEntry) {
        let received = self.received.as_ref().and_then(|received| received.last());
        if self.puts.last().or(received).is_none_or(|last| last.index < entry.index) {
            return self.puts.push(entry);
        }
        self.put_anywhere(entry);
    }

    fn put_anywhere(&mut self, entry: SharedEntry) {
        self.copy_received();
        match self.puts.binary_search_by_key(&entry.index, |put| put.index) {
            Ok(at) => self.puts[at] = entry,
            Err(at) => self.puts.insert(at, entry),
        }
    }

    /// Writes the entries of a message. If nothing else is pending, the write shares their list.
    pub fn put_all(&mut self, entries: &Entries) {
        if self.received.is_none() && self.puts.is_empty() && !entries.is_empty() {
            self.received = Some(entries.clone());
        } else {
            entries.iter().for_each(|entry| self.put(entry.clone()));
        }
    }

    fn copy_received(&mut self) {
        if let Some(received) = self.received.take() {
            self.puts.splice(..0, received.iter().cloned());
        }
    }

    /// Removes every entry from `index` on, including pending ones.
    pub fn remove_from(&mut self, index: LogIndex) {
        self.copy_received();
        self.puts.truncate(self.puts.partition_point(|put| put.index < index));
        self.remove_from = Some(self.remove_from.map_or(index, |earlier| earlier.min(index)));
    }

    /// The write that contains the changes made from now on.
    pub fn next_write(&self) -> WriteId {
        WriteId(self.last_taken.0 + 1)
    }

    /// The write that makes all changes so far durable. A message that depends on them must wait for it.
    pub fn dependency(&self) -> WriteId {
        if self.is_pending() { self.next_write() } else { self.last_taken }
    }

    #[inline]
    pub fn is_pending(&self) -> bool {
        self.first_pending().is_some() || self.hard_state.is_some() || self.remove_from.is_some()
    }

    #[inline]
    fn first_pending(&self) -> Option<LogIndex> {
        let received = self.received.as_ref().and_then(|received| received.first());
        received.or(self.puts.first()).map(|entry| entry.index)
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
            entries: self.received.take().unwrap_or_else(|| self.puts.drain(..).collect()),
            commit: Some(commit),
        }
    }

    /// Marks every write up to `write` as durable.
    pub fn persisted(&mut self, write: WriteId) {
        assert!(write <= self.last_taken, "{write} completed, but only {} was taken", self.last_taken);
        while self.in_flight.front().is_some_and(|(first, _)| *first <= write) {
            self.in_flight.pop_front();
        }
    }

    /// The first index that is not durable yet, if any. Later ones may be written again, so none of them counts as
    /// durable.
    pub fn first_volatile(&self) -> Option<LogIndex> {
        self.in_flight.iter().map(|(_, first)| *first).chain(self.first_pending()).min()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use std::sync::Arc;

    use super::*;
    use crate::entry::{Entry, Payload};
    use crate::ids::{Ballot, NodeId};
    use crate::time::LogTime;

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
