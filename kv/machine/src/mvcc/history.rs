//! Reads the change log by number, and the item that a change has replaced. No lock is held while a disk is read.
//!
//! ```text
//!   change log   │ only in the table `changes` │ recent: in memory │
//!   walk           numbers ───────────────────►│ ─────────────────►     each call reads from one of the two
//! ```
//!
//! Both kinds of watches, and the reads of older revisions that scan the change log, go through [`History::walk`].

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use consensus_api::Tables;
use kv_api::mvcc::Rejection;
use kv_api::{Change, Item, KeyRange};
use parking_lot::RwLockReadGuard;

use super::OpError;
use super::lazy_item::LazyItem;
use crate::state::recent::RecentChange;
use crate::state::scan::charge_bytes;
use crate::state::store::{ReadError, Store};
use crate::state::{IndexedItem, State};
use crate::tables::block::scan_changes;
use crate::tables::record::{StoredChange, StoredValue};

/// The maximum number of changes read at a time. The state machine waits while they are read from memory.
const CHUNK_CHANGES: u64 = 512;

/// A change with its number.
pub(super) struct Record {
    pub(super) number: u64,
    pub(super) revision: u64,
    pub(super) key: Bytes,
    /// `None` if the key was deleted.
    pub(super) item: Option<LazyItem>,
}

/// A change that is borrowed from memory or from the tables. A reader can skip it without copying anything.
#[derive(Clone, Copy)]
pub(super) enum ChangeRef<'a> {
    Recent(RecentChange<'a>),
    Stored(StoredChange<'a>),
}

impl<'a> ChangeRef<'a> {
    pub(super) fn revision(self) -> u64 {
        match self {
            ChangeRef::Recent(change) => change.revision(),
            ChangeRef::Stored(change) => change.revision,
        }
    }

    pub(super) fn key(self) -> &'a [u8] {
        match self {
            ChangeRef::Recent(change) => change.key(),
            ChangeRef::Stored(change) => change.key,
        }
    }

    /// Returns the length of the value, or zero for a deletion.
    pub(super) fn value_bytes(self) -> usize {
        match self {
            ChangeRef::Recent(change) => change.value_bytes(),
            ChangeRef::Stored(change) => change.value_bytes(),
        }
    }

    /// Copies the change. A long value stays in the tables until it is needed.
    pub(super) fn to_record(self, number: u64) -> Record {
        match self {
            ChangeRef::Recent(RecentChange::Deletion { revision, key }) => {
                Record { number, revision, key: Bytes::copy_from_slice(key), item: None }
            }
            ChangeRef::Recent(RecentChange::Derived { key, item }) => {
                let (key, item) = (Bytes::copy_from_slice(key), Some(LazyItem::Stored(item.indexed)));
                Record { number, revision: self.revision(), key, item }
            }
            ChangeRef::Recent(RecentChange::Put(change)) => {
                let Change { revision, key, item } = change.clone();
                Record { number, revision, key: key.0, item: item.map(LazyItem::Loaded) }
            }
            ChangeRef::Stored(StoredChange { revision, key, item }) => {
                let item = item.map(|stored| {
                    let item = stored.without_value(revision);
                    match stored.value {
                        StoredValue::Inline(value) => LazyItem::Loaded(Item { value: value.to_vec().into(), ..item }),
                        long => LazyItem::Stored(IndexedItem::new(number, key, &item, long.hash(), long.len())),
                    }
                });
                Record { number, revision, key: Bytes::copy_from_slice(key), item }
            }
        }
    }
}

impl Record {
    /// Completes the change by reading its value, if that is still in the tables.
    pub(super) fn load(self, history: &History<'_>) -> Result<Change, ReadError> {
        let Record { revision, key, item, .. } = self;
        let item = history.load(&key, item)?;
        Ok(Change { revision, key: key.into(), item })
    }

    pub(super) fn creates_key(&self) -> bool {
        self.item.as_ref().is_some_and(|item| item.meta().version == 1)
    }
}

