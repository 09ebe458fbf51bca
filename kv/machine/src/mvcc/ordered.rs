//! Counts and reads a range in key order at one revision, without visiting the keys beyond the page.
//!
//! ```text
//!   the keys at a revision = the keys of the index − the keys created later + the keys deleted later
//! ```
//!
//! The index and the set of deletions find the later creations and deletions within a range by their stamps. If a key
//! has changed since the revision, the links of the change log lead back to its item. The range is processed in steps,
//! between which the state machine may apply entries: each step sees the same revision for its own part of the range.
//!
//! With n keys, a count takes O((1 + c) log n), where c keys of the range were created or deleted since the revision. A
//! page of p items adds O(p), and up to two reads of records for each of its keys that has changed since.

use bytes::BytesMut;
use kv_api::mvcc::{KEY_WORK_BYTES, Range, Rejection, SortBy, VALUE_WORK_BYTES};
use kv_api::{KeyRange, ScanItem};

use super::OpError;
use super::history::History;
use super::lazy_item::LazyItem;
use super::selection::passes_filters;
use super::view::View;
use crate::error::KvError;
use crate::state::history::deletions::Deletion;
use crate::state::index::index_key::IndexKey;
use crate::state::scan::Located;
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::{ReadError, Store, locate};
use crate::state::{IndexedItem, State};

/// The minimum and maximum number of keys after which a step ends. The state machine waits during a step.
const STEP_KEYS_MIN: usize = 8;
const STEP_KEYS_MAX: usize = 256;
/// The maximum number of links of the change log that are followed while the state machine waits.
const STEP_LINKS_MAX: usize = 4096;
/// The cost charged for following a link, which is in memory.
const LINK_WORK_BYTES: usize = 16;

/// Charges work, in bytes. The read ends if this fails. It must not lock the state.
pub(crate) type Spend<'a> = &'a dyn Fn(usize) -> Result<(), Rejection>;

/// A key and its item, whose value may not have been read yet.
pub(crate) type Found = (IndexKey, LazyItem);

/// Where the item of a key is.
enum Source {
    Index(IndexedItem),
    /// The key has changed since the revision. The change with this number is one of those changes.
    Before(u64),
}

/// Returns whether [`OrderedRead`] is the way to read this range. One current key needs only a lookup.
pub(crate) fn is_ordered(range: &Range) -> bool {
    range.sort_by == SortBy::Key && !range.is_descending && (range.revision != 0 || range.keys.single_key().is_none())
}

pub(crate) struct OrderedRead<'a> {
    pub(crate) store: &'a Store,
    pub(crate) view: View,
    pub(crate) spend: Spend<'a>,
}

