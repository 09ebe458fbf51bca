//! Filters, sorts and limits the items of a range. Any number of items may arrive, in any order.

use std::cmp::Ordering;

use kv_api::mvcc::{Range, SortBy};

use super::OpError;
use super::lazy_item::LazyItem;
use super::ordered::OrderedRead;
use super::overlay::ItemMeta;
use crate::state::index::index_key::IndexKey;
use crate::state::scan::charge_bytes;

/// Returns the limit of a range as a number of items.
pub(crate) fn items_max(range: &Range) -> usize {
    range.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

/// The number of items beyond twice the limit that may accumulate before the next sort.
const SPARE_ITEMS: usize = 64;

/// The size of the items whose values are read together for a sort by value.
const UNLOADED_BYTES_MAX: usize = 1 << 20;

type Candidate = (IndexKey, LazyItem);

/// Returns whether the item passes the range's filters. The limit is not considered.
pub(crate) fn passes_filters(range: &Range, item: ItemMeta) -> bool {
    !range.count_only
        && range.mod_revisions.contains(&item.mod_revision)
        && range.create_revisions.contains(&item.create_revision)
}

/// Collects the first items in a range's sort order. It holds up to about twice as many items as can be returned.
pub(super) struct Selection<'a> {
    range: &'a Range,
    items_max: usize,
    bytes_max: usize,
    pub(super) items: Vec<Candidate>,
    pub(super) bytes: usize,
    /// Whether items were dropped.
    pub(super) more: bool,
}

impl<'a> Selection<'a> {
    pub(super) fn new(range: &'a Range, bytes_max: usize) -> Selection<'a> {
        Selection { range, items_max: items_max(range), bytes_max, items: Vec::new(), bytes: 0, more: false }
    }

    /// Adds an item. If the range sorts by value, the item must be loaded.
    pub(super) fn push(&mut self, key: &[u8], item: LazyItem) {
        self.bytes += charge_bytes(key, item.value_bytes());
        self.items.push((IndexKey::new(key), item));
        if self.items.len().saturating_sub(SPARE_ITEMS) / 2 > self.items_max || self.bytes / 2 > self.bytes_max {
            self.sort_and_truncate();
        }
    }

    /// Sorts the items and applies the limits. Keeps the first item that exceeds the byte limit, so that `bytes` shows
    /// whether the result is too large.
    pub(super) fn sort_and_truncate(&mut self) {
        self.items.sort_by(|one, other| order(self.range, one, other));
        let mut kept = 0;
        self.bytes = 0;
        while kept < self.items_max
            && self.bytes <= self.bytes_max
            && let Some((key, item)) = self.items.get(kept)
        {
            self.bytes += charge_bytes(key.as_bytes(), item.value_bytes());
            kept += 1;
        }
        self.more |= kept < self.items.len();
        self.items.truncate(kept);
    }
}

/// Items that wait for their values before they join a [`Selection`]. Read together, they share the reads of their blocks.
#[derive(Default)]
pub(super) struct Unloaded {
    items: Vec<Candidate>,
    bytes: usize,
}

impl Unloaded {
    pub(super) fn push(
        &mut self,
        key: &[u8],
        item: LazyItem,
        read: &OrderedRead<'_>,
        selection: &mut Selection<'_>,
    ) -> Result<(), OpError> {
        self.bytes += charge_bytes(key, item.value_bytes());
        self.items.push((IndexKey::new(key), item));
        if self.bytes >= UNLOADED_BYTES_MAX { self.load(read, selection) } else { Ok(()) }
    }

    /// Moves the items into the selection.
    pub(super) fn load(&mut self, read: &OrderedRead<'_>, selection: &mut Selection<'_>) -> Result<(), OpError> {
        if !self.items.is_empty() {
            for found in read.load(std::mem::take(self).items)? {
                selection.push(&found.key, LazyItem::Loaded(found.item));
            }
        }
        Ok(())
    }
}

fn order(range: &Range, (key, item): &Candidate, (other_key, other): &Candidate) -> Ordering {
    let order = match (range.sort_by, item, other) {
        (SortBy::Key, ..) => key.cmp(other_key),
        (SortBy::Version, ..) => item.meta().version.cmp(&other.meta().version),
        (SortBy::CreateRevision, ..) => item.meta().create_revision.cmp(&other.meta().create_revision),
        (SortBy::ModRevision, ..) => item.meta().mod_revision.cmp(&other.meta().mod_revision),
        (SortBy::Value, LazyItem::Loaded(item), LazyItem::Loaded(other)) => item.value.0.cmp(&other.value.0),
        (SortBy::Value, ..) => unreachable!("a value to sort by was not loaded"),
    };
    let order = if range.is_descending { order.reverse() } else { order };
    order.then_with(|| key.cmp(other_key))
}
