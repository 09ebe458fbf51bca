//! Recent entries in memory, bounded in bytes. Older entries are read from the log store.
//!
//! Multi-Paxos fills slots in any order, so the cache is a list of segments of consecutive entries. There is nearly
//! always one segment, and lookups and appends take constant time. A run of no-ops stays one [`Record`] until a part of
//! it is replaced or removed.

use std::collections::VecDeque;

use consensus_api::{Entries, LogIndex, Record, SharedEntry};

use crate::record_list::split_before;

/// A cache of entries by index, which tracks their total size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EntryCache {
    // Non-empty and in order, with at least one missing index between neighbours.
    segments: Vec<Segment>,
    bytes: usize,
}

/// The entries `first..end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Segment {
    first: LogIndex,
    end: LogIndex,
    records: VecDeque<Record>,
}

impl Segment {
    fn of(record: Record) -> Segment {
        Segment { first: record.first().index, end: record.last_index().next(), records: VecDeque::from([record]) }
    }

    #[inline]
    fn push_back(&mut self, record: Record) {
        self.end = record.last_index().next();
        self.records.push_back(record);
    }

    /// Returns the position of the record that contains `index`. A search is needed only if runs are involved.
    fn position(&self, index: LogIndex) -> usize {
        let guess = self.records.len().checked_sub((self.end.0 - index.0) as usize);
        let is_right = |at: &usize| self.records.get(*at).is_none_or(|record| record.first().index == index);
        guess.filter(is_right).unwrap_or_else(|| self.records.partition_point(|record| record.last_index() < index))
    }
}

impl EntryCache {
    /// Returns the segment that contains `index`, or the position at which to insert a new segment.
    fn find(&self, index: LogIndex) -> Result<usize, usize> {
        match self.segments.last() {
            Some(last) if index >= last.end => Err(self.segments.len()),
            Some(last) if index >= last.first => Ok(self.segments.len() - 1),
            _ => {
                let at = self.segments.partition_point(|segment| segment.end <= index);
                if self.segments.get(at).is_some_and(|segment| segment.first <= index) { Ok(at) } else { Err(at) }
            }
        }
    }

    /// Returns the entry at `index`, if it is in memory.
    pub fn get(&self, index: LogIndex) -> Option<SharedEntry> {
        let segment = &self.segments[self.find(index).ok()?];
        Some(segment.records[segment.position(index)].entry_at(index))
    }

    /// Adds an entry, or replaces the entry at its index.
    #[inline]
    pub fn insert(&mut self, entry: SharedEntry) {
        self.insert_record(entry.into());
    }

    /// Adds the entries of a record, replacing any entries at their indexes.
    #[inline]
    pub fn insert_record(&mut self, record: Record) {
        let index = record.first().index;
        self.bytes += record.size_bytes();
        match self.segments.last_mut() {
            Some(last) if index == last.end => last.push_back(record),
            Some(last) if index < last.end => record.into_entries().for_each(|entry| self.insert_anywhere(entry)),
            _ => self.segments.push(Segment::of(record)),
        }
    }

    /// Adds entries, replacing any entries at their indexes.
    pub fn insert_all(&mut self, entries: &Entries) {
        entries.records().for_each(|record| self.insert_record(record));
    }

    /// Inserts an entry at any index. The caller has already counted its size.
    fn insert_anywhere(&mut self, entry: SharedEntry) {
        let index = entry.index;
        let at = match self.find(index) {
            Ok(at) => {
                let segment = &mut self.segments[at];
                split_before(&mut segment.records, index.next());
                let position = split_before(&mut segment.records, index);
                self.bytes -= std::mem::replace(&mut segment.records[position], entry.into()).size_bytes();
                return;
            }
            Err(at) => at,
        };
        let follows = at > 0 && self.segments[at - 1].end == index;
        let precedes = self.segments.get(at).is_some_and(|segment| segment.first == index.next());
        if follows {
            self.segments[at - 1].push_back(entry.into());
            if precedes {
                let mut next = self.segments.remove(at);
                self.segments[at - 1].records.append(&mut next.records);
                self.segments[at - 1].end = next.end;
            }
        } else if precedes {
            self.segments[at].records.push_front(entry.into());
            self.segments[at].first = index;
        } else {
            self.segments.insert(at, Segment::of(entry.into()));
        }
    }

