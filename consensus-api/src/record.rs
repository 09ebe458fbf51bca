//! Records: the units in which entries are held, sent and stored. A run of no-ops is one record, and so is every other
//! entry.

use std::fmt;
use std::sync::Arc;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Entry, Payload, SharedEntry};
use crate::ids::LogIndex;

/// The maximum number of entries in a record. A longer run of no-ops takes several records.
pub const RECORD_ENTRIES_MAX: usize = 4096;

/// An entry, or consecutive no-ops with the same ballot and log time.
///
/// ```text
///   entries   7 command │ 8 no-op   9 no-op   …   4102 no-op │ 4103 command
///   records   7         │ 8, and 4094 more                   │ 4103
/// ```
///
/// Multi-Paxos proposes up to α no-ops for a membership change ("Paxos Made Simple" §3). A run takes about as many
/// bytes as one entry in a message, in the log store and in the cache. Some work is still done for each index: the
/// log's hash covers every entry, and two lists of entry sizes have an element for each.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    first: SharedEntry,
    // The number of no-ops after the first one.
    following: u16,
}

/// Divides entries into as few records as possible, in their order.
pub fn records(entries: &[SharedEntry]) -> impl Iterator<Item = Record> + '_ {
    let runs = entries.chunk_by(|before, after| continues_run(before, after));
    let runs = runs.flat_map(|run| run.chunks(RECORD_ENTRIES_MAX));
    // The cast is exact: RECORD_ENTRIES_MAX fits.
    runs.map(|run| Record { first: run[0].clone(), following: (run.len() - 1) as u16 })
}

#[inline]
fn continues_run(before: &Entry, after: &Entry) -> bool {
    matches!((&before.payload, &after.payload), (Payload::Noop, Payload::Noop))
        && before.index.0.checked_add(1) == Some(after.index.0)
        && (before.ballot, before.log_time) == (after.ballot, after.log_time)
}

impl From<SharedEntry> for Record {
    #[inline]
    fn from(first: SharedEntry) -> Record {
        Record { first, following: 0 }
    }
}

impl Record {
    /// Creates a run of no-ops from `first` to the index `last`.
    ///
    /// # Panics
    /// If `first` is not a no-op, or if the run does not have 1 to [`RECORD_ENTRIES_MAX`] entries.
    pub fn noops(first: Entry, last: LogIndex) -> Record {
        let following = last.0.checked_sub(first.index.0).filter(|count| *count < RECORD_ENTRIES_MAX as u64);
        let Some(following) = following.filter(|_| first.payload == Payload::Noop) else {
            panic!("{first:?} cannot begin a run of no-ops through {last}")
        };
        Record { first: Arc::new(first), following: following as u16 }
    }

    /// Returns the first entry. The other entries differ from it only in their index.
    #[inline]
    pub fn first(&self) -> &SharedEntry {
        &self.first
    }

    /// Returns the index of the last entry.
    #[inline]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.first.index.0 + u64::from(self.following))
    }

    /// Returns the number of entries, which is at least one.
    #[inline]
    pub fn count(&self) -> usize {
        usize::from(self.following) + 1
    }

    /// Returns whether the record has several entries. They are then all no-ops.
    #[inline]
    pub fn is_run(&self) -> bool {
        self.following > 0
    }

    /// Returns the sum of the [sizes](Entry::size_bytes) of the entries.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.count() * self.first.size_bytes()
    }

    /// Returns the entry at `index`.
    ///
    /// # Panics
    /// If the record does not contain `index`.
    #[inline]
    pub fn entry_at(&self, index: LogIndex) -> SharedEntry {
        if index == self.first.index {
            return self.first.clone();
        }
        assert!(self.first.index < index && index <= self.last_index(), "{index} is not in {self:?}");
        Arc::new(Entry { index, ..Entry::clone(&self.first) })
    }

    /// Returns the entries `first..=last` as a record.
    ///
    /// # Panics
    /// If the range is empty, or if the record does not contain it.
    pub fn slice(&self, first: LogIndex, last: LogIndex) -> Record {
        assert!(first <= last && last <= self.last_index(), "{first} to {last} are not in {self:?}");
        Record { first: self.entry_at(first), following: (last.0 - first.0) as u16 }
    }

    /// Removes and returns the entries at or above `index`. Returns `None` and changes nothing if either part would be
    /// empty.
    pub fn split_off(&mut self, index: LogIndex) -> Option<Record> {
        let (first, last) = (self.first.index, self.last_index());
        (first < index && index <= last).then(|| {
            let rest = self.slice(index, last);
            self.following = (index.0 - first.0 - 1) as u16;
            rest
        })
    }

    /// Returns the first entry, and drops the others.
    #[inline]
    pub fn into_first(self) -> SharedEntry {
        self.first
    }

    /// Returns the entries in order of index.
    pub fn into_entries(self) -> impl Iterator<Item = SharedEntry> {
        (self.first.index.0..=self.last_index().0).map(move |index| self.entry_at(LogIndex(index)))
    }
}

