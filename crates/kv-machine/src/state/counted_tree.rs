//! An ordered set that counts the items before any position in logarithmic time. It is a B+ tree whose nodes store the
//! number of items below them.
//!
//! Each item is inserted with a *stamp*, such as a revision, and an iterator can skip the items with low stamps. To
//! save memory, only the nodes store a stamp, which is an upper bound for their items.

use std::slice;

/// A node is split when it reaches this number of items or children. Unit tests use small nodes to get deep trees.
const WIDTH_MAX: usize = if cfg!(test) { 8 } else { 64 };
/// A node that shrinks below this width is merged with a neighbour.
const WIDTH_MIN: usize = WIDTH_MAX * 7 / 16;
/// The width of the nodes that [`CountedTree::from_sorted`] builds.
const WIDTH_BUILT: usize = WIDTH_MAX * 7 / 8;

#[derive(Debug)]
pub(crate) struct CountedTree<T> {
    root: Node<T>,
}

#[derive(Debug)]
struct Node<T> {
    /// The number of items in the subtree.
    len: usize,
    /// No item in the subtree has a higher stamp.
    stamp: u64,
    content: Content<T>,
}

#[derive(Debug)]
enum Content<T> {
    Leaf(Vec<T>),
    /// `separators[i]` is above all items of `children[i]`, and not above any item of `children[i + 1]`.
    Branch {
        separators: Vec<T>,
        children: Vec<Node<T>>,
    },
}

impl<T: Ord + Clone> CountedTree<T> {
    pub(crate) fn new() -> CountedTree<T> {
        CountedTree { root: Node::leaf(Vec::new(), 0) }
    }

    /// Builds a tree from distinct items in ascending order, each with its stamp.
    pub(crate) fn from_sorted(items: Vec<(T, u64)>) -> CountedTree<T> {
        // The nodes of one level, each with its first item.
        let mut level: Vec<(T, Node<T>)> = Vec::new();
        let mut items = items.into_iter().peekable();
        while let Some(first) = items.peek().map(|(item, _)| item.clone()) {
            let (mut leaf, mut stamp_max) = (Vec::with_capacity(WIDTH_MAX), 0_u64);
            for (item, stamp) in items.by_ref().take(WIDTH_BUILT) {
                leaf.push(item);
                stamp_max = stamp_max.max(stamp);
            }
            level.push((first, Node::leaf(leaf, stamp_max)));
        }
        while level.len() > 1 {
            let mut nodes = std::mem::take(&mut level).into_iter();
            while let Some((first, node)) = nodes.next() {
                let (separators, mut children): (Vec<T>, Vec<Node<T>>) = nodes.by_ref().take(WIDTH_BUILT - 1).unzip();
                children.insert(0, node);
                level.push((first, Node::branch(separators, children)));
            }
        }
        level.pop().map_or_else(CountedTree::new, |(_, root)| CountedTree { root })
    }

    /// Inserts an item, which must not be in the tree.
    pub(crate) fn insert(&mut self, item: T, stamp: u64) {
        self.root.insert(item, stamp);
        if let Some((separator, right)) = self.root.split_if_full() {
            let left = std::mem::replace(&mut self.root, Node::leaf(Vec::new(), 0));
            self.root = Node::branch(vec![separator], vec![left, right]);
        }
    }

    /// Removes an item if it is in the tree.
    pub(crate) fn remove(&mut self, item: &T) {
        self.root.remove(item);
        if let Content::Branch { children, .. } = &mut self.root.content
            && children.len() == 1
        {
            let only = children.remove(0);
            self.root = only;
        }
    }

    /// Returns the number of items before a position. `is_before` must hold for all values up to that position, and for
    /// no later value.
    pub(crate) fn count_before(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut node, mut count) = (&self.root, 0);
        loop {
            match &node.content {
                Content::Leaf(items) => return count + items.partition_point(&is_before),
                Content::Branch { separators, children } => {
                    let at = separators.partition_point(&is_before);
                    count += children[..at].iter().map(|child| child.len).sum::<usize>();
                    node = &children[at];
                }
            }
        }
    }

    /// Iterates in order from a position on; see [`CountedTree::count_before`]. The iterator yields every item whose
    /// stamp is at least `stamp_min`, and may yield the neighbours of those items too.
    pub(crate) fn iter_from(&self, is_before: impl Fn(&T) -> bool, stamp_min: u64) -> Iter<'_, T> {
        let mut iter = Iter { branches: Vec::new(), leaf: slice::Iter::default(), stamp_min };
        let mut node = &self.root;
        while node.stamp >= stamp_min {
            match &node.content {
                Content::Leaf(items) => {
                    iter.leaf = items[items.partition_point(&is_before)..].iter();
                    break;
                }
                Content::Branch { separators, children } => {
                    let at = separators.partition_point(&is_before);
                    iter.branches.push(children[at + 1..].iter());
                    node = &children[at];
                }
            }
        }
        iter
    }
}

impl<T: Ord + Clone> Node<T> {
    fn leaf(items: Vec<T>, stamp: u64) -> Node<T> {
        Node { len: items.len(), stamp, content: Content::Leaf(items) }
    }

    fn branch(separators: Vec<T>, children: Vec<Node<T>>) -> Node<T> {
        let len = children.iter().map(|child| child.len).sum();
        let stamp = children.iter().map(|child| child.stamp).max().unwrap_or(0);
        Node { len, stamp, content: Content::Branch { separators, children } }
    }

    fn width(&self) -> usize {
        match &self.content {
            Content::Leaf(items) => items.len(),
            Content::Branch { children, .. } => children.len(),
        }
    }

