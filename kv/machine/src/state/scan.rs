//! Pages of scan results, bounded in items and bytes.

use crate::state::derived::DerivedItem;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kv_api::{ITEM_OVERHEAD_BYTES, Item, ScanItem};

use super::IndexedItem;

/// An item, or the location of its value.
#[derive(Clone)]
pub(crate) enum Located {
    Here(Item),
    InTable(IndexedItem),
    Derived(Arc<DerivedItem>),
}

impl Located {
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Located::Here(item) => item.value.len(),
            Located::InTable(indexed) => indexed.value_bytes(),
            Located::Derived(derived) => derived.indexed.value_bytes(),
        }
    }
}

/// The limits of a page. A scan returns the first item whatever its size; otherwise it could never advance past that
/// item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLimits {
    /// The maximum number of items; 1,000 by default.
    pub items_max: usize,
    /// The maximum size of the keys and values, plus a flat overhead for each item; 4 MiB by default.
    pub bytes_max: usize,
}

impl Default for ScanLimits {
    fn default() -> ScanLimits {
        ScanLimits { items_max: 1000, bytes_max: 4 << 20 }
    }
}

/// Returns the size that an item is charged against byte limits.
pub(crate) fn charge_bytes(key: &[u8], value_bytes: usize) -> usize {
    ITEM_OVERHEAD_BYTES + key.len() + value_bytes
}

pub(crate) struct Page {
    pub(crate) items: Vec<ScanItem>,
    pub(crate) bytes: usize,
    pub(crate) more: bool,
}

/// A page whose values are still to be read.
pub(crate) struct PageBuilder {
    limits: ScanLimits,
    pub(crate) found: Vec<(Bytes, Located)>,
    pub(crate) bytes: usize,
    pub(crate) more: bool,
}

impl PageBuilder {
    pub(crate) fn new(limits: ScanLimits) -> PageBuilder {
        PageBuilder { limits, found: Vec::new(), bytes: 0, more: false }
    }

    /// Adds the next item, or breaks if the page is full.
    pub(crate) fn offer(&mut self, key: &[u8], item: Located) -> ControlFlow<()> {
        let bytes = self.bytes + charge_bytes(key, item.value_bytes());
        let full = self.found.len() >= self.limits.items_max;
        if full || (bytes > self.limits.bytes_max && !self.found.is_empty()) {
            self.more = true;
            return ControlFlow::Break(());
        }
        self.bytes = bytes;
        self.found.push((Bytes::copy_from_slice(key), item));
        ControlFlow::Continue(())
    }
}
