//! Shapes of partitions: which directed links each one cuts. T is the target.
//!
//! ```text
//!   Minority   T | . . .      Chain  .—T—.—.     Bridge   . .   . .     NoInbound    T ──▶ . .
//!   Majority   T . . | .      Ring   a circle                \ T /       NoOutbound   T ◀── . .
//!   Isolate    T | . . . .                                two groups
//! ```

use std::collections::BTreeSet;

use clap::ValueEnum;
use consensus_api::{NodeId, SeededRandom, majority};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Shape {
    /// Two groups; the target is in the largest possible minority.
    Minority,
    /// Two groups; the target is in the smallest majority.
    Majority,
    /// The target is partitioned from all other nodes.
    Isolate,
    /// Each node reaches its neighbours in a row. The target is anywhere in it.
    Chain,
    /// Each node reaches its neighbours in a circle. With three nodes, each node receives only from its predecessor.
    Ring,
    /// Two groups, connected only through the target.
    Bridge,
    /// The target sends, but receives nothing.
    NoInbound,
    /// The target receives, but its messages are lost.
    NoOutbound,
    /// Two random groups.
    Split,
    /// The target and one other node are partitioned from each other.
    Pair,
    /// One other node does not receive from the target.
    OneWay,
    /// Only the links of the target work.
    Star,
}

impl Shape {
    /// Returns the directed links that this shape cuts, as (from, to). The seed places the other nodes.
    pub fn links(self, target: NodeId, nodes: &[NodeId], seed: u64) -> BTreeSet<(NodeId, NodeId)> {
        let mut random = SeededRandom::new(seed);
        let mut row = vec![target];
        let mut others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != target).collect();
        while !others.is_empty() {
            row.push(others.swap_remove(random.below(others.len() as u64) as usize));
        }
        let count = row.len();
        if matches!(self, Shape::Chain) {
            row.rotate_right(random.below(count as u64) as usize);
        }
        let size = 1 + random.below((count as u64).saturating_sub(1).max(1)) as usize;
        let apart = |from: usize, to: usize| match self {
            Shape::Minority => in_two(count - majority(count), from, to),
            Shape::Majority => in_two(majority(count), from, to),
            Shape::Isolate => from == 0 || to == 0,
            Shape::Chain => from.abs_diff(to) > 1,
            Shape::Ring if count == 3 => (from + 1) % count != to,
            Shape::Ring => from.abs_diff(to) > 1 && from.abs_diff(to) < count - 1,
            Shape::Bridge => from > 0 && to > 0 && in_two(1 + (count - 1) / 2, from, to),
            Shape::NoInbound => to == 0,
            Shape::NoOutbound => from == 0,
            Shape::Split => in_two(size, from, to),
            Shape::Pair => from + to == 1,
            Shape::OneWay => (from, to) == (0, 1),
            Shape::Star => from > 0 && to > 0,
        };
        let places = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cut = places.filter(|(from, to)| from != to && apart(*from, *to));
        cut.map(|(from, to)| (row[from], row[to])).collect()
    }
}

/// Returns whether the two nodes are in different groups. The first group has `size` nodes.
fn in_two(size: usize, from: usize, to: usize) -> bool {
    (from < size) != (to < size)
}