    fn insert(&mut self, item: T, stamp: u64) {
        self.len += 1;
        self.stamp = self.stamp.max(stamp);
        match &mut self.content {
            Content::Leaf(items) => {
                let at = items.partition_point(|other| *other < item);
                items.insert(at, item);
            }
            Content::Branch { separators, children } => {
                let at = separators.partition_point(|separator| *separator <= item);
                children[at].insert(item, stamp);
                Node::split_child_if_full(separators, children, at);
            }
        }
    }

    /// Returns whether the item was found.
    fn remove(&mut self, item: &T) -> bool {
        let is_found = match &mut self.content {
            Content::Leaf(items) => items.binary_search(item).map(|at| items.remove(at)).is_ok(),
            Content::Branch { separators, children } => {
                let at = separators.partition_point(|separator| separator <= item);
                let is_found = children[at].remove(item);
                if children[at].width() < WIDTH_MIN && children.len() > 1 {
                    let left = at.saturating_sub(1);
                    let right = children.remove(left + 1);
                    children[left].append(separators.remove(left), right);
                    Node::split_child_if_full(separators, children, left);
                }
                is_found
            }
        };
        self.len -= usize::from(is_found);
        is_found
    }

    /// Merges the next node of the same level into this node.
    fn append(&mut self, separator: T, right: Node<T>) {
        self.len += right.len;
        self.stamp = self.stamp.max(right.stamp);
        match (&mut self.content, right.content) {
            (Content::Leaf(items), Content::Leaf(more)) => items.extend(more),
            (Content::Branch { separators, children }, Content::Branch { separators: later, children: more }) => {
                separators.push(separator);
                separators.extend(later);
                children.extend(more);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }

    fn split_child_if_full(separators: &mut Vec<T>, children: &mut Vec<Node<T>>, at: usize) {
        if let Some((separator, right)) = children[at].split_if_full() {
            separators.insert(at, separator);
            children.insert(at + 1, right);
        }
    }

    /// Moves the upper half of a full node to a new node. Returns the separator and the new node.
    fn split_if_full(&mut self) -> Option<(T, Node<T>)> {
        if self.width() < WIDTH_MAX {
            return None;
        }
        let (half, stamp) = (self.width() / 2, self.stamp);
        let (left, separator, right) = match std::mem::replace(&mut self.content, Content::Leaf(Vec::new())) {
            Content::Leaf(mut items) => {
                let upper = split_off(&mut items, half);
                (Node::leaf(items, stamp), upper[0].clone(), Node::leaf(upper, stamp))
            }
            Content::Branch { mut separators, mut children } => {
                let right = Node::branch(split_off(&mut separators, half), split_off(&mut children, half));
                let separator = separators.remove(half - 1);
                (Node::branch(separators, children), separator, right)
            }
        };
        *self = left;
        Some((separator, right))
    }
}

/// Works like [`Vec::split_off`], but leaves both parts with the capacity of a full node.
fn split_off<E>(elements: &mut Vec<E>, at: usize) -> Vec<E> {
    let mut upper = Vec::with_capacity(WIDTH_MAX);
    upper.extend(elements.drain(at..));
    elements.shrink_to(WIDTH_MAX);
    upper
}

/// See [`CountedTree::iter_from`].
pub(crate) struct Iter<'a, T> {
    /// The nodes that are still to be visited, for each level from the root down.
    branches: Vec<slice::Iter<'a, Node<T>>>,
    leaf: slice::Iter<'a, T>,
    stamp_min: u64,
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            let Some(node) = self.branches.last_mut()?.next() else {
                self.branches.pop();
                continue;
            };
            match &node.content {
                _ if node.stamp < self.stamp_min => {}
                Content::Leaf(items) => self.leaf = items.iter(),
                Content::Branch { children, .. } => self.branches.push(children.iter()),
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_tree_behaves_like_an_ordered_map(
            initial in btree_map(0_u16..400, 0_u64..100, 0..200),
            changes in vec((0_u16..400, proptest::option::of(0_u64..100)), 0..400),
            stamp_min in 0_u64..100,
        ) {
            let mut expected: BTreeMap<u16, u64> = initial;
            let mut tree = CountedTree::from_sorted(expected.clone().into_iter().collect());
            // The last changes remove all items, in a scattered order.
            let removals = (0_u16..400).map(|step| (step * 37 % 400, None));
            for (at, (item, stamp)) in changes.into_iter().chain(removals).enumerate() {
                tree.remove(&item);
                expected.remove(&item);
                if let Some(stamp) = stamp {
                    tree.insert(item, stamp);
                    expected.insert(item, stamp);
                }
                prop_assert_eq!(tree.count_before(|other| *other < item), expected.range(..item).count());
                if at.is_multiple_of(16) {
                    let all = tree.iter_from(|other| *other < item, 0);
                    prop_assert!(all.eq(expected.range(item..).map(|(other, _)| other)));
                    let is_new = |other: &&u16| expected[*other] >= stamp_min;
                    let new = tree.iter_from(|other| *other < item, stamp_min).filter(is_new);
                    prop_assert!(new.eq(expected.range(item..).map(|(other, _)| other).filter(is_new)));
                }
            }
            prop_assert_eq!(tree.count_before(|_| true), 0);
        }
    }

    #[test]
    fn a_count_and_a_search_for_new_items_visit_few_items() {
        let mut tree = CountedTree::new();
        (0..20_000_u32).for_each(|item| tree.insert(2 * item, 1));
        tree.insert(777, 2);
        let compared = Cell::new(0);
        let count = tree.count_before(|item| {
            compared.set(compared.get() + 1);
            *item < 30_000
        });
        assert!(count == 15_001 && compared.get() < 50, "{count} after {} comparisons", compared.get());
        let new: Vec<u32> = tree.iter_from(|_| false, 2).copied().collect();
        assert!(new.contains(&777) && new.len() <= WIDTH_MAX, "{new:?}");
    }
}
