//! Combines the in-memory state with the tables. The state machine changes the state, the
//! [table writer](super::write_queue) changes the tables and the directory of their blocks, and readers read all three.
//!
//! A reader looks up an item in memory, releases the lock, and then reads the value from the tables if it is not
//! recent. So no lock is held during a disk read. If the item is replaced and its record removed meanwhile, the reader
//! looks it up again.
//!
//! The engine's thread reads too, and must not wait long. So a reader holds the lock for a bounded number of items, and
//! a writer that may take long uses [`Store::write_long`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::Tables;
use kv_api::{Item, KeyRange, KvLimits};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::history::blocks::Blocks;
use super::history::sorted_keys::SortedKeys;
use super::index::Index;
use super::list_counts::ListCounts;
use super::scan::{Located, Page, PageBuilder, ScanLimits};
use super::summary::Summary;
use super::value_cache::ValueCache;
use super::write_queue::WriteQueue;
use super::{IndexedItem, ReportProgress, State};
use crate::error::KvError;
use crate::state::history::page_ends::PageEnds;
use crate::state::recent::RecentChange;
use crate::tables::read;
use crate::tables::schema::{PROGRESS_KEY, Progress};

pub(crate) struct Store {
    pub(crate) tables: Arc<dyn Tables>,
    state: RwLock<State>,
    /// The table writer may lock the directory for milliseconds, so only a thread that may read the tables uses it.
    pub(crate) blocks: RwLock<Blocks>,
    pub(crate) writes: WriteQueue,
    pub(crate) values: ValueCache,
    pub(crate) sorted_keys: SortedKeys,
    pub(crate) page_ends: PageEnds,
    pub(crate) list_counts: ListCounts,
    generation: AtomicU64,
    /// Whether a reload has failed, and has left the state without its keys.
    lacks_index: AtomicBool,
    /// The summary from before the long write in progress, if any. No long write can begin while a reader holds this
    /// lock.
    before_long_write: RwLock<Option<Summary<'static>>>,
    /// See [`KvReader::request_purge`](crate::KvReader::request_purge).
    pub(crate) wants_purge: AtomicBool,
    /// See [`KvReader::request_purge_of_compacted`](crate::KvReader::request_purge_of_compacted).
    pub(crate) wants_purge_of_compacted: AtomicBool,
    /// See [`KvReader::set_space_low`](crate::KvReader::set_space_low).
    pub(crate) is_space_low: AtomicBool,
    /// See [`KvReader::limit_purge`](crate::KvReader::limit_purge).
    pub(crate) purge_bytes_max: AtomicU64,
    /// See [`KvReader::was_purge_complete`](crate::KvReader::was_purge_complete).
    pub(crate) was_purge_complete: AtomicBool,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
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

impl ReadError {
    /// Converts the error of a read whose record nobody could have removed.
    pub(crate) fn into_failure(self) -> KvError {
        match self {
            ReadError::Removed => KvError::damaged("a stored item", self),
            ReadError::Failed(error) => error,
        }
    }
}

impl Store {
    pub(crate) fn open(tables: Arc<dyn Tables>, report: ReportProgress<'_>) -> Result<Store, KvError> {
        let (state, blocks) = State::load(&*tables, &read_progress(&*tables)?, report)?;
        Ok(Store {
            tables,
            state: RwLock::new(state),
            blocks: RwLock::new(blocks),
            writes: WriteQueue::default(),
            values: ValueCache::default(),
            sorted_keys: SortedKeys::default(),
            page_ends: PageEnds::default(),
            list_counts: ListCounts::default(),
            generation: AtomicU64::new(0),
            lacks_index: AtomicBool::new(false),
            before_long_write: RwLock::new(None),
            wants_purge: AtomicBool::new(false),
            wants_purge_of_compacted: AtomicBool::new(false),
            is_space_low: AtomicBool::new(false),
            purge_bytes_max: AtomicU64::new(u64::MAX),
            was_purge_complete: AtomicBool::new(true),
        })
    }