display_by_name!(Shape);

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u64) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    /// Checks the working links of a shape for every target among 3 and 5 nodes, and many seeds.
    fn for_all(shape: Shape, holds: impl Fn(NodeId, &[NodeId], &dyn Fn(NodeId, NodeId) -> bool)) {
        for count in [3, 5] {
            let nodes = nodes(count);
            for target in &nodes {
                for seed in 0..50 {
                    let cut = shape.links(*target, &nodes, seed);
                    assert!(!cut.is_empty(), "{shape} of {count} cuts nothing");
                    holds(*target, &nodes, &|from, to| !cut.contains(&(from, to)));
                }
            }
        }
    }

    /// The number of nodes, itself included, that this node is connected to in both directions.
    fn connected_nodes(node: NodeId, nodes: &[NodeId], receives: &dyn Fn(NodeId, NodeId) -> bool) -> usize {
        nodes.iter().filter(|other| **other == node || (receives(node, **other) && receives(**other, node))).count()
    }

    #[test]
    fn minority_puts_the_target_in_the_largest_minority() {
        for_all(Shape::Minority, |target, nodes, receives| {
            assert_eq!(connected_nodes(target, nodes, receives), nodes.len() - majority(nodes.len()));
        });
    }

    #[test]
    fn majority_puts_the_target_in_the_smallest_majority() {
        for_all(Shape::Majority, |target, nodes, receives| {
            assert_eq!(connected_nodes(target, nodes, receives), majority(nodes.len()));
        });
    }

    #[test]
    fn isolate_partitions_only_the_target() {
        for_all(Shape::Isolate, |target, nodes, receives| {
            for node in nodes {
                let expected = if *node == target { 1 } else { nodes.len() - 1 };
                assert_eq!(connected_nodes(*node, nodes, receives), expected);
            }
        });
    }

    #[test]
    fn a_chain_connects_neighbours_in_a_row() {
        for_all(Shape::Chain, |_, nodes, receives| {
            let sizes: Vec<usize> = nodes.iter().map(|node| connected_nodes(*node, nodes, receives)).collect();
            assert_eq!(sizes.iter().filter(|size| **size == 2).count(), 2, "two ends");
            assert_eq!(sizes.iter().filter(|size| **size == 3).count(), nodes.len() - 2, "the rest between");
        });
    }

    #[test]
    fn a_ring_connects_neighbours_in_a_circle() {
        for_all(Shape::Ring, |_, nodes, receives| {
            let senders = |to: &NodeId| nodes.iter().filter(|from| *from != to && receives(**from, *to)).count();
            let expected = if nodes.len() == 3 { 1 } else { 2 };
            assert!(nodes.iter().all(|node| senders(node) == expected));
        });
    }

    #[test]
    fn only_the_bridge_reaches_both_groups() {
        for_all(Shape::Bridge, |target, nodes, receives| {
            assert_eq!(connected_nodes(target, nodes, receives), nodes.len());
            let half = 1 + (nodes.len() - 1) / 2;
            assert!(
                nodes
                    .iter()
                    .filter(|node| **node != target)
                    .all(|node| connected_nodes(*node, nodes, receives) == half)
            );
        });
    }

    #[test]
    fn no_inbound_and_no_outbound_cut_one_direction() {
        for_all(Shape::NoInbound, |target, nodes, receives| {
            assert!(nodes.iter().filter(|node| **node != target).all(|node| !receives(*node, target)));
            assert!(nodes.iter().all(|node| receives(target, *node)));
        });
        for_all(Shape::NoOutbound, |target, nodes, receives| {
            assert!(nodes.iter().filter(|node| **node != target).all(|node| !receives(target, *node)));
            assert!(nodes.iter().all(|node| receives(*node, target)));
        });
    }

    #[test]
    fn a_split_makes_two_disconnected_groups() {
        for_all(Shape::Split, |target, nodes, receives| {
            let near = |node: &NodeId| *node == target || receives(target, *node);
            for from in nodes {
                for to in nodes.iter().filter(|to| *to != from) {
                    assert_eq!(receives(*from, *to), near(from) == near(to));
                }
            }
        });
    }

    #[test]
    fn a_pair_is_cut_in_both_directions_and_a_link_in_one() {
        let cut = Shape::Pair.links(NodeId(2), &nodes(5), 7);
        assert_eq!(cut.len(), 2);
        assert!(cut.iter().all(|(from, to)| cut.contains(&(*to, *from))));
        let cut = Shape::OneWay.links(NodeId(2), &nodes(5), 7);
        assert!(cut.len() == 1 && cut.iter().all(|(from, _)| *from == NodeId(2)));
    }

    #[test]
    fn a_single_node_has_no_links_to_cut() {
        for shape in Shape::value_variants() {
            assert!(shape.links(NodeId(1), &nodes(1), 3).is_empty(), "{shape}");
        }
    }
}
