//! An ordered map from byte strings to short byte strings, which counts the keys before any key in logarithmic time. It
//! is a B+ tree of [packed lists](super::packed_list), whose nodes store the number of entries below them.
//!
//! Each entry is inserted with a *stamp*, such as a revision, and an iterator can skip the entries with low stamps. To
//! save memory, only the nodes store a stamp, which is an upper bound for their entries.

use std::hint::black_box;
use std::ops::Range;
use std::slice;

use super::packed_list::{ENTRY_OVERHEAD_BYTES, Entry, ListBuilder, PackedList, PackedValue, shared_bytes};

/// A node is split when it reaches this number of entries or children. Unit tests use small nodes to get deep trees.
const WIDTH_MAX: usize = if cfg!(test) { 8 } else { 64 };
/// A node that shrinks below this width is merged with a neighbour.
const WIDTH_MIN: usize = WIDTH_MAX * 7 / 16;
/// The width of the nodes that a [`TreeBuilder`] builds.
const WIDTH_BUILT: usize = WIDTH_MAX * 7 / 8;
/// The value of a separator.
const NO_VALUE: &[u8] = &[];

/// Returns the approximate memory that a tree needs for `entries` entries whose keys and values have `bytes` together.
/// It adds a quarter for the spare capacity of the leaves, the branches and the allocator's fragmentation.
pub(in crate::state) fn tree_bytes(entries: usize, bytes: usize) -> usize {
    (entries * ENTRY_OVERHEAD_BYTES + bytes) * 5 / 4
}

#[derive(Debug, Default)]
pub(in crate::state) struct CountedTree {
    root: TreeNode,
    /// The size of all keys and values.
    bytes: usize,
}

#[derive(Debug, Default)]
struct TreeNode {
    /// The number of entries in the subtree.
    len: usize,
    /// No entry in the subtree has a higher stamp.
    stamp: u64,
    /// The entries of a leaf, or the separators of a branch. Separator `i` is above all keys of child `i`, and not
    /// above any key of child `i + 1`.
    list: PackedList,
    /// A leaf has no children.
    children: Vec<TreeNode>,
}

impl CountedTree {
    pub(in crate::state) fn len(&self) -> usize {
        self.root.len
    }

    /// Returns the approximate memory use, which depends only on the current entries.
    pub(in crate::state) fn memory_bytes(&self) -> usize {
        tree_bytes(self.len(), self.bytes)
    }

    pub(in crate::state) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let mut node = &self.root;
        while !node.is_leaf() {
            node = &node.children[node.child_for(key)];
        }
        Some(node.list.get(node.list.search(key).ok()?).1)
    }

    /// Loads the entries of these keys into the CPU's cache. A lookup waits for several cache misses, one after
    /// another. Here all keys descend together, so that their misses overlap.
    pub(in crate::state) fn prefetch(&self, keys: &[&[u8]]) {
        let (mut nodes, mut wanted) = (vec![&self.root; keys.len()], Vec::with_capacity(WIDTH_MAX / 4 * keys.len()));
        // All leaves have the same depth.
        while nodes.first().is_some_and(|node| !node.is_leaf()) {
            nodes.iter_mut().zip(keys).for_each(|(node, key)| *node = &node.children[node.child_for(key)]);
            black_box(nodes.iter().fold(0, |widths, node| widths ^ node.list.len() ^ node.children.len()));
            // The few branches near the root are in the cache already.
            if nodes.first().is_some_and(|node| node.children.first().is_none_or(TreeNode::is_leaf)) {
                nodes.iter().flat_map(|node| node.list.searched_bytes()).for_each(|byte| wanted.push(byte));
                load(&mut wanted);
            }
        }
        wanted.extend(nodes.iter().zip(keys).filter_map(|(node, key)| node.list.record_bytes(key)).flatten());
        load(&mut wanted);
    }

    /// Inserts an entry or replaces its value, and returns the previous value. The value must fit a [`PackedValue`].
    pub(in crate::state) fn insert(&mut self, key: &[u8], value: &[u8], stamp: u64) -> Option<PackedValue> {
        let previous = self.root.insert(key, value, stamp);
        self.bytes += key.len() + value.len();
        self.bytes -= previous.as_ref().map_or(0, |previous| key.len() + previous.len());
        if let Some((separator, right)) = self.root.split_if_full() {
            let left = std::mem::take(&mut self.root);
            self.root = TreeNode::branch(separator_list(&[separator]), vec![left, right]);
        }
        previous
    }

    /// Removes a key, and returns its value.
    pub(in crate::state) fn remove(&mut self, key: &[u8]) -> Option<PackedValue> {
        let value = self.edit_leaf(key, PackedList::remove)?;
        self.bytes -= key.len() + value.len();
        Some(value)
    }

    /// Removes the key `first` and the following keys of its leaf, at most `count_max` in all. Returns their entries.
    pub(in crate::state) fn remove_run(&mut self, first: &[u8], count_max: usize) -> Option<PackedList> {
        let run = self.edit_leaf(first, |leaf, start| {
            let end = start + count_max.min(leaf.len() - start);
            let run = leaf.copy(start..end);
            *leaf = (0..start).chain(end..leaf.len()).map(|at| leaf.get(at)).collect();
            run
        })?;
        self.bytes -= run.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        Some(run)
    }

    /// If the key exists, lets `remove` take entries from its leaf, given the position of the key.
    fn edit_leaf<R>(&mut self, key: &[u8], remove: impl FnOnce(&mut PackedList, usize) -> R) -> Option<R> {
        let removed = self.root.edit_leaf(key, remove)?;
        if self.root.children.len() == 1 {
            let only = self.root.children.remove(0);
            self.root = only;
        }
        Some(removed)
    }

    /// Returns the number of keys below `key`.
    pub(in crate::state) fn count_before(&self, key: &[u8]) -> usize {
        let (mut node, mut count) = (&self.root, 0_usize);
        while !node.is_leaf() {
            let at = node.child_for(key);
            count += node.children[..at].iter().map(|child| child.len).sum::<usize>();
            node = &node.children[at];
        }
        count + node.position_of(key)
    }

    /// Iterates in order from the key `start` on. The iterator yields every entry whose stamp is at least `stamp_min`,
    /// and may yield the neighbours of those entries too.
    pub(in crate::state) fn iter_from(&self, start: &[u8], stamp_min: u64) -> Iter<'_> {
        let mut node = &self.root;
        let mut iter = Iter { branches: Vec::new(), leaf: &node.list, positions: 0..0, stamp_min };
        while node.stamp >= stamp_min {
            if node.is_leaf() {
                (iter.leaf, iter.positions) = (&node.list, node.position_of(start)..node.len);
                break;
            }
            let at = node.child_for(start);
            iter.branches.push(node.children[at + 1..].iter());
            node = &node.children[at];
        }
        iter
    }
}