/// The encoding is the first entry. Only a no-op is followed by the number of further entries.
impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_noop = matches!(self.first.payload, Payload::Noop);
        let mut parts = serializer.serialize_tuple(1 + usize::from(is_noop))?;
        parts.serialize_element(&self.first)?;
        if is_noop {
            parts.serialize_element(&self.following)?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        deserializer.deserialize_tuple(2, RecordVisitor)
    }
}

struct RecordVisitor;

impl<'de> Visitor<'de> for RecordVisitor {
    type Value = Record;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an entry, or a run of no-ops")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Record, A::Error> {
        let first: SharedEntry = parts.next_element()?.ok_or_else(|| Error::invalid_length(0, &self))?;
        if !matches!(first.payload, Payload::Noop) {
            return Ok(first.into());
        }
        let following: u16 = parts.next_element()?.ok_or_else(|| Error::invalid_length(1, &self))?;
        if usize::from(following) >= RECORD_ENTRIES_MAX || first.index.0.checked_add(following.into()).is_none() {
            return Err(Error::custom("a run of no-ops is too long"));
        }
        // A run may be expanded later, so a few bytes could otherwise take memory without bound.
        crate::codec::claim_items(following.into())?;
        Ok(Record { first, following })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use super::*;
    use crate::codec::{self, CodecError};
    use crate::entries::Entries;
    use crate::ids::{Ballot, NodeId};
    use crate::time::LogTime;

    fn noop(index: u64) -> Entry {
        let ballot = Ballot::new(1, NodeId(1));
        Entry { index: LogIndex(index), ballot, log_time: LogTime::default(), payload: Payload::Noop }
    }

    fn shared(entries: impl IntoIterator<Item = Entry>) -> Entries {
        entries.into_iter().map(Arc::new).collect()
    }

    fn ranges(entries: &Entries) -> Vec<(u64, u64)> {
        assert_eq!(codec::decode(&codec::encode(entries).unwrap()).as_ref(), Ok(entries));
        entries.records().map(|record| (record.first().index.0, record.last_index().0)).collect()
    }

    #[test]
    fn a_run_ends_at_a_hole_and_at_another_ballot_time_or_payload() {
        let others = [
            Entry { ballot: Ballot::new(2, NodeId(1)), ..noop(3) },
            Entry { log_time: LogTime { millis: 1 }, ..noop(3) },
            Entry { payload: Payload::Tick, ..noop(3) },
        ];
        for other in others {
            assert_eq!(ranges(&shared([noop(1), noop(2), other, noop(4), noop(5)])), [(1, 2), (3, 3), (4, 5)]);
        }
        assert_eq!(ranges(&shared([1, 2, 4, 5].map(noop))), [(1, 2), (4, 5)]);
        assert_eq!(ranges(&Entries::default()), []);
    }

    #[test]
    fn a_long_run_takes_a_few_bytes() {
        let entries = shared((1..=5000).map(noop));
        assert_eq!(ranges(&entries), [(1, 4096), (4097, 5000)]);
        assert!(codec::encoded_bytes(&entries).unwrap() < 40);
    }

    #[test]
    fn runs_cannot_expand_without_bound() {
        let is_invalid = |count: u64, runs: Vec<(u64, u16)>| {
            let runs: Vec<_> = runs.into_iter().map(|(first, following)| (noop(first), following)).collect();
            let mut payload = Vec::new();
            codec::encode_payload(&count, &mut payload).unwrap();
            for run in runs.iter().cycle().take(1000) {
                codec::encode_payload(run, &mut payload).unwrap();
            }
            matches!(codec::decode_payload::<Entries>(&payload), Err(CodecError::Invalid(_)))
        };
        assert!(!is_invalid(10_000, vec![(1, 9)]));
        assert!(is_invalid(9_999, vec![(1, 9)]), "more entries than announced");
        assert!(is_invalid(4_096_000, vec![(1, 4095)]), "too much memory");
        assert!(is_invalid(4097, vec![(1, 4096)]), "too long");
        assert!(is_invalid(2, vec![(u64::MAX, 1)]), "beyond the last index");
    }
}
