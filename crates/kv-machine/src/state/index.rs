//! The in-memory index, which maps each key to a fixed-size value. Hash tables serve point lookups, and an ordered set
//! of the same keys serves ranges and counts.
//!
//! An ordered map alone would work, but a lookup touches about twenty memory locations, and with many keys none of them
//! is in the CPU cache. Every put looks up its key on every node.

use std::collections::HashMap;

use kv_api::KeyRange;
use twox_hash::XxHash3_64;

use super::counted_tree::CountedTree;
use super::index_key::IndexKey;

/// The number of hash tables. A table that grows moves all its items while entries wait. With this many tables, an
/// index of ten million keys pauses for milliseconds instead of a second.
const TABLES: usize = 256;

/// A value of the index.
pub(crate) trait Created {
    /// Returns the revision at which the key was created. It must stay the same until the key is removed.
    fn create_revision(&self) -> u64;
}

#[derive(Debug)]
pub(crate) struct Index<V> {
    tables: Vec<HashMap<IndexKey, V>>,
    /// `None` until [`Index::sort`]. The stamp of a key is the revision at which it was created.
    keys: Option<CountedTree<IndexKey>>,
    len: usize,
    /// The memory that the keys have allocated.
    key_bytes: usize,
}

impl<V: Created> Index<V> {
    /// Creates an empty index with capacity for `keys` keys. It serves no ranges until [`Index::sort`] is called.
    pub(crate) fn unsorted(keys: usize) -> Index<V> {
        Index {
            tables: (0..TABLES).map(|_| HashMap::with_capacity(keys / TABLES)).collect(),
            keys: None,
            len: 0,
            key_bytes: 0,
        }
    }

    /// Sorts the keys, and keeps them sorted from now on. During recovery, this is faster than inserting each key in
    /// order.
    pub(crate) fn sort(&mut self) {
        let mut keys = Vec::with_capacity(self.len);
        keys.extend(self.tables.iter().flatten().map(|(key, value)| (key.clone(), value.create_revision())));
        keys.sort_unstable();
        self.keys = Some(CountedTree::from_sorted(keys));
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate memory use of the index.
    pub(crate) fn memory_bytes(&self) -> usize {
        // On average, a hash table has 8 slots per 5 keys, and the set has 3 slots per 2 keys.
        let per_key = (size_of::<(IndexKey, V)>() + 1) * 8 / 5 + size_of::<IndexKey>() * 3 / 2;
        self.key_bytes + per_key * self.len()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        self.tables[table(key)].get(key)
    }

    /// Returns the previous value.
    pub(crate) fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        let table = &mut self.tables[table(key)];
        if let Some(current) = table.get_mut(key) {
            return Some(std::mem::replace(current, value));
        }
        self.len += 1;
        self.key_bytes += IndexKey::heap_bytes(key);
        let key = IndexKey::new(key);
        if let Some(keys) = &mut self.keys {
            keys.insert(key.clone(), value.create_revision());
        }
        table.insert(key, value)
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let (stored_key, removed) = self.tables[table(key)].remove_entry(key)?;
        if let Some(keys) = &mut self.keys {
            keys.remove(&stored_key);
        }
        self.len -= 1;
        self.key_bytes -= IndexKey::heap_bytes(key);
        Some(removed)
    }

    /// Iterates over the keys of a range, in order.
    pub(crate) fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a [u8], &'a V)> {
        self.keys_created_since(range, 0).map(IndexKey::as_bytes).map(|key| match self.get(key) {
            Some(value) => (key, value),
            None => unreachable!("the ordered set has a key that the hash tables lack"),
        })
    }

    /// Iterates in order over the keys of a range that were created at `revision` or later. The iterator may also yield
    /// older neighbours of those keys.
    pub(crate) fn keys_created_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = &'a IndexKey> {
        let from_start = self.sorted_keys().iter_from(|key| key.as_bytes() < &range.start[..], revision);
        from_start.take_while(move |key| range.end.as_deref().is_none_or(|end| key.as_bytes() < end))
    }

    /// Returns the number of keys in a range, in logarithmic time.
    pub(crate) fn count(&self, range: &KeyRange) -> usize {
        let before = |bound: &[u8]| self.sorted_keys().count_before(|key| key.as_bytes() < bound);
        // The bounds may cross.
        range.end.as_deref().map_or(self.len, before).saturating_sub(before(&range.start[..]))
    }

    fn sorted_keys(&self) -> &CountedTree<IndexKey> {
        let Some(keys) = &self.keys else { unreachable!("a range is read before the index is sorted") };
        keys
    }

    /// Iterates over all keys, in arbitrary order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.tables.iter().flatten().map(|(key, value)| (key.as_bytes(), value))
    }
}

/// Selects the hash table for a key. Unlike the tables' own hash, this hash has no secret, but collisions only make one
/// table larger than the others.
fn table(key: &[u8]) -> usize {
    // The cast is exact: the remainder is small.
    (XxHash3_64::oneshot(key) % TABLES as u64) as usize
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Created for u8 {
        fn create_revision(&self) -> u64 {
            1
        }
    }

    /// Generates few distinct keys, with lengths near zero and near the maximum inline length.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (prop_oneof![Just(0), Just(21)], proptest::collection::vec(0_u8..3, 0..4))
            .prop_map(|(prefix, rest)| [vec![1; prefix], rest].concat())
    }

    proptest! {
        #[test]
        fn the_index_behaves_like_an_ordered_map(
            changes in proptest::collection::vec((key(), any::<Option<u8>>()), 1..60),
            sorted_at in 0_usize..60,
            start in key(),
            end in proptest::option::of(key()),
        ) {
            let mut expected = BTreeMap::new();
            let mut index = Index::<u8>::unsorted(0);
            let sorted_at = sorted_at % changes.len();
            for (at, (key, value)) in changes.into_iter().enumerate() {
                if at == sorted_at {
                    index.sort();
                }
                match value {
                    Some(value) => prop_assert_eq!(index.insert(&key, value), expected.insert(key, value)),
                    None => prop_assert_eq!(index.remove(&key), expected.remove(&key)),
                }
            }
            prop_assert_eq!(index.len(), expected.len());
            prop_assert_eq!(index.key_bytes, expected.keys().map(|key| IndexKey::heap_bytes(key)).sum::<usize>());
            let in_range = |key: &[u8]| *key >= *start && end.as_ref().is_none_or(|end| *key < **end);
            let range = KeyRange { start: start.clone().into(), end: end.clone().map(Into::into) };
            let found: Vec<_> = index.range(&range).map(|(key, value)| (key.to_vec(), *value)).collect();
            let all: BTreeMap<_, _> = index.iter().map(|(key, value)| (key.to_vec(), *value)).collect();
            prop_assert_eq!(index.count(&range), found.len());
            prop_assert_eq!(found, expected.clone().into_iter().filter(|(key, _)| in_range(key)).collect::<Vec<_>>());
            prop_assert_eq!(all, expected);
        }
    }
}