impl TreeNode {
    fn leaf(list: PackedList, stamp: u64) -> TreeNode {
        TreeNode { len: list.len(), stamp, list, children: Vec::new() }
    }

    fn branch(list: PackedList, children: Vec<TreeNode>) -> TreeNode {
        let len = children.iter().map(|child| child.len).sum();
        let stamp = children.iter().map(|child| child.stamp).max().unwrap_or(0);
        TreeNode { len, stamp, list, children }
    }

    fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    fn width(&self) -> usize {
        if self.is_leaf() { self.list.len() } else { self.children.len() }
    }

    /// Returns the position of the child of a branch in which the key belongs.
    fn child_for(&self, key: &[u8]) -> usize {
        self.list.search(key).map_or_else(|at| at, |at| at + 1)
    }

    /// Returns the number of keys of a leaf that are below `key`.
    fn position_of(&self, key: &[u8]) -> usize {
        self.list.search(key).unwrap_or_else(|at| at)
    }

    fn insert(&mut self, key: &[u8], value: &[u8], stamp: u64) -> Option<PackedValue> {
        let previous = if self.is_leaf() {
            self.list.put(key, value)
        } else {
            let at = self.child_for(key);
            let previous = self.children[at].insert(key, value, stamp);
            self.split_child_if_full(at);
            previous
        };
        self.len += usize::from(previous.is_none());
        self.stamp = self.stamp.max(stamp);
        previous
    }

    fn edit_leaf<R>(&mut self, key: &[u8], remove: impl FnOnce(&mut PackedList, usize) -> R) -> Option<R> {
        if self.is_leaf() {
            let at = self.list.search(key).ok()?;
            let removed = remove(&mut self.list, at);
            self.len = self.list.len();
            return Some(removed);
        }
        let at = self.child_for(key);
        let others = self.len - self.children[at].len;
        let removed = self.children[at].edit_leaf(key, remove)?;
        self.len = others + self.children[at].len;
        if self.children[at].width() < WIDTH_MIN && self.children.len() > 1 {
            self.merge_children(at.saturating_sub(1));
        }
        Some(removed)
    }

    /// Merges the child `at` with the next child, and splits the result if it is too wide.
    fn merge_children(&mut self, at: usize) {
        let right = self.children.remove(at + 1);
        let left = &mut self.children[at];
        let separator = (!left.is_leaf()).then_some(self.list.get(at));
        let merged: PackedList = left.list.iter().chain(separator).chain(right.list.iter()).collect();
        left.list = merged;
        left.len += right.len;
        left.stamp = left.stamp.max(right.stamp);
        left.children.extend(right.children);
        self.list.remove(at);
        self.split_child_if_full(at);
    }