impl OrderedRead<'_> {
    /// Returns whether all deletions since the revision are known. If not, only [`View::for_each`] can read the view.
    pub(crate) fn is_possible(&self) -> bool {
        let state = self.store.read();
        state.mvcc.is_some() && state.deletions.complete_from() <= self.view.next_number
    }

    /// Returns the number of keys in the range. If its limit leaves keys for another page, the number is
    /// [remembered](crate::state::list_counts) for that page.
    pub(crate) fn count(&self, range: &Range) -> Result<u64, OpError> {
        let (keys, lists, version) =
            (&range.keys, &self.store.list_counts, (self.store.generation(), self.view.revision));
        let is_empty = keys.end.as_ref().is_some_and(|end| end[..] <= keys.start[..]);
        let count = match (self.view.is_requested && !is_empty).then(|| lists.take(version, keys)).flatten() {
            Some((start, earlier)) => {
                let passed = self.count_keys(&KeyRange { start, end: Some(keys.start.clone()) })?;
                // Only a snapshot that has replaced the state meanwhile can make the difference negative.
                earlier.checked_sub(passed).ok_or(ReadError::Failed(KvError::BeingReplaced))?
            }
            None => self.count_keys(keys)?,
        };
        if range.limit.is_some_and(|limit| limit < count) {
            lists.insert(version, keys, count);
        }
        Ok(count)
    }

    fn count_keys(&self, keys: &KeyRange) -> Result<u64, OpError> {
        let (mut count, mut rest, later) = (0, Some(keys.clone()), self.view.revision + 1);
        while let Some(keys) = rest {
            let state = self.store.read();
            let (part, after) = self.split(&state, &keys, later, STEP_KEYS_MAX)?;
            let (mut in_part, mut visited) = (state.count(&part), 1);
            for (_, indexed) in state.created_since(&part, later) {
                in_part -= usize::from(!self.had_key(&indexed));
                visited += 1;
            }
            for deletion in state.deletions.since(&part, self.view.next_number) {
                in_part += usize::from(self.had_deleted_key(deletion));
                visited += 1;
            }
            drop(state);
            (self.spend)(KEY_WORK_BYTES * visited)?;
            count += in_part as u64;
            rest = after;
        }
        Ok(count)
    }

    /// Visits the first items that pass the range's filters, in order and without holding a lock. `limits` replaces the
    /// range's own limit. Returns whether more items follow.
    pub(crate) fn select(
        &self,
        range: &Range,
        limits: ScanLimits,
        visit: &mut dyn FnMut(IndexKey, LazyItem) -> Result<(), Rejection>,
    ) -> Result<bool, OpError> {
        let (mut items, mut bytes) = (0_usize, 0_usize);
        let mut rest = (!range.count_only).then(|| range.keys.clone());
        while let Some(keys) = rest {
            let mut sources = Vec::new();
            let keys_max = (limits.items_max - items).clamp(STEP_KEYS_MIN, STEP_KEYS_MAX);
            rest = self.find_sources(&keys, keys_max, &mut sources)?;
            for (key, source) in sources {
                let item = match source {
                    Source::Index(indexed) => Some(LazyItem::Stored(indexed)),
                    Source::Before(number) => self.item_before(number)?,
                };
                let Some(item) = item.filter(|item| passes_filters(range, item.meta())) else { continue };
                let item = if range.keys_only { LazyItem::Loaded(item.without_value()) } else { item };
                bytes += charge_bytes(key.as_bytes(), item.value_bytes());
                if items == limits.items_max || (items > 0 && bytes > limits.bytes_max) {
                    return Ok(true);
                }
                items += 1;
                visit(key, item)?;
            }
        }
        Ok(false)
    }

    /// Reads the values of selected items.
    pub(crate) fn load(&self, found: Vec<Found>) -> Result<Vec<ScanItem>, OpError> {
        let mut keys = BytesMut::with_capacity(found.iter().map(|(key, _)| key.as_bytes().len()).sum());
        let mut located = Vec::with_capacity(found.len());
        let mut found = found.into_iter();
        while found.len() > 0 {
            let state = self.store.read();
            for (key, item) in found.by_ref().take(STEP_KEYS_MAX) {
                keys.extend_from_slice(key.as_bytes());
                let item = match item {
                    LazyItem::Loaded(item) => Located::Here(item),
                    LazyItem::Derived(derived) => Located::Derived(derived),
                    LazyItem::Stored(indexed) => {
                        (self.spend)(VALUE_WORK_BYTES + indexed.value_bytes())?;
                        locate(&state, &indexed)
                    }
                };
                located.push((keys.split().freeze(), item));
            }
        }
        // The record of a replaced item can outlive its value, so a repeated read would miss that value again.
        let history = History { store: self.store, may_block: true };
        self.store.fetch_all(located).map_err(|error| self.explain(history.explain(self.view.next_number, error)))
    }

    fn had_key(&self, current: &IndexedItem) -> bool {
        current.number < self.view.next_number || current.create_revision <= self.view.revision
    }

    fn had_deleted_key(&self, deletion: &Deletion) -> bool {
        deletion.number >= self.view.next_number && deletion.create_revision <= self.view.revision
    }

    /// Splits a range into the part for one step and the rest, if any. The part has about `keys_max` keys that were
    /// created from the revision `created_from` on, or about as many later deletions.
    fn split(
        &self,
        state: &State,
        keys: &KeyRange,
        created_from: u64,
        keys_max: usize,
    ) -> Result<(KeyRange, Option<KeyRange>), OpError> {
        let complete_from = state.deletions.complete_from();
        if complete_from > self.view.next_number {
            let first_revision = state.revision_from(complete_from);
            return Err(self.explain(Rejection::Compacted { first_revision }.into()));
        }
        let current = state.keys_created_since(keys, created_from).nth(keys_max);
        let deleted = state.deletions.since(keys, self.view.next_number).nth(keys_max);
        let deleted = deleted.map(|deletion| deletion.key.as_bytes());
        let rest = current.into_iter().chain(deleted).min().map(|last| keys.clone().after(last));
        let end = rest.as_ref().map(|rest| rest.start.clone()).or_else(|| keys.end.clone());
        Ok((KeyRange { start: keys.start.clone(), end }, rest))
    }

    /// Fills `sources` with the keys of one step, in order. Returns the rest of the range, if any.
    fn find_sources(
        &self,
        keys: &KeyRange,
        keys_max: usize,
        sources: &mut Vec<(IndexKey, Source)>,
    ) -> Result<Option<KeyRange>, OpError> {
        let state = self.store.read();
        let (part, rest) = self.split(&state, keys, 0, keys_max)?;
        let mut visited = 1;
        for (key, indexed) in state.range(&part) {
            visited += 1;
            if !self.had_key(&indexed) {
                continue;
            }
            let is_unchanged = indexed.number < self.view.next_number;
            let source = if is_unchanged { Source::Index(indexed) } else { Source::Before(indexed.number) };
            sources.push((IndexKey::new(key), source));
        }
        let current = sources.len();
        for deletion in state.deletions.since(&part, self.view.next_number) {
            visited += 1;
            if self.had_deleted_key(deletion) {
                sources.push((deletion.key.clone(), Source::Before(deletion.number)));
            }
        }
        drop(state);
        if sources.len() > current {
            sources.sort_by(|one, other| one.0.cmp(&other.0));
        }
        (self.spend)(KEY_WORK_BYTES * visited)?;
        Ok(rest)
    }

    /// Follows the changes of a key back from the change `number`, and returns the key's item at the revision.
    fn item_before(&self, mut number: u64) -> Result<Option<LazyItem>, OpError> {
        let mut links = STEP_LINKS_MAX;
        while links == STEP_LINKS_MAX {
            links = 0;
            let state = self.store.read();
            while links < STEP_LINKS_MAX
                && let Some(previous) = state.change_log.previous_of(number)
                && previous >= self.view.next_number
            {
                (number, links) = (previous, links + 1);
            }
            drop(state);
            (self.spend)(VALUE_WORK_BYTES + LINK_WORK_BYTES * links)?;
        }
        let history = History { store: self.store, may_block: true };
        match history.item_before(number).map_err(|error| self.explain(error))? {
            // A snapshot has replaced the change log since the links were followed.
            Some(item) if item.meta().mod_revision > self.view.revision => {
                Err(ReadError::Failed(KvError::BeingReplaced).into())
            }
            item => Ok(item),
        }
    }

    /// A client that asked for no revision must not be told that its revision is compacted. It can retry the read.
    fn explain(&self, error: OpError) -> OpError {
        match error {
            OpError::Rejected(Rejection::Compacted { .. }) if !self.view.is_requested => {
                ReadError::Failed(KvError::BeingReplaced).into()
            }
            error => error,
        }
    }
}
