//! A key on its way into or out of the index. A short key is stored inline, so that copying it allocates nothing and
//! comparing it follows no pointer.

use std::cmp::Ordering;
use std::sync::Arc;

/// The maximum length of an inline key. With its length and the variant tag, it fills the 24 bytes that a long key
/// needs.
const SHORT_BYTES_MAX: usize = 22;
/// The reference counts of a long key, and the allocator's overhead.
const ALLOCATION_BYTES: usize = 32;

/// A key that compares like its bytes. Equal bytes have only one representation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IndexKey {
    Short { length: u8, bytes: [u8; SHORT_BYTES_MAX] },
    Long(Arc<[u8]>),
}

impl IndexKey {
    pub(crate) fn new(key: &[u8]) -> IndexKey {
        let mut bytes = [0; SHORT_BYTES_MAX];
        let Some(start) = bytes.get_mut(..key.len()) else { return IndexKey::Long(key.into()) };
        start.copy_from_slice(key);
        // The cast is exact: at most SHORT_BYTES_MAX.
        IndexKey::Short { length: key.len() as u8, bytes }
    }

    /// Returns approximately how much memory [`IndexKey::new`] allocates. Clones share that memory.
    pub(crate) fn heap_bytes(key: &[u8]) -> usize {
        if key.len() <= SHORT_BYTES_MAX { 0 } else { ALLOCATION_BYTES + key.len() }
    }

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            IndexKey::Short { length, bytes } => &bytes[..usize::from(*length)],
            IndexKey::Long(bytes) => bytes,
        }
    }
}

impl Ord for IndexKey {
    #[inline]
    fn cmp(&self, other: &IndexKey) -> Ordering {
        // One integer comparison decides for most short keys. Zero padding sorts first, like the end of a key.
        if let (IndexKey::Short { bytes: own, .. }, IndexKey::Short { bytes: others, .. }) = (self, other) {
            let prefix = |bytes: &[u8; SHORT_BYTES_MAX]| bytes.first_chunk().copied().map(u128::from_be_bytes);
            let order = prefix(own).cmp(&prefix(others));
            if order.is_ne() {
                return order;
            }
        }
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for IndexKey {
    #[inline]
    fn partial_cmp(&self, other: &IndexKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
