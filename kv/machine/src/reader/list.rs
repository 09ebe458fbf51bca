//! Reads a range of any size in key order. A large result is read piece by piece, all at one revision.
//!
//! A first pass counts the keys and adds up the sizes of the items, without reading their values. So a server can send
//! the length of a response before it has the content.

use std::cell::Cell;

use consensus_api::Data;
use kv_api::mvcc::{Op, Outcome, Range, Rejection, Reply};
use kv_api::{Item, KvLimits, Quantity, ScanItem};

use super::KvReader;
use crate::error::KvError;
use crate::mvcc::lazy_item::LazyItem;
use crate::mvcc::ordered::{Found, OrderedRead, is_ordered};
use crate::mvcc::overlay::ItemMeta;
use crate::mvcc::selection::items_max;
use crate::mvcc::view::View;
use crate::mvcc::{OpError, check_revision};
use crate::state::owner::Owner;
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::ReadError;

/// Returns the size of an item in a response, in bytes. Its arguments are the length of the key, the item without its
/// value, and the length of the value.
pub type EncodedBytes = fn(usize, Item, usize) -> usize;

/// The limits of [`KvReader::list`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListLimits {
    /// The limits of a result that is returned at once, and of each piece of a larger result. They must allow an item.
    pub piece: ScanLimits,
    /// The size in bytes beyond which a range with a limit is shortened. A range without a limit is never shortened.
    pub page_bytes_max: usize,
    /// The maximum work of the call, in the bytes of [`KEY_WORK_BYTES`](kv_api::mvcc::KEY_WORK_BYTES).
    pub work_bytes_max: usize,
}

/// The result of [`KvReader::list`].
#[derive(Debug)]
pub enum Listed {
    /// The result fits into one piece.
    Whole(Reply),
    /// The result is larger. [`KvReader::next_piece`] reads its items.
    Large(Box<Listing>),
}

/// A large result of a range, and the position of its next piece. It holds no items and no lock.
#[derive(Clone, Debug)]
pub struct Listing {
    /// The store's revision when the read began.
    pub revision: u64,
    /// The number of keys in the range, before the filters and the limits apply.
    pub count: u64,
    /// Whether the limits leave out further items.
    pub more: bool,
    /// The sum of [`EncodedBytes`] over the items of all pieces.
    pub encoded_bytes: usize,
    view: View,
    rest: Range,
    items_left: usize,
    piece: ScanLimits,
}

impl Listing {
    /// Returns whether [`KvReader::list`] reads such a range: it must be in ascending key order, and must not be a read
    /// of one current key.
    pub fn supports(range: &Range) -> bool {
        is_ordered(range)
    }

    /// Returns whether all pieces have been read.
    pub fn is_complete(&self) -> bool {
        self.items_left == 0
    }

    /// Returns whether the range filters its items, so that a piece may visit many more keys than it returns.
    pub fn has_filters(&self) -> bool {
        [&self.rest.mod_revisions, &self.rest.create_revisions].into_iter().any(|filter| *filter != (0..=u64::MAX))
    }
}

impl KvReader {
    /// Validates a range and begins to read it. May wait for the disk. The module `mvcc::ordered` states the cost.
    ///
    /// Returns `None` if only [`read`](KvReader::read) can serve the range. That is the case if the range is not
    /// [supported](Listing::supports), if no mvcc command was ever applied, or if the node no longer has all deletions
    /// since the range's revision in memory.
    ///
    /// # Errors
    /// Rejects an invalid range, a revision that is unavailable, and more work than the limits allow.
    pub fn list(
        &self,
        range: &Range,
        limits: ListLimits,
        encoded_bytes: EncodedBytes,
    ) -> Result<Result<Option<Listed>, Rejection>, KvError> {
        self.repeat_if_removed(|| {
            Op::Range(range.clone()).check(&KvLimits::APPLIED)?;
            let state = self.store.read();
            let (current, compacted) = (View::current(&state), state.compacted().unwrap_or(0));
            drop(state);
            let view = match range.revision {
                0 => current,
                revision => current.rewind(&self.store, check_revision(revision, compacted, current.revision)?)?,
            };
            let work_bytes = Cell::new(0);
            let spend = |bytes: usize| {
                work_bytes.set(work_bytes.get() + bytes);
                Rejection::check_size(Quantity::WorkBytes, work_bytes.get(), limits.work_bytes_max)
            };
            let read = OrderedRead { store: &self.store, view, spend: &spend };
            if !is_ordered(range) || !read.is_possible() {
                return Ok(None);
            }
            begin(&read, range, current.revision, limits, encoded_bytes).map(Some)
        })
    }

    /// Reads the next items of a listing that is not [complete](Listing::is_complete), and advances the listing. A
    /// piece has at least one item. May wait for the disk.
    ///
    /// # Errors
    /// If the node has dropped history that the piece needs: [`Rejection::Compacted`] if the range named a revision,
    /// and otherwise [`KvError::BeingReplaced`].
    pub fn next_piece(&self, listing: &mut Listing) -> Result<Result<Vec<ScanItem>, Rejection>, KvError> {
        let limits = ScanLimits { items_max: listing.piece.items_max.min(listing.items_left), ..listing.piece };
        let piece = self.repeat_if_removed(|| {
            let read = OrderedRead { store: &self.store, view: listing.view, spend: &|_| Ok(()) };
            let mut found = Vec::new();
            read.select(&listing.rest, limits, &mut |key, item| {
                found.push((key, item));
                Ok(())
            })?;
            if found.is_empty() {
                return Err(ReadError::Failed(KvError::BeingReplaced).into());
            }
            read.load(found)
        })?;
        if let Ok(items) = &piece
            && let Some(last) = items.last()
        {
            listing.items_left -= items.len();
            listing.rest.keys = listing.rest.keys.clone().after(&last.key);
        }
        Ok(piece)
    }
}

/// Measures the result, and reads it if it fits into one piece. `revision` is the current revision.
fn begin(
    read: &OrderedRead<'_>,
    range: &Range,
    revision: u64,
    limits: ListLimits,
    encoded_bytes: EncodedBytes,
) -> Result<Listed, OpError> {
    let (count, piece) = (read.count(range)?, limits.piece);
    let bytes_max = if range.limit.is_some() { limits.page_bytes_max } else { usize::MAX };
    let mut first_piece: Vec<Found> = Vec::new();
    let (mut items, mut bytes, mut total_bytes) = (0, 0, 0);
    let more = read.select(range, ScanLimits { items_max: items_max(range), bytes_max }, &mut |key, item| {
        items += 1;
        bytes += charge_bytes(key.as_bytes(), item.value_bytes());
        total_bytes += encoded_bytes(key.as_bytes().len(), metadata(&item), item.value_bytes());
        if items == 1 || (items <= piece.items_max && bytes <= piece.bytes_max) {
            first_piece.push((key, item));
        }
        Ok(())
    })?;
    if first_piece.len() == items {
        let outcome = Outcome::Range { items: read.load(first_piece)?, more, count };
        return Ok(Listed::Whole(Reply { revision, outcome }));
    }
    let (view, rest) = (read.view, range.clone());
    let listing = Listing { revision, count, more, encoded_bytes: total_bytes, view, rest, items_left: items, piece };
    Ok(Listed::Large(Box::new(listing)))
}

fn metadata(item: &LazyItem) -> Item {
    let ItemMeta { version, create_revision, mod_revision, owner } = item.meta();
    Item { value: Data::default(), version, create_revision, mod_revision, session: owner.map(Owner::to_stored) }
}
