//! Combines the in-memory state with the tables. The state machine writes the store, and readers read it.
//!
//! A reader looks up an item in memory, releases the lock, and then reads the value from the tables if it is not
//! recent. So no lock is held during a disk read. If the item is replaced and its record removed meanwhile, the reader
//! looks it up again.
//!
//! The engine's thread reads too, and must not wait long. So a reader holds the lock for a bounded number of items, and
//! a writer that may take long uses [`Store::write_long`].

use std::fmt;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use consensus_api::{Data, Table};
use kv_api::{Item, KeyRange, KvLimits};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::scan::{Page, PageBuilder, ScanLimits};
use super::summary::Summary;
use super::{IndexedItem, ReportProgress, State};
use crate::error::KvError;
use crate::tables::any_tables::AnyTables;
use crate::tables::read;
use crate::tables::record::{StoredChange, StoredValue, is_long};
use crate::tables::schema::{CHANGES, ITEMS, PROGRESS_KEY, Progress};

pub(crate) struct Store {
    pub(crate) tables: Box<AnyTables>,
    state: RwLock<State>,
    /// The summary from before the long write in progress, if any. No long write can begin while a reader holds this
    /// lock.
    before_long_write: RwLock<Option<Summary<'static>>>,
    /// See [`KvReader::request_purge`](crate::KvReader::request_purge).
    pub(crate) wants_purge: AtomicBool,
    /// See [`KvReader::request_purge_of_compacted`](crate::KvReader::request_purge_of_compacted).
    pub(crate) wants_purge_of_compacted: AtomicBool,
    /// See [`KvReader::set_space_low`](crate::KvReader::set_space_low).
    pub(crate) is_space_low: AtomicBool,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// An item, or the location of its value in the tables.
pub(crate) enum Located {
    Here(Item),
    InTable(Table, IndexedItem),
}

impl Located {
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Located::Here(item) => item.value.len(),
            Located::InTable(_, indexed) => indexed.value_bytes(),
        }
    }
}

/// Why a record could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The record was removed after it was looked up. The caller must look it up again; see
    /// [`Store::repeat_if_removed`].
    #[error("it is missing from the tables")]
    Removed,
    #[error(transparent)]
    Failed(#[from] KvError),
}

impl Store {
    pub(crate) fn open(tables: Box<AnyTables>, report: ReportProgress<'_>) -> Result<Store, KvError> {
        let state = State::load(&*tables, &read_progress(&*tables)?, report)?;
        Ok(Store {
            tables,
            state: RwLock::new(state),
            before_long_write: RwLock::new(None),
            wants_purge: AtomicBool::new(false),
            wants_purge_of_compacted: AtomicBool::new(false),
            is_space_low: AtomicBool::new(false),
        })
    }

    /// Rebuilds the state after the tables have been replaced.
    pub(crate) fn reload(&self) -> Result<(), KvError> {
        let mut state = State::load(&*self.tables, &read_progress(&*self.tables)?, &|_| ())?;
        state.change_log.limit(self.read().change_log.bytes_max());
        state.change_log.set_retention(self.read().change_log.retention());
        let old = std::mem::replace(&mut *self.write(), state);
        // Drop the old state outside the lock, because it may take long.
        drop(old);
        Ok(())
    }

    /// Locks the state for reading. Drop the guard before calling any other method of the store: a waiting writer
    /// blocks new readers, so a thread that locks twice can deadlock.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Runs a write that does not block [`Store::summary`] or [`Store::try_read`]. There must be only one writer.
    pub(crate) fn write_long<R>(&self, write: impl FnOnce(&mut State) -> R) -> R {
        let set = |summary| *self.before_long_write.write() = summary;
        let before = Summary::copy_of(&self.read());
        set(Some(before));
        let mut state = self.write();
        let result = write(&mut state);
        // Clear the summary under the state's lock, or a reader could see the new items and then the old revision.
        set(None);
        result
    }

    /// Locks the state for reading, or returns `None` during a long write.
    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, State>> {
        let before = self.before_long_write.read();
        before.is_none().then(|| self.read())
    }

