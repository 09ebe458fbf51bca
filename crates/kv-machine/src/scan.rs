//! Pages of scan results, bounded in items and bytes.

use std::ops::ControlFlow;

use bytes::Bytes;
use kv_api::{ITEM_OVERHEAD_BYTES, ScanItem};

use crate::store::Located;

/// The limits of a page. A scan returns the first item whatever its size; otherwise it could not get past it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLimits {
    pub items_max: usize,
    /// Counts keys, values and a flat overhead for each item.
    pub bytes_max: usize,
}

impl Default for ScanLimits {
    fn default() -> ScanLimits {
        ScanLimits { items_max: 1000, bytes_max: 4 << 20 }
    }
}

/// What an item counts in a limit of bytes.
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
