//! The counts that lists in progress have got with their last page.
//!
//! Each page of a list reports how many keys are left at the list's revision. Counting them visits every key of the
//! rest that was created or deleted since. But the next count is the last count minus the keys in between, so a list
//! that remembers its count visits each such key once, and not once for each page.

use std::collections::VecDeque;

use consensus_api::Data;
use kv_api::KeyRange;
use parking_lot::Mutex;

/// The maximum number of lists. The list that has waited longest is forgotten, and counts its rest again.
const LISTS_MAX: usize = 128;

/// A state of the keys: the [generation](super::store::Store::generation) and the revision.
pub(crate) type Version = (u64, u64);

struct Counted {
    version: Version,
    keys: KeyRange,
    count: u64,
}

#[derive(Default)]
pub(crate) struct ListCounts(Mutex<VecDeque<Counted>>);

impl ListCounts {
    /// Removes the shortest counted range that ends with `keys`, and returns its start and its count.
    pub(crate) fn take(&self, version: Version, keys: &KeyRange) -> Option<(Data, u64)> {
        let mut lists = self.0.lock();
        let precedes = |list: &Counted| {
            list.version == version && list.keys.end == keys.end && list.keys.start[..] < keys.start[..]
        };
        let earlier = lists.iter().enumerate().filter(|(_, list)| precedes(list));
        let (at, _) = earlier.max_by_key(|(_, list)| &list.keys.start[..])?;
        lists.remove(at).map(|list| (list.keys.start, list.count))
    }

    pub(crate) fn insert(&self, version: Version, keys: &KeyRange, count: u64) {
        // The bounds may be parts of a large request.
        let copy = |key: &Data| Data::from(key.to_vec());
        let keys = KeyRange { start: copy(&keys.start), end: keys.end.as_ref().map(copy) };
        let mut lists = self.0.lock();
        lists.truncate(LISTS_MAX - 1);
        lists.push_front(Counted { version, keys, count });
    }
}