    /// Reads the revision, the sizes and the users. During a long write, reads their values from before the write.
    pub(crate) fn summary<R>(&self, read: impl FnOnce(&Summary<'_>) -> R) -> R {
        let before = self.before_long_write.read();
        match &*before {
            Some(before) => read(before),
            None => read(&Summary::of(&self.read())),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Item>, KvError> {
        self.repeat_if_removed(|| {
            let located = {
                let state = self.read();
                let Some(indexed) = state.get(key) else { return Ok(None) };
                locate(&state, &indexed)
            };
            self.fetch(key, located).map(Some)
        })
    }

    /// See [`KvReader::get_recent`](crate::KvReader::get_recent).
    pub(crate) fn get_recent(&self, key: &[u8]) -> Result<Option<Item>, usize> {
        let state = self.try_read().ok_or(KvLimits::APPLIED.value_bytes_max)?;
        let Some(indexed) = state.get(key) else { return Ok(None) };
        state.recent_item(&indexed).cloned().map(Some).ok_or(indexed.value_bytes())
    }

    /// Returns the first items of the range, all as of one revision. `changed` overrides items of the range, and must
    /// be sorted by key.
    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        limits: ScanLimits,
        changed: &[(&Bytes, Option<&Item>)],
    ) -> Result<(Page, u64), KvError> {
        self.repeat_if_removed(|| {
            let (found, more, bytes, revision) = {
                let state = self.read();
                let mut page = PageBuilder::new(limits);
                merge(&state, range, changed, &mut page);
                (page.found, page.more, page.bytes, state.revision)
            };
            Ok((Page { items: self.fetch_all(found)?, more, bytes }, revision))
        })
    }

    /// Reads an item's value if it is not in memory.
    pub(crate) fn fetch(&self, key: &[u8], located: Located) -> Result<Item, ReadError> {
        let (table, indexed) = match located {
            Located::Here(item) => return Ok(item),
            Located::InTable(table, indexed) => (table, indexed),
        };
        let get = |table| self.tables.get(table, &indexed.number.to_be_bytes()).map_err(KvError::tables);
        let stored = match get(table)? {
            // The change may have been evicted from the change log meanwhile, here or in a snapshot that replaces these
            // tables.
            None if table == CHANGES => get(ITEMS)?,
            stored => stored,
        };
        self.item_in(key, &indexed, stored.ok_or(ReadError::Removed)?)
    }

    /// Builds the item from its record. The record is the value itself if the value is long, and otherwise the change
    /// that wrote it.
    pub(super) fn item_in(&self, key: &[u8], indexed: &IndexedItem, stored: Bytes) -> Result<Item, ReadError> {
        let number = indexed.number;
        if is_long(indexed.value_bytes()) {
            let is_whole = stored.len() == indexed.value_bytes();
            return if is_whole { Ok(indexed.with_value(Data(stored))) } else { Err(ReadError::Removed) };
        }
        let change = StoredChange::parse(number, &stored)?;
        if change.key != key {
            let reason = format!("its record belongs to the key \"{}\"", change.key.escape_ascii());
            return Err(
                KvError::damaged(format!("change {number} of the key \"{}\"", key.escape_ascii()), reason).into()
            );
        }
        match change.item.map(|item| item.value) {
            Some(StoredValue::Inline(value)) => Ok(indexed.with_value(Data(stored.slice_ref(value)))),
            Some(StoredValue::Long { .. }) | None => Err(ReadError::Removed),
        }
    }

    /// Retries a read whose records were removed concurrently. That takes as many changes as the change log holds, so
    /// even one retry is rare. Repeated failures mean that the records are missing for another reason.
    pub(crate) fn repeat_if_removed<R>(&self, mut read: impl FnMut() -> Result<R, ReadError>) -> Result<R, KvError> {
        const READS_MAX: usize = 4;
        let mut attempt = || match read() {
            Ok(found) => Ok(Some(found)),
            Err(ReadError::Removed) => Ok(None),
            Err(ReadError::Failed(error)) => Err(error),
        };
        for _ in 1..READS_MAX {
            if let Some(found) = attempt()? {
                return Ok(found);
            }
        }
        // Note the progress before the last attempt: a snapshot may replace the tables, and then the state, at any
        // moment.
        let written = self.read().written_progress();
        if let Some(found) = attempt()? {
            return Ok(found);
        }
        Err(if read_progress(&*self.tables)? == written {
            KvError::damaged("a stored item", ReadError::Removed)
        } else {
            KvError::BeingReplaced
        })
    }
}

/// Adds the items of the range to the page, until it is full.
pub(crate) fn merge(state: &State, range: &KeyRange, changed: &[(&Bytes, Option<&Item>)], page: &mut PageBuilder) {
    let mut changed = changed.iter().peekable();
    let here = |item: &Option<&Item>| item.map(|item| Located::Here(item.clone()));
    for (key, indexed) in state.range(range) {
        while let Some((changed, item)) = changed.next_if(|(changed, _)| changed[..] < *key) {
            if here(item).is_some_and(|item| page.offer(changed, item).is_break()) {
                return;
            }
        }
        let found = match changed.next_if(|(changed, _)| changed[..] == *key) {
            Some((_, item)) => here(item),
            None => Some(locate(state, &indexed)),
        };
        if found.is_some_and(|found| page.offer(key, found).is_break()) {
            return;
        }
    }
    let _full = changed.try_for_each(|(key, item)| match here(item) {
        Some(item) => page.offer(key, item),
        None => std::ops::ControlFlow::Continue(()),
    });
}

pub(crate) fn locate(state: &State, indexed: &IndexedItem) -> Located {
    match state.recent_item(indexed) {
        Some(item) => Located::Here(item.clone()),
        None => Located::InTable(state.table_of(indexed), *indexed),
    }
}

pub(crate) fn read_progress(tables: &(impl consensus_api::TableRead + ?Sized)) -> Result<Progress, KvError> {
    Ok(read::meta(tables, PROGRESS_KEY)?.unwrap_or_default())
}
