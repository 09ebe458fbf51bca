//! The list of entries in a message or a write.
//!
//! The list keeps a run of no-ops as one [`Record`]. It also dereferences to a slice with one entry for each index,
//! which is built on first use. Code that handles every write or message uses the list's own methods instead, because
//! they take constant time for a run.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec;
use crate::entry::SharedEntry;
use crate::ids::LogIndex;
use crate::record::{Record, records};

/// The maximum number of records to preallocate. The decoder knows only the number of entries, which may be far higher
/// than the number of records.
const RECORDS_RESERVED_MAX: usize = 256;

/// An immutable list of entries in order of index. A clone copies no entry, so a write and the messages to all peers
/// share one list. Two lists are equal if they have the same entries, however these are divided into records.
#[derive(Clone, Default)]
pub struct Entries {
    // Empty if there are runs.
    plain: Arc<[SharedEntry]>,
    with_runs: Option<Arc<WithRuns>>,
}

struct WithRuns {
    records: Vec<Record>,
    expanded: OnceLock<Vec<SharedEntry>>,
}

impl Entries {
    /// Creates a list from records in order of index.
    pub fn from_records(records: Vec<Record>) -> Entries {
        if !records.iter().any(Record::is_run) {
            return records.into_iter().map(Record::into_first).collect();
        }
        Entries { plain: Arc::default(), with_runs: Some(Arc::new(WithRuns { records, expanded: OnceLock::new() })) }
    }

    /// Returns the records of the list if it has runs, and no records otherwise.
    #[inline]
    fn held_records(&self) -> &[Record] {
        self.with_runs.as_ref().map_or(&[], |list| &list.records)
    }

    /// Returns the records in which the entries are sent and stored.
    pub fn records(&self) -> impl Iterator<Item = Record> + '_ {
        records(&self.plain).chain(self.held_records().iter().cloned())
    }

    /// Returns each entry with its own index. For a run of no-ops, returns only the first entry, with the run's last
    /// index.
    #[inline]
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = (&SharedEntry, LogIndex)> {
        let runs = self.held_records().iter().map(|record| (record.first(), record.last_index()));
        self.plain.iter().map(|entry| (entry, entry.index)).chain(runs)
    }

    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.plain.len() + self.held_records().iter().map(Record::count).sum::<usize>()
    }

    /// Returns whether the list has no entry.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.with_runs.is_none()
    }

    /// Returns the first entry.
    #[inline]
    pub fn first(&self) -> Option<&SharedEntry> {
        self.plain.first().or_else(|| self.held_records().first().map(Record::first))
    }

    /// Returns the index of the last entry.
    #[inline]
    pub fn last_index(&self) -> Option<LogIndex> {
        self.ranges().next_back().map(|(_, last)| last)
    }

    /// Returns the sum of the [sizes](crate::Entry::size_bytes) of the entries.
    pub fn size_bytes(&self) -> usize {
        crate::entry::total_size_bytes(&self.plain) + self.held_records().iter().map(Record::size_bytes).sum::<usize>()
    }
}

impl Deref for Entries {
    type Target = [SharedEntry];

    #[inline]
    fn deref(&self) -> &[SharedEntry] {
        let Some(list) = &self.with_runs else { return &self.plain };
        list.expanded.get_or_init(|| list.records.iter().cloned().flat_map(Record::into_entries).collect())
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        self.len() == other.len() && (self.ranges().eq(other.ranges()) || **self == **other)
    }
}

impl Eq for Entries {}

impl Hash for Entries {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entries").field(&&**self).finish()
    }
}

impl From<Vec<SharedEntry>> for Entries {
    fn from(entries: Vec<SharedEntry>) -> Entries {
        Entries { plain: entries.into(), with_runs: None }
    }
}

impl FromIterator<SharedEntry> for Entries {
    fn from_iter<I: IntoIterator<Item = SharedEntry>>(entries: I) -> Entries {
        Entries { plain: entries.into_iter().collect(), with_runs: None }
    }
}

impl<'a> IntoIterator for &'a Entries {
    type Item = &'a SharedEntry;
    type IntoIter = std::slice::Iter<'a, SharedEntry>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The encoding is the number of entries, followed by the records.
impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut parts = serializer.serialize_tuple(1 + self.records().count())?;
        parts.serialize_element(&self.len())?;
        self.records().try_for_each(|record| parts.serialize_element(&record))?;
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries, D::Error> {
        deserializer.deserialize_tuple(1 + codec::ITEMS_MAX, EntriesVisitor)
    }
}

struct EntriesVisitor;

impl<'de> Visitor<'de> for EntriesVisitor {
    type Value = Entries;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of entries, and their records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Entries, A::Error> {
        let count: usize = parts.next_element()?.ok_or_else(|| Error::invalid_length(0, &self))?;
        let (mut records, mut missing) = (Vec::with_capacity(count.min(RECORDS_RESERVED_MAX)), count);
        while missing > 0 {
            codec::claim_items(1)?;
            let record: Record = parts.next_element()?.ok_or_else(|| Error::invalid_length(records.len(), &self))?;
            missing = missing
                .checked_sub(record.count())
                .ok_or_else(|| Error::custom("a run of no-ops exceeds the number of entries"))?;
            records.push(record);
        }
        Ok(Entries::from_records(records))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used)]

    use super::*;
    use crate::entry::{Entry, Payload};
    use crate::ids::Ballot;
    use crate::time::LogTime;

    fn entry(index: u64, payload: Payload) -> Entry {
        Entry { index: LogIndex(index), ballot: Ballot::ZERO, log_time: LogTime::default(), payload }
    }

    fn tick_and_run() -> Entries {
        let tick = Arc::new(entry(1, Payload::Tick)).into();
        Entries::from_records(vec![tick, Record::noops(entry(2, Payload::Noop), LogIndex(4000))])
    }

    #[test]
    fn a_list_with_a_run_equals_the_list_of_its_entries() {
        let payload = |index| if index == 1 { Payload::Tick } else { Payload::Noop };
        let plain: Entries = (1..=4000).map(|index| Arc::new(entry(index, payload(index)))).collect();
        let summary = |list: &Entries| (list.len(), list.first().cloned(), list.last_index(), list.size_bytes());
        assert_eq!(summary(&tick_and_run()), summary(&plain));
        assert_eq!(codec::encode(&tick_and_run()), codec::encode(&plain));
        assert_eq!(tick_and_run(), plain);
        assert_ne!(tick_and_run(), plain[1..].to_vec().into());
    }

    #[test]
    fn a_run_is_sent_and_compared_without_being_expanded() {
        let sent = tick_and_run();
        let received: Entries = codec::decode(&codec::encode(&sent).expect("encodes")).expect("decodes");
        assert!(sent == received);
        for list in [sent, received] {
            assert!(list.with_runs.is_some_and(|list| list.expanded.get().is_none()));
        }
    }
}