    /// Rebuilds the state after the tables have been replaced. The table writer must be idle.
    ///
    /// The old index is freed first, because the memory limit allows for only one index. So reads wait for the new index.
    pub(crate) fn reload(&self) -> Result<(), KvError> {
        let progress = read_progress(&*self.tables)?;
        let reloaded = self.write_long(|old| {
            old.items = Index::default();
            self.generation.fetch_add(1, Ordering::AcqRel);
            let loaded = State::load(&*self.tables, &progress, &|_| ());
            let (mut state, blocks) = loaded.inspect_err(|_| self.lacks_index.store(true, Ordering::Release))?;
            state.change_log.limit(old.change_log.bytes_max());
            state.change_log.set_retention(old.change_log.retention());
            (*old, *self.blocks.write()) = (state, blocks);
            Ok(())
        });
        self.sorted_keys.clear();
        reloaded
    }

    /// Returns the number of reloads. What was derived from the tables or the state is valid only in the generation that
    /// was current before they were read.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Locks the state for reading. Drop the guard before calling any other method of the store: a waiting writer
    /// blocks new readers, so a thread that locks twice can deadlock.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Runs a write that does not block [`Store::summary`] or [`Store::try_read`]. Only the state machine
    /// may call it.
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
        (before.is_none() && !self.lacks_index.load(Ordering::Acquire)).then(|| self.read())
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
        self.item_in_memory(state, &indexed).map(Some).ok_or(indexed.value_bytes())
    }

    /// Releases the lock, and returns the item if its change is recent or its value is cached.
    pub(crate) fn item_in_memory(&self, state: RwLockReadGuard<'_, State>, indexed: &IndexedItem) -> Option<Item> {
        let recent = state.recent_item(indexed).cloned();
        drop(state);
        recent.or_else(|| Some(indexed.with_value(self.values.get(indexed)?)))
    }

    /// Returns the first items of the range, all as of one revision. `changed` overrides items of the range, and must
    /// be sorted by key.
    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        limits: ScanLimits,
        changed: &[(&Bytes, Option<Located>)],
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

    /// Retries a read whose records were removed concurrently. That takes as many changes as the change log holds, so
    /// even one retry is rare. Repeated failures mean that the records are missing for another reason.
    pub(crate) fn repeat_if_removed<R>(&self, mut read: impl FnMut() -> Result<R, ReadError>) -> Result<R, KvError> {
        const READS_MAX: usize = 4;
        let mut attempt = || match read() {
            _ if self.lacks_index.load(Ordering::Acquire) => Err(KvError::BeingReplaced),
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
            ReadError::Removed.into_failure()
        } else {
            KvError::BeingReplaced
        })
    }
}

/// Adds the items of the range to the page, until it is full.
pub(crate) fn merge(state: &State, range: &KeyRange, changed: &[(&Bytes, Option<Located>)], page: &mut PageBuilder) {
    let mut changed = changed.iter().peekable();

    for (key, indexed) in state.range(range) {
        while let Some((changed, item)) = changed.next_if(|(changed, _)| changed[..] < *key) {
            if item.clone().is_some_and(|item| page.offer(changed, item).is_break()) {
                return;
            }
        }
        let found = match changed.next_if(|(changed, _)| changed[..] == *key) {
            Some((_, item)) => item.clone(),
            None => Some(locate(state, &indexed)),
        };
        if found.is_some_and(|found| page.offer(key, found).is_break()) {
            return;
        }
    }
    let _full = changed.try_for_each(|(key, item)| match item.clone() {
        Some(item) => page.offer(key, item),
        None => std::ops::ControlFlow::Continue(()),
    });
}

pub(crate) fn locate(state: &State, indexed: &IndexedItem) -> Located {
    match state.recent_change(indexed.number) {
        Some(RecentChange::Derived { item, .. }) if indexed.number > state.written_progress().changes => {
            Located::Derived(item.clone())
        }
        recent => recent.and_then(RecentChange::item).cloned().map_or(Located::InTable(*indexed), Located::Here),
    }
}

pub(crate) fn read_progress(tables: &(impl consensus_api::TableRead + ?Sized)) -> Result<Progress, KvError> {
    Ok(read::meta(tables, PROGRESS_KEY)?.unwrap_or_default())
}