    fn split_child_if_full(&mut self, at: usize) {
        if let Some((separator, right)) = self.children[at].split_if_full() {
            self.list.put(&separator, NO_VALUE);
            self.children.insert(at + 1, right);
        }
    }

    /// Moves the upper half of a full node to a new node. Returns the separator and the new node.
    fn split_if_full(&mut self) -> Option<(Vec<u8>, TreeNode)> {
        if self.width() < WIDTH_MAX {
            return None;
        }
        let half = self.width() / 2;
        let TreeNode { stamp, list, mut children, .. } = std::mem::take(self);
        let upper = list.copy(half..list.len());
        if children.is_empty() {
            *self = TreeNode::leaf(list.copy(0..half), stamp);
            return Some((separator_between(&self.list, &upper), TreeNode::leaf(upper, stamp)));
        }
        let right = TreeNode::branch(upper, children.split_off(half));
        children.shrink_to_fit();
        *self = TreeNode::branch(list.copy(0..half - 1), children);
        Some((list.key(half - 1).to_vec(), right))
    }
}

/// Reads these bytes, and empties the list. The CPU runs only a few hundred instructions ahead of a cache miss, so the
/// more misses overlap, the less the loop does besides reading.
fn load(bytes: &mut Vec<&u8>) {
    black_box(bytes.drain(..).fold(0, |bits, byte| bits | byte));
}

/// Returns the shortest separator for two neighbouring leaves, which must not be empty.
fn separator_between(left: &PackedList, right: &PackedList) -> Vec<u8> {
    let (last, first) = (left.key(left.len() - 1), right.key(0));
    first[..=shared_bytes(last, first)].to_vec()
}

fn separator_list(separators: &[Vec<u8>]) -> PackedList {
    separators.iter().map(|separator| (separator.as_slice(), NO_VALUE)).collect()
}

/// Builds a tree from entries with distinct keys in ascending order, much faster than inserting them.
#[derive(Debug, Default)]
pub(in crate::state) struct TreeBuilder {
    /// The finished leaves, each with the separator before it.
    leaves: Vec<(Vec<u8>, TreeNode)>,
    leaf: ListBuilder,
    /// The highest stamp of the unfinished leaf.
    stamp: u64,
    bytes: usize,
}

impl TreeBuilder {
    pub(in crate::state) fn push(&mut self, key: &[u8], value: &[u8], stamp: u64) {
        if self.leaf.len() == WIDTH_BUILT {
            self.finish_leaf();
        }
        self.leaf.push(key, value);
        self.stamp = self.stamp.max(stamp);
        self.bytes += key.len() + value.len();
    }

    fn finish_leaf(&mut self) {
        let list = self.leaf.finish();
        let separator = self.leaves.last().map_or_else(Vec::new, |(_, left)| separator_between(&left.list, &list));
        self.leaves.push((separator, TreeNode::leaf(list, self.stamp)));
        self.stamp = 0;
    }

    pub(in crate::state) fn finish(mut self) -> CountedTree {
        // The last leaf is empty only if it is the only leaf.
        self.finish_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut nodes = std::mem::take(&mut level).into_iter();
            while nodes.len() > 0 {
                let (mut separators, children): (Vec<Vec<u8>>, Vec<TreeNode>) =
                    nodes.by_ref().take(WIDTH_BUILT).unzip();
                let first = separators.remove(0);
                level.push((first, TreeNode::branch(separator_list(&separators), children)));
            }
        }
        CountedTree { root: level.pop().map_or_else(TreeNode::default, |(_, root)| root), bytes: self.bytes }
    }
}

