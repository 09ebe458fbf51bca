//! The in-memory index, which maps each key to its current item. One [counted tree](self::counted_tree) of
//! [packed items](self::packed_item) serves lookups, ranges and counts. The stamp of a key is the revision at which
//! the key was created.

pub(super) mod counted_tree;
pub(crate) mod index_key;
mod packed_item;
pub(super) mod packed_list;
pub(super) mod restored_items;
mod sorted_runs;

use kv_api::KeyRange;

use self::counted_tree::{CountedTree, TreeBuilder, tree_bytes};
use self::index_key::IndexKey;
use self::packed_item::{TYPICAL_ITEM_BYTES, pack, unpack, unpack_owner};
use self::packed_list::Entry;
use super::IndexedItem;
use super::owner::Owner;

/// Returns the approximate memory of an index of `keys` keys that have `key_bytes` together.
pub(crate) fn estimate_index_bytes(keys: u64, key_bytes: u64) -> u64 {
    // The casts are exact on 64-bit targets.
    let keys = keys as usize;
    tree_bytes(keys, key_bytes as usize + keys * TYPICAL_ITEM_BYTES) as u64
}

#[derive(Debug, Default)]
pub(super) struct Index {
    tree: CountedTree,
    /// The number of keys that have an owner.
    owned: usize,
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    /// Returns the approximate memory use, which depends only on the current keys and items.
    pub(super) fn memory_bytes(&self) -> usize {
        self.tree.memory_bytes()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<IndexedItem> {
        self.tree.get(key).map(unpack)
    }

    /// See [`CountedTree::prefetch`].
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        self.tree.prefetch(keys);
    }

    /// Returns the previous item.
    pub(super) fn insert(&mut self, key: &[u8], item: IndexedItem) -> Option<IndexedItem> {
        self.owned += usize::from(item.owner.is_some());
        self.tree.insert(key, &pack(&item), item.create_revision).map(|previous| self.on_removed(&previous))
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<IndexedItem> {
        self.tree.remove(key).map(|previous| self.on_removed(&previous))
    }

    /// Removes some of the first keys of a range, and returns them with their items. The range must have `count_max` keys.
    pub(super) fn remove_first(&mut self, range: &KeyRange, count_max: usize) -> Vec<(IndexKey, IndexedItem)> {
        let first = self.keys_created_since(range, 0).next().map(IndexKey::new);
        let run = first.and_then(|first| self.tree.remove_run(first.as_bytes(), count_max)).unwrap_or_default();
        run.iter().map(|(key, packed)| (IndexKey::new(key), self.on_removed(packed))).collect()
    }

    fn on_removed(&mut self, packed: &[u8]) -> IndexedItem {
        let item = unpack(packed);
        self.owned -= usize::from(item.owner.is_some());
        item
    }

    /// Iterates in order over the keys of a range that were created at `revision` or later, with their items. The
    /// iterator may also yield older neighbours of those keys.
    pub(super) fn created_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = (&'a [u8], IndexedItem)> {
        self.entries(range, revision).map(|(key, packed)| (key, unpack(packed)))
    }

    /// Works like [`Index::created_since`], but unpacks no items.
    pub(super) fn keys_created_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = &'a [u8]> {
        self.entries(range, revision).map(|(key, _)| key)
    }

    fn entries<'a>(&'a self, range: &'a KeyRange, revision: u64) -> impl Iterator<Item = Entry<'a>> {
        let from_start = self.tree.iter_from(&range.start[..], revision);
        from_start.take_while(move |entry| range.end.as_deref().is_none_or(|end| entry.0 < end))
    }

    /// Returns the number of keys in a range, in logarithmic time.
    pub(super) fn count(&self, range: &KeyRange) -> usize {
        let before = |bound: &[u8]| self.tree.count_before(bound);
        // The bounds may cross.
        range.end.as_deref().map_or(self.len(), before).saturating_sub(before(&range.start[..]))
    }

    /// Iterates in order over the keys that have an owner. It visits all keys up to the last of them.
    pub(super) fn owned_keys(&self) -> impl Iterator<Item = (&[u8], Owner)> {
        self.tree.iter_from(&[], 0).filter_map(|(key, packed)| Some((key, unpack_owner(packed)?))).take(self.owned)
    }
}

/// Builds an index from distinct keys in ascending order.
#[derive(Debug, Default)]
pub(super) struct IndexBuilder {
    tree: TreeBuilder,
    owned: usize,
}

impl IndexBuilder {
    /// Adds the next key with its packed item, and returns that item.
    pub(super) fn push(&mut self, key: &[u8], packed: &[u8]) -> IndexedItem {
        let item = unpack(packed);
        self.owned += usize::from(item.owner.is_some());
        self.tree.push(key, packed, item.create_revision);
        item
    }

    pub(super) fn finish(self) -> Index {
        Index { tree: self.tree.finish(), owned: self.owned }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::state::index::counted_tree::tests::any_key;
    use crate::state::index::packed_item::tests::any_item;

    proptest! {
        #[test]
        fn the_index_behaves_like_an_ordered_map(
            changes in proptest::collection::vec((any_key(), proptest::option::weighted(0.7, any_item())), 1..150),
            start in any_key(),
            end in proptest::option::of(any_key()),
        ) {
            let mut expected: BTreeMap<Vec<u8>, IndexedItem> = BTreeMap::new();
            let mut index = Index::default();
            for (key, item) in changes {
                match item {
                    Some(item) => prop_assert_eq!(index.insert(&key, item), expected.insert(key.clone(), item)),
                    None => prop_assert_eq!(index.remove(&key), expected.remove(&key)),
                }
                prop_assert_eq!(index.get(&key), item);
            }
            prop_assert_eq!(index.len(), expected.len());
            let owned: Vec<_> = index.owned_keys().map(|(key, owner)| (key.to_vec(), owner)).collect();
            let wanted: Vec<_> = expected.iter().filter_map(|(key, item)| Some((key.clone(), item.owner?))).collect();
            prop_assert_eq!(owned, wanted);
            let range = KeyRange { start: start.into(), end: end.map(Into::into) };
            let found: Vec<_> = index.created_since(&range, 0).map(|(key, item)| (key.to_vec(), item)).collect();
            prop_assert_eq!(index.count(&range), found.len());
            prop_assert_eq!(found, expected.into_iter().filter(|(key, _)| range.contains(key)).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_key_of_16_bytes_is_charged_61_bytes_as_an_import_estimates() {
        let mut index = Index::default();
        for number in 9_000_000..9_001_000_u64 {
            let (version, create_revision, mod_revision, hash, value_bytes) = (1, number, number, number, 256);
            let item = IndexedItem { number, version, create_revision, mod_revision, hash, owner: None, value_bytes };
            index.insert(format!("bench-{number:010}").as_bytes(), item);
        }
        assert_eq!((index.memory_bytes(), estimate_index_bytes(1000, 16_000)), (61_250, 61_250));
    }
}