/// Reads the change log. When it returns [`Rejection::Compacted`], the changes of `first_revision` are readable.
pub(crate) struct History<'a> {
    pub(crate) store: &'a Store,
    /// Whether reads may block. If false, a record that is only in the tables counts as [`ReadError::Removed`], and so
    /// does every record during a long write.
    pub(crate) may_block: bool,
}

impl History<'_> {
    pub(super) fn state(&self) -> Result<RwLockReadGuard<'_, State>, ReadError> {
        if self.may_block { Ok(self.store.read()) } else { self.store.try_read().ok_or(ReadError::Removed) }
    }

    fn tables(&self) -> Result<&dyn Tables, ReadError> {
        if self.may_block { Ok(&*self.store.tables) } else { Err(ReadError::Removed) }
    }

    fn load(&self, key: &[u8], item: Option<LazyItem>) -> Result<Option<Item>, ReadError> {
        match item {
            Some(LazyItem::Stored(_)) if !self.may_block => Err(ReadError::Removed),
            item => item.map(|item| item.load(self.store, key)).transpose(),
        }
    }

    /// Returns the number of the first change of a revision, which must not be in the future. The revisions that a
    /// restored cluster has skipped count as compacted.
    pub(super) fn seek(&self, revision: u64) -> Result<u64, OpError> {
        let state = self.state()?;
        let Some(segment) = state.change_log.segment_of(revision) else { return Err(compacted_before(&state, 0)) };
        let (recent_from, mut found) = (state.recent_from(), state.seek_recent(revision));
        drop(state);
        // A revision is in memory as a whole or not at all.
        if found.0 == recent_from && found.1 != revision {
            self.walk(&mut (segment.number..recent_from), |number, change| {
                if change.revision() < revision {
                    return ControlFlow::Continue(());
                }
                found = (number, change.revision());
                ControlFlow::Break(())
            })?;
        }
        let (number, first_revision) = found;
        if first_revision == revision { Ok(number) } else { Err(Rejection::Compacted { first_revision }.into()) }
    }

    /// Reads a chunk from the front of `numbers`, and advances `numbers` past it. Returns the revision of each change,
    /// and the change itself if its key is in `keys`. The chunk ends early if `accept` breaks, which gets the revision of each
    /// change, and its size if its key is in `keys`.
    pub(super) fn next_chunk(
        &self,
        numbers: &mut Range<u64>,
        keys: &KeyRange,
        mut accept: impl FnMut(u64, Option<usize>) -> ControlFlow<()>,
    ) -> Result<Vec<(u64, Option<Record>)>, ReadError> {
        let mut chunk = Vec::new();
        self.walk(&mut (numbers.start..numbers.end.min(numbers.start + CHUNK_CHANGES)), |number, change| {
            let is_wanted = keys.contains(change.key());
            accept(change.revision(), is_wanted.then(|| charge_bytes(change.key(), change.value_bytes())))?;
            chunk.push((change.revision(), is_wanted.then(|| change.to_record(number))));
            ControlFlow::Continue(())
        })?;
        numbers.start += chunk.len() as u64;
        Ok(chunk)
    }

    /// Visits changes from the front of `numbers` until `visit` breaks, and advances `numbers` past the changes that
    /// `visit` has accepted. A walk that begins in the tables ends before the first recent change, which is the first
    /// change of a revision.
    ///
    /// A walk in memory holds the lock of the state. So `visit` must not use the store, and the caller must bound the
    /// number of recent changes.
    pub(super) fn walk(
        &self,
        numbers: &mut Range<u64>,
        mut visit: impl FnMut(u64, ChangeRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let state = self.state()?;
        let recent_from = state.recent_from();
        if numbers.start < recent_from.min(numbers.end) {
            drop(state);
            let end = numbers.end.min(recent_from);
            return self.walk_table(numbers, end, visit);
        }
        while !numbers.is_empty() {
            let change = state.recent_change(numbers.start).ok_or(ReadError::Removed)?;
            if visit(numbers.start, ChangeRef::Recent(change)).is_break() {
                break;
            }
            numbers.start += 1;
        }
        Ok(())
    }

    /// Walks the changes before `end` in the table `changes`.
    fn walk_table(
        &self,
        numbers: &mut Range<u64>,
        end: u64,
        mut visit: impl FnMut(u64, ChangeRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let mut flow = ControlFlow::Continue(());
        if end == numbers.start + 1 {
            // A lookup is cheaper than a scan, which may also read the next block.
            let number = numbers.start;
            let last = self.tables().map(|_| self.store.blocks.read().find(number))?.unwrap_or(number);
            flow = self.store.read_change(last, number, |change| visit(number, ChangeRef::Stored(change)))?;
            numbers.start += u64::from(flow.is_continue());
            return Ok(());
        }
        scan_changes(self.tables()?, numbers.start..end, |number, change| {
            if number != numbers.start {
                return ControlFlow::Break(());
            }
            flow = visit(number, ChangeRef::Stored(change));
            numbers.start += u64::from(flow.is_continue());
            flow
        })?;
        // The change log has no gaps, so a missing change was evicted during the read.
        if flow.is_break() || numbers.start >= end { Ok(()) } else { Err(ReadError::Removed) }
    }

    fn record(&self, number: u64) -> Result<Record, ReadError> {
        let state = self.state()?;
        if let Some(change) = state.recent_change(number) {
            return Ok(ChangeRef::Recent(change).to_record(number));
        }
        drop(state);
        let last = self.may_block.then(|| self.store.blocks.read().find(number)).flatten().ok_or(ReadError::Removed)?;
        self.store.read_change(last, number, |change| ChangeRef::Stored(change).to_record(number))
    }

    /// Returns the item that the key had at the revision before this change.
    pub(super) fn previous(&self, change: &Record) -> Result<Option<Item>, OpError> {
        let load = |item| self.load(&change.key, item);
        self.read_previous(change).and_then(load).map_err(|error| self.explain(change.number, error))
    }

    /// Works like [`History::previous`] for the change with this number, but does not read a long value.
    pub(super) fn item_before(&self, number: u64) -> Result<Option<LazyItem>, OpError> {
        self.record(number).and_then(|change| self.read_previous(&change)).map_err(|error| self.explain(number, error))
    }

    /// Reports a missing record as compacted if the change `number` need not keep its previous item any longer.
    pub(super) fn explain(&self, number: u64, error: ReadError) -> OpError {
        let state = match self.state() {
            Ok(state) => state,
            Err(error) => return error.into(),
        };
        let previous_from = state.change_log.previous_from();
        match error {
            ReadError::Removed if number < previous_from => compacted_before(&state, previous_from),
            error => error.into(),
        }
    }

    fn read_previous(&self, change: &Record) -> Result<Option<LazyItem>, ReadError> {
        if change.creates_key() {
            return Ok(None);
        }
        let number = self.state()?.change_log.previous_of(change.number).ok_or(ReadError::Removed)?;
        let previous = self.record(number)?;
        if previous.revision == change.revision {
            // A transaction has put the key and then deleted it.
            return self.read_previous(&previous);
        }
        let item = previous.item.filter(|_| previous.key == change.key).ok_or(ReadError::Removed)?;
        // Recovery links a put to the last stored change of its key, although a change in between may have been
        // dropped.
        let before = item.meta();
        if let Some(after) = change.item.as_ref().map(LazyItem::meta)
            && (after.create_revision, after.version) != (before.create_revision, before.version + 1)
        {
            return Err(ReadError::Removed);
        }
        Ok(Some(item))
    }
}

fn compacted_before(state: &State, number: u64) -> OpError {
    Rejection::Compacted { first_revision: state.revision_from(number) }.into()
}