    /// Removes every entry from `index` on.
    pub fn remove_from(&mut self, index: LogIndex) {
        while let Some(segment) = self.segments.last_mut().filter(|segment| segment.end > index) {
            let keep = split_before(&mut segment.records, index.max(segment.first));
            self.bytes -= segment.records.drain(keep..).map(|record| record.size_bytes()).sum::<usize>();
            segment.end = index;
            if keep == 0 {
                self.segments.pop();
            }
        }
    }

    /// Removes and returns the first record, if it begins below `end`. From a run, it takes only entries below `end`,
    /// and only enough to reach `bytes`, which must not be zero.
    #[inline]
    fn pop_front(&mut self, end: LogIndex, bytes: usize) -> Option<Record> {
        let segment = self.segments.first_mut().filter(|segment| segment.first < end)?;
        if let Some(run) = segment.records.front().filter(|record| record.is_run()) {
            let count = bytes.div_ceil(run.first().size_bytes()).min(run.count());
            split_before(&mut segment.records, end.min(LogIndex(segment.first.0 + count as u64)));
        }
        let record = segment.records.pop_front()?;
        segment.first = record.last_index().next();
        self.bytes -= record.size_bytes();
        if segment.records.is_empty() {
            self.segments.remove(0);
        }
        Some(record)
    }

    /// Removes and returns the entries from `first` up to `last` or the first gap, and stops once their size reaches
    /// `bytes_max`. Returns nothing unless the cache begins at `first`.
    pub fn pop_run(&mut self, first: LogIndex, last: LogIndex, bytes_max: usize) -> Vec<Record> {
        let Some(segment) = self.segments.first().filter(|segment| segment.first == first && first <= last) else {
            return Vec::new();
        };
        let (end, before) = (segment.end.min(last.next()), self.bytes);
        let mut popped = Vec::with_capacity(segment.position(end));
        while before - self.bytes < bytes_max
            && let Some(record) = self.pop_front(end, bytes_max - (before - self.bytes))
        {
            popped.push(record);
        }
        popped
    }

    /// Removes the oldest entries below `keep_from` until at most `bytes_max` remain. Keeps all entries from
    /// `keep_from` on; the caller limits those.
    pub fn evict(&mut self, bytes_max: usize, keep_from: LogIndex) {
        while self.bytes > bytes_max && self.pop_front(keep_from, self.bytes - bytes_max).is_some() {}
    }

    /// Returns the cached entries from `first` to at most `last`, up to `bytes_max`. Stops at the first gap, and
    /// returns at least one entry if `first` is cached.
    pub fn run(&self, first: LogIndex, last: LogIndex, bytes_max: usize) -> Entries {
        let Ok(at) = self.find(first) else { return Entries::default() };
        let segment = &self.segments[at];
        let (mut records, mut next, mut free_bytes) = (Vec::new(), first, bytes_max);
        for record in segment.records.range(segment.position(first)..) {
            let entry_bytes = record.first().size_bytes();
            let fitting = (free_bytes / entry_bytes).clamp(usize::from(next == first), record.count());
            let through = LogIndex(next.0 + fitting as u64).previous().min(last).min(record.last_index());
            if next < record.first().index || through < next {
                break;
            }
            let part = record.slice(next, through);
            (next, free_bytes) = (through.next(), free_bytes.saturating_sub(part.size_bytes()));
            records.push(part);
        }
        Entries::from_records(records)
    }

    /// Works like [`run`](Self::run), but keeps the list in `recent`, so that peers that need the same entries share
    /// it. The caller may initialize `recent` with the entries that it has just written.
    pub fn shared_run(
        &self,
        (first, last): (LogIndex, LogIndex),
        bytes_max: usize,
        recent: &mut Option<Entries>,
    ) -> Entries {
        let is_same = |entries: &Entries| {
            let count = (last.0 + 1).saturating_sub(first.0);
            entries.len() as u64 == count && entries.first().is_some_and(|entry| entry.index == first)
        };
        match recent {
            Some(entries) if is_same(entries) => entries.clone(),
            _ => recent.insert(self.run(first, last, bytes_max)).clone(),
        }
    }

