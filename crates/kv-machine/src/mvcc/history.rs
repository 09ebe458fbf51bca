//! Reads the change log by number, and the item that a change has replaced. No lock is held while a disk is read.

use std::ops::{ControlFlow, Range};
use std::sync::RwLockReadGuard;

use bytes::Bytes;
use kv_api::mvcc::Rejection;
use kv_api::{Change, Item, KeyRange};

use super::OpError;
use super::view::LazyItem;
use crate::error::KvError;
use crate::state::store::Store;
use crate::state::{Present, State};
use crate::tables::any_tables::AnyTables;
use crate::tables::read;
use crate::tables::record::{StoredChange, StoredValue, number_in};
use crate::tables::schema::{CHANGES, ITEMS};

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

impl Record {
    fn of_recent(number: u64, change: &Change) -> Record {
        let Change { revision, key, item } = change.clone();
        Record { number, revision, key: key.0, item: item.map(LazyItem::Loaded) }
    }

    fn of_stored(number: u64, StoredChange { revision, key, item }: StoredChange<'_>) -> Record {
        let item = item.map(|stored| {
            let item = stored.without_value(revision);
            match stored.value {
                StoredValue::Inline(value) => LazyItem::Loaded(Item { value: value.to_vec().into(), ..item }),
                long => LazyItem::Stored(Present::new(number, key, &item, long.hash(), long.len())),
            }
        });
        Record { number, revision, key: Bytes::copy_from_slice(key), item }
    }

    pub(super) fn creates_key(&self) -> bool {
        self.item.as_ref().is_some_and(|item| item.meta().version == 1)
    }
}

/// Reads the change log. When it returns [`Rejection::Compacted`], the changes of `first_revision` are readable.
pub(crate) struct History<'a> {
    pub(crate) store: &'a Store,
    /// Whether reads may block. If false, a record that is only in the tables counts as [`OpError::Removed`], and so
    /// does every record during a long write.
    pub(crate) may_block: bool,
}

impl History<'_> {
    pub(super) fn state(&self) -> Result<RwLockReadGuard<'_, State>, OpError> {
        if self.may_block { Ok(self.store.read()) } else { self.store.try_read().ok_or(OpError::Removed) }
    }

    fn tables(&self) -> Result<&AnyTables, OpError> {
        if self.may_block { Ok(&*self.store.tables) } else { Err(OpError::Removed) }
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
            self.scan_table(segment.number..recent_from, &mut |number, change| {
                if change.revision < revision {
                    return ControlFlow::Continue(());
                }
                found = (number, change.revision);
                ControlFlow::Break(())
            })?;
        }
        let (number, first_revision) = found;
        if first_revision == revision { Ok(number) } else { Err(Rejection::Compacted { first_revision }.into()) }
    }

    /// Reads a chunk from the front of `numbers`, and advances `numbers` past it. Returns the revision of each change,
    /// and the change itself if its key is in `keys`.
    pub(super) fn next_chunk(
        &self,
        numbers: &mut Range<u64>,
        keys: &KeyRange,
    ) -> Result<Vec<(u64, Option<Record>)>, OpError> {
        let end = numbers.end.min(numbers.start + CHUNK_CHANGES);
        let mut chunk = Vec::new();
        let state = self.state()?;
        let recent_from = state.recent_from();
        if numbers.start >= recent_from {
            for number in numbers.start..end {
                let change = state.recent_change(number).ok_or(OpError::Removed)?;
                chunk.push((change.revision, keys.contains(&change.key).then(|| Record::of_recent(number, change))));
            }
        } else {
            drop(state);
            self.scan_table(numbers.start..end.min(recent_from), &mut |number, change| {
                chunk.push((change.revision, keys.contains(change.key).then(|| Record::of_stored(number, change))));
                ControlFlow::Continue(())
            })?;
        }
        numbers.start += chunk.len() as u64;
        Ok(chunk)
    }

    /// Visits these changes until `visit` breaks. Fails if a change is missing.
    fn scan_table(
        &self,
        mut numbers: Range<u64>,
        visit: &mut dyn FnMut(u64, StoredChange<'_>) -> ControlFlow<()>,
    ) -> Result<(), OpError> {
        let (start, end) = (numbers.start.to_be_bytes(), numbers.end.to_be_bytes());
        let mut flow = ControlFlow::Continue(());
        read::scan(self.tables()?, CHANGES, &start, Some(&end), |key, stored| {
            let number = number_in(key)?;
            if number != numbers.start {
                return Ok(ControlFlow::Break(()));
            }
            numbers.start += 1;
            flow = visit(number, StoredChange::parse(number, stored)?);
            Ok(flow)
        })?;
        if flow.is_break() || numbers.is_empty() { Ok(()) } else { Err(OpError::Removed) }
    }

    fn record(&self, number: u64) -> Result<Record, OpError> {
        if let Some(change) = self.state()?.recent_change(number) {
            return Ok(Record::of_recent(number, change));
        }
        // Check the tables in the order in which a record moves between them.
        for table in [CHANGES, ITEMS] {
            if let Some(stored) = self.tables()?.get(table, &number.to_be_bytes()).map_err(KvError::tables)? {
                return Ok(Record::of_stored(number, StoredChange::parse(number, &stored)?));
            }
        }
        Err(OpError::Removed)
    }

    /// Returns the item that the key had at the revision before this change.
    pub(super) fn previous(&self, change: &Record) -> Result<Option<Item>, OpError> {
        self.read_previous(change).or_else(|error| {
            let state = self.state()?;
            let previous_from = state.change_log.previous_from();
            match error {
                OpError::Removed if change.number < previous_from => Err(compacted_before(&state, previous_from)),
                error => Err(error),
            }
        })
    }

    fn read_previous(&self, change: &Record) -> Result<Option<Item>, OpError> {
        if change.creates_key() {
            return Ok(None);
        }
        let number = self.state()?.change_log.previous_of(change.number).ok_or(OpError::Removed)?;
        let previous = self.record(number)?;
        if previous.revision == change.revision {
            // A transaction has put the key and then deleted it.
            return self.read_previous(&previous);
        }
        let item = previous.item.filter(|_| previous.key == change.key).ok_or(OpError::Removed)?;
        // Recovery links a put to the last stored change of its key, although a change in between may have been
        // dropped.
        let before = item.meta();
        if let Some(after) = change.item.as_ref().map(LazyItem::meta)
            && (after.create_revision, after.version) != (before.create_revision, before.version + 1)
        {
            return Err(OpError::Removed);
        }
        item.load(self.store, &change.key).map(Some)
    }
}

fn compacted_before(state: &State, number: u64) -> OpError {
    Rejection::Compacted { first_revision: state.change_log.revision_from(number).unwrap_or(state.revision + 1) }.into()
}
