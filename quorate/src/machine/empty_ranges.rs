//! Lets scans of the records skip the ranges whose keys were all deleted.
//!
//! An LSM tree keeps a tombstone for each deleted key until a compaction, and a scan steps over each of them. A queue
//! that lists and deletes its first key would get slower with every operation. So a step of a scan that was slow is
//! remembered as an empty range, and a put splits the range that contains its key. The clock decides only what is
//! remembered, and never what a scan returns.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{StoreError, Table, TableBatch, TableRead, Tables, Visit};
use parking_lot::Mutex;
use runtime::time::Instant;

use super::tables::RECORDS;

/// A step takes this long for a few dozen tombstones.
const SLOW_STEP: Duration = Duration::from_micros(20);
const RANGES_MAX: usize = 1024;
/// A scan learns nothing if more keys than this were put since its view was taken.
const RECENT_PUTS_MAX: usize = 4096;

/// The end of a range, which is excluded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn of(key: Option<&[u8]>) -> End {
        key.map_or(End::Open, |key| End::Before(Bytes::copy_from_slice(key)))
    }

    fn key(&self) -> Option<&[u8]> {
        if let End::Before(key) = self { Some(key) } else { None }
    }

    fn is_above(&self, key: &[u8]) -> bool {
        self.key().is_none_or(|end| key < end)
    }
}

/// Disjoint ranges by their first keys, each with its end and the time that a scan saves.
#[derive(Clone, Debug, Default)]
struct Ranges(BTreeMap<Bytes, (End, Duration)>);

impl Ranges {
    fn containing(&self, key: &[u8]) -> Option<(&Bytes, &(End, Duration))> {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back().filter(|(_, (end, _))| end.is_above(key))
    }

    /// Adds a range, and joins it with those that it touches.
    fn add(&mut self, mut start: Bytes, (mut end, mut cost): (End, Duration)) {
        while let Some((first, _)) =
            self.0.range::<[u8], _>((Unbounded, end.key().map_or(Unbounded, Included))).next_back()
            && self.0[first].0.key().is_none_or(|other_end| *other_end >= *start)
            && let Some((first, other)) = self.0.remove_entry(&first.clone())
        {
            (start, end, cost) = (start.min(first), end.max(other.0), cost + other.1);
        }
        self.0.insert(start, (end, cost));
        self.evict();
    }

    /// Removes a key from its range. Each part keeps half of the saving, and is dropped if that is small. Otherwise each
    /// key that is appended to a queue would leave a range behind.
    fn split(&mut self, key: &[u8]) {
        let Some((start, (end, cost))) = self.containing(key).map(|(start, range)| (start.clone(), range.clone()))
        else {
            return;
        };
        self.0.remove(&start);
        let parts = [(start, End::of(Some(key))), ([key, &[0]].concat().into(), end)];
        for (start, end) in parts.into_iter().filter(|(start, end)| end.is_above(start) && cost / 2 >= SLOW_STEP) {
            self.0.insert(start, (end, cost / 2));
        }
        self.evict();
    }

    fn evict(&mut self) {
        if self.0.len() > RANGES_MAX
            && let Some(cheapest) = self.0.iter().min_by_key(|(_, (_, cost))| *cost).map(|(start, _)| start.clone())
        {
            self.0.remove(&cheapest);
        }
    }
}

/// The known empty ranges of one node's records. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct EmptyRanges(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// A view keeps the ranges of its time, since it still has the keys that were deleted later.
    ranges: Arc<Ranges>,
    recent_puts: VecDeque<Bytes>,
    /// The number of puts that have begun, and of those that a new view is sure to have.
    puts: u64,
    visible_puts: u64,
}

impl EmptyRanges {
    /// Returns tables that use and maintain the ranges. Every write must pass through them.
    pub(crate) fn over(&self, tables: Arc<dyn Tables>) -> Arc<dyn Tables> {
        Arc::new(Skipping { tables, empty: self.clone() })
    }

    /// Forgets all ranges, and learns none until the next write. Call it before the tables are replaced.
    pub(super) fn clear(&self) {
        let state = &mut *self.0.lock();
        // That counts as the put of an unknown key.
        (state.ranges, state.recent_puts, state.puts) = (Arc::default(), VecDeque::new(), state.puts + 1);
    }
}