    /// Returns the total size of the cached entries, in bytes.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use consensus_api::{Ballot, Data, Entry, LogTime, NodeId, Payload, RequestId};
    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64, round: u64) -> SharedEntry {
        let data = Data::from(vec![0; (round * 10) as usize]);
        let payload = Payload::Command { id: RequestId::default(), data };
        let ballot = Ballot::new(round, NodeId(1));
        Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime::default(), payload })
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u64, u64),
        RemoveFrom(u64),
        Evict(usize, u64),
        PopRun(u64, u64, usize),
        InsertAll(u64, u64, u64),
        InsertNoops(u64, u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (1_u64..24, 1_u64..4).prop_map(|(index, round)| Step::Insert(index, round)),
            1 => (1_u64..24).prop_map(Step::RemoveFrom),
            1 => (0_usize..600, 1_u64..24).prop_map(|(bytes, keep)| Step::Evict(bytes, keep)),
            1 => (1_u64..5, 0_u64..9, 0_usize..300).prop_map(|(first, last, bytes)| Step::PopRun(first, last, bytes)),
            2 => (1_u64..20, 0_u64..4, 1_u64..4).prop_map(|(first, count, step)| Step::InsertAll(first, count, step)),
            4 => (1_u64..24, 0_u64..8).prop_map(|(first, following)| Step::InsertNoops(first, first + following)),
        ]
    }

    /// The specification of [`EntryCache::run`].
    fn run_of(plain: &BTreeMap<u64, SharedEntry>, first: u64, last: u64, bytes_max: usize) -> Vec<SharedEntry> {
        let (mut run, mut bytes) = (Vec::new(), 0);
        for index in first..=last {
            let Some(entry) = plain.get(&index) else { break };
            bytes += entry.size_bytes();
            if bytes > bytes_max && !run.is_empty() {
                break;
            }
            run.push(entry.clone());
        }
        run
    }

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(steps in prop::collection::vec(step(), 0..60)) {
            let (mut cache, mut plain) = (EntryCache::default(), BTreeMap::new());
            let weight = |plain: &BTreeMap<u64, SharedEntry>| plain.values().map(|entry| entry.size_bytes()).sum::<usize>();
            for step in steps {
                match step {
                    Step::Insert(index, round) => {
                        cache.insert(entry(index, round));
                        plain.insert(index, entry(index, round));
                    }
                    Step::RemoveFrom(index) => {
                        cache.remove_from(LogIndex(index));
                        plain.retain(|at, _| *at < index);
                    }
                    Step::Evict(bytes_max, keep_from) => {
                        cache.evict(bytes_max, LogIndex(keep_from));
                        while weight(&plain) > bytes_max && plain.keys().next().is_some_and(|at| *at < keep_from) {
                            plain.pop_first();
                        }
                    }
                    Step::PopRun(first, last, bytes_max) => {
                        let popped = cache.pop_run(LogIndex(first), LogIndex(last), bytes_max);
                        let (mut expected, mut bytes) = (Vec::new(), 0);
                        for index in first..=last {
                            let is_next = bytes < bytes_max && plain.keys().next() == Some(&index);
                            let Some((_, entry)) = is_next.then(|| plain.pop_first()).flatten() else { break };
                            bytes += entry.size_bytes();
                            expected.push(entry);
                        }
                        prop_assert_eq!(Entries::from_records(popped).to_vec(), expected);
                    }
                    Step::InsertAll(first, count, step) => {
                        let entries: Vec<_> = (0..count).map(|at| entry(first + at * step, step)).collect();
                        cache.insert_all(&entries.clone().into());
                        plain.extend(entries.into_iter().map(|entry| (entry.index.0, entry)));
                    }
                    Step::InsertNoops(first, last) => {
                        let first = Entry { payload: Payload::Noop, ..Entry::clone(&entry(first, 1)) };
                        let run = Record::noops(first, LogIndex(last));
                        cache.insert_record(run.clone());
                        plain.extend(run.into_entries().map(|entry| (entry.index.0, entry)));
                    }
                }
                prop_assert_eq!(cache.size_bytes(), weight(&plain));
                for index in 0..32 {
                    prop_assert_eq!(cache.get(LogIndex(index)), plain.get(&index).cloned());
                    let run = cache.run(LogIndex(index), LogIndex(20), 300);
                    prop_assert_eq!(run.to_vec(), run_of(&plain, index, 20, 300));
                }
            }
        }
    }
}