/// See [`CountedTree::iter_from`].
pub(in crate::state) struct Iter<'a> {
    /// The nodes that are still to be visited, for each level from the root down.
    branches: Vec<slice::Iter<'a, TreeNode>>,
    leaf: &'a PackedList,
    /// The positions in the leaf that are still to be visited.
    positions: Range<usize>,
    stamp_min: u64,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            if let Some(at) = self.positions.next() {
                return Some(self.leaf.get(at));
            }
            let Some(node) = self.branches.last_mut()?.next() else {
                self.branches.pop();
                continue;
            };
            if node.stamp < self.stamp_min {
                continue;
            }
            if node.is_leaf() {
                (self.leaf, self.positions) = (&node.list, 0..node.len);
            } else {
                self.branches.push(node.children.iter());
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(in crate::state) mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    /// Generates keys that often repeat, share long prefixes, are prefixes of each other, or have zero bytes.
    pub(in crate::state) fn any_key() -> impl Strategy<Value = Vec<u8>> {
        (0_usize..4, 0_usize..2, vec(0_usize..3, 0..4)).prop_map(|(prefix, zeros, rest)| {
            let mut key = vec![1_u8; [0, 3, 21, 300][prefix]];
            key.resize(key.len() + 4 * zeros, 0);
            key.extend(rest.into_iter().map(|at| [0_u8, 1, 255][at]));
            key
        })
    }

    /// Returns a value whose length and content depend on the stamp.
    fn value(stamp: u64) -> Vec<u8> {
        vec![stamp as u8; stamp as usize % 72]
    }

    fn check_iteration(tree: &CountedTree, expected: &BTreeMap<Vec<u8>, u64>, start: &[u8], stamp_min: u64) {
        let is_wanted = |key: &[u8]| expected[key] >= stamp_min;
        let found = tree.iter_from(start, stamp_min).filter(|entry| is_wanted(entry.0));
        let found: Vec<_> = found.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        let wanted = expected.iter().filter(|entry| entry.0.as_slice() >= start && *entry.1 >= stamp_min);
        assert_eq!(found, wanted.map(|(key, stamp)| (key.clone(), value(*stamp))).collect::<Vec<_>>());
        let bytes: usize = expected.iter().map(|(key, stamp)| key.len() + value(*stamp).len()).sum();
        assert_eq!((tree.len(), tree.bytes), (expected.len(), bytes));
    }

    proptest! {
        #[test]
        fn the_tree_behaves_like_an_ordered_map(
            initial in btree_map(any_key(), 0_u64..100, 0..100),
            changes in vec((any_key(), proptest::option::weighted(0.7, 0_u64..100)), 0..300),
            stamp_min in 0_u64..100,
        ) {
            let mut expected: BTreeMap<Vec<u8>, u64> = initial;
            let mut builder = TreeBuilder::default();
            for (key, stamp) in &expected {
                builder.push(key, &value(*stamp), *stamp);
            }
            let mut tree = builder.finish();
            // The last changes remove all keys.
            let keys = changes.iter().map(|change| &change.0).chain(expected.keys());
            let removals: Vec<(Vec<u8>, Option<u64>)> = keys.map(|key| (key.clone(), None)).collect();
            for (at, (key, stamp)) in changes.into_iter().chain(removals).enumerate() {
                let (previous, wanted) = match stamp {
                    Some(stamp) => (tree.insert(&key, &value(stamp), stamp), expected.insert(key.clone(), stamp)),
                    None => (tree.remove(&key), expected.remove(&key)),
                };
                prop_assert_eq!(previous.map(|previous| previous.to_vec()), wanted.map(value));
                tree.prefetch(&[&key, &[], &[u8::MAX; 9]]);
                prop_assert_eq!(tree.get(&key).map(|found| found.to_vec()), stamp.map(value));
                prop_assert_eq!(tree.count_before(&key), expected.range(..key.clone()).count());
                if at.is_multiple_of(32) {
                    check_iteration(&tree, &expected, &key, 0);
                    check_iteration(&tree, &expected, &key, stamp_min);
                }
            }
            check_iteration(&tree, &expected, &[], 0);
        }

        #[test]
        fn a_run_is_the_next_keys_of_the_map(
            mut expected in btree_map(any_key(), 0_u64..100, 0..200),
            runs in vec((any_key(), 1_usize..12), 0..100),
        ) {
            let mut tree = CountedTree::default();
            for (key, stamp) in &expected {
                tree.insert(key, &value(*stamp), *stamp);
            }
            for (start, count_max) in runs {
                let next: Vec<_> = expected.range(start..).take(count_max).map(|(key, _)| key.clone()).collect();
                let Some(first) = next.first() else { continue };
                let run = tree.remove_run(first, count_max).unwrap();
                prop_assert!((1..=count_max).contains(&run.len()));
                for ((key, found), wanted) in run.iter().zip(&next) {
                    prop_assert_eq!((key, found), (&wanted[..], &value(expected.remove(wanted).unwrap())[..]));
                }
                prop_assert_eq!(tree.count_before(first), expected.range(..first.clone()).count());
                check_iteration(&tree, &expected, &[], 0);
            }
        }
    }

    #[test]
    fn a_search_for_new_entries_visits_few_entries() {
        let mut tree = CountedTree::default();
        for number in 0..20_000_u32 {
            tree.insert(&(2 * number).to_be_bytes(), NO_VALUE, 1);
        }
        tree.insert(&777_u32.to_be_bytes(), NO_VALUE, 2);
        assert_eq!(tree.count_before(&30_000_u32.to_be_bytes()), 15_001);
        let new: Vec<_> = tree.iter_from(&[], 2).map(|(key, _)| u32::from_be_bytes(key.try_into().unwrap())).collect();
        assert!(new.contains(&777) && new.len() <= WIDTH_MAX, "{new:?}");
    }
}