impl State {
    fn begin_put(&mut self, key: &Bytes) {
        if self.ranges.containing(key).is_some() {
            Arc::make_mut(&mut self.ranges).split(key);
        }
        if self.recent_puts.len() == RECENT_PUTS_MAX {
            self.recent_puts.pop_front();
        }
        self.recent_puts.push_back(key.clone());
        self.puts += 1;
    }

    /// Adds the ranges that a view has found, without the keys that it may have missed.
    fn learn(&mut self, mut found: Ranges, visible_puts: u64) {
        let missed = usize::try_from(self.puts - visible_puts).unwrap_or(usize::MAX);
        let Some(first_missed) = self.recent_puts.len().checked_sub(missed) else { return };
        self.recent_puts.range(first_missed..).for_each(|key| found.split(key));
        found.0.into_iter().for_each(|(start, range)| Arc::make_mut(&mut self.ranges).add(start, range));
    }
}

struct Skipping {
    tables: Arc<dyn Tables>,
    empty: EmptyRanges,
}

impl TableRead for Skipping {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.tables.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.tables.scan(table, start, end, visit)
    }
}

impl Tables for Skipping {
    fn view(&self) -> Box<dyn TableRead + '_> {
        let state = self.empty.0.lock();
        let findings = Findings { empty: &self.empty, visible_puts: state.visible_puts, ranges: RefCell::default() };
        Box::new(View { view: self.tables.view(), ranges: state.ranges.clone(), findings })
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        let mut state = self.empty.0.lock();
        let puts = batch.changes.iter().filter(|(table, _, value)| *table == RECORDS && value.is_some());
        puts.for_each(|(_, key, _)| state.begin_put(key));
        let puts = state.puts;
        drop(state);
        self.tables.write(batch).map(|()| self.empty.0.lock().visible_puts = puts)
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.tables.get_persisted(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.tables.flush()
    }
}

struct View<'a> {
    view: Box<dyn TableRead + 'a>,
    ranges: Arc<Ranges>,
    /// It is dropped after `ranges`, which then need not be copied.
    findings: Findings<'a>,
}

struct Findings<'a> {
    empty: &'a EmptyRanges,
    visible_puts: u64,
    ranges: RefCell<Ranges>,
}

impl Drop for Findings<'_> {
    fn drop(&mut self) {
        if !self.ranges.get_mut().0.is_empty() {
            self.empty.0.lock().learn(self.ranges.take(), self.visible_puts);
        }
    }
}

impl View<'_> {
    /// Scans a range without skipping, and notes its slow steps.
    fn scan_all(&self, start: &[u8], end: &End, visit: Visit<'_>) -> Result<ControlFlow<()>, StoreError> {
        let (mut from, mut since, mut flow) = (start.to_vec(), Instant::now(), ControlFlow::Continue(()));
        let note = |from: &[u8], to: Option<&[u8]>, took: Duration| {
            if took >= SLOW_STEP && to != Some(from) {
                self.findings.ranges.borrow_mut().add(Bytes::copy_from_slice(from), (End::of(to), took));
            }
        };
        self.view.scan(RECORDS, start, end.key(), &mut |key, value| {
            note(&from, Some(key), since.elapsed());
            key.clone_into(&mut from);
            from.push(0);
            (flow, since) = (visit(key, value), Instant::now());
            flow
        })?;
        if flow.is_continue() {
            note(&from, end.key(), since.elapsed());
        }
        Ok(flow)
    }
}

impl TableRead for View<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.view.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        assert_eq!(table, RECORDS, "only the records are read through a view");
        let (mut next, end) = (End::of(Some(start)), End::of(end));
        while let Some(start) = next.key().filter(|_| next < end) {
            if let Some((_, (empty_until, _))) = self.ranges.containing(start) {
                next = empty_until.clone();
                continue;
            }
            let following = self.ranges.0.range::<[u8], _>((Excluded(start), Unbounded)).next();
            let until = following.map_or(End::Open, |(first, _)| End::Before(first.clone())).min(end.clone());
            next = if self.scan_all(start, &until, visit)?.is_break() { End::Open } else { until };
        }
        Ok(())
    }
}
