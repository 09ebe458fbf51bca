//! The fault atlas tracks which nodes are permanently lost and which are down. It keeps a run from breaking more than
//! the protocols tolerate, and tells whether a stalled cluster had a quorum.
//!
//! Both protocols tolerate crashes of all nodes, and the loss of a minority's disks in each active configuration. A
//! node with a wiped or damaged disk has lost its promises and must not vote again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use consensus_api::{Membership, NodeId, SeededRandom, WriteQuorum};

/// Why a disk is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Loss {
    Wiped,
    Damaged,
}

#[derive(Clone, Debug, Default)]
pub struct FaultAtlas {
    configurations: Vec<Arc<Membership>>,
    lost: BTreeMap<NodeId, Loss>,
    down: BTreeSet<NodeId>,
    write_quorum: WriteQuorum,
}

impl FaultAtlas {
    pub fn new(founders: Membership, write_quorum: WriteQuorum) -> FaultAtlas {
        FaultAtlas { configurations: vec![Arc::new(founders)], write_quorum, ..FaultAtlas::default() }
    }

    /// Sets the active configurations. Wiped nodes that are `intact` count again.
    pub fn set_configurations(&mut self, configurations: Vec<Arc<Membership>>, intact: &[NodeId]) {
        self.configurations = configurations;
        self.lost.retain(|node, loss| *loss != Loss::Wiped || !intact.contains(node));
    }

    /// Whether every configuration can elect a leader and commit without these nodes.
    fn has_quorum_without(&self, is_excluded: impl Fn(NodeId) -> bool) -> bool {
        self.configurations
            .iter()
            .all(|members| members.quorums().for_progress(self.write_quorum).reached(|node| !is_excluded(node)))
    }

    /// Whether these nodes are a quorum of every configuration.
    pub(crate) fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.has_quorum_without(|node| !nodes.contains(&node))
    }

    /// Returns whether these nodes are a write quorum of every configuration.
    pub(crate) fn is_write_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let reaches = |members: &Arc<Membership>| {
            members.quorums().for_writes(self.write_quorum).reached(|node| nodes.contains(&node))
        };
        self.configurations.iter().all(reaches)
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.configurations.iter().flat_map(|members| members.all_voters()).collect()
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters().contains(&node)
    }

    /// Returns whether every configuration would keep a quorum of recoverable nodes without this node.
    pub fn can_lose(&self, node: NodeId) -> bool {
        self.is_lost(node) || self.has_quorum_without(|other| other == node || self.is_lost(other))
    }

    /// Marks a disk as permanently lost.
    ///
    /// # Panics
    /// If that leaves no quorum. Check [`FaultAtlas::can_lose`] first.
    pub fn mark_lost(&mut self, node: NodeId, loss: Loss) {
        assert!(self.can_lose(node), "the loss of node {node} leaves no quorum: {self}");
        // A wiped disk replaces a damaged one, not the reverse.
        let before = self.lost.entry(node).or_insert(loss);
        *before = loss.min(*before);
    }

    pub fn mark_down(&mut self, node: NodeId) {
        self.down.insert(node);
    }

    pub fn mark_up(&mut self, node: NodeId) {
        self.down.remove(&node);
    }

    pub fn is_lost(&self, node: NodeId) -> bool {
        self.lost.contains_key(&node)
    }

    pub(crate) fn is_damaged(&self, node: NodeId) -> bool {
        self.lost.get(&node) == Some(&Loss::Damaged)
    }

    pub fn lost_count(&self) -> usize {
        self.lost.len()
    }

    pub fn recoverable_voters(&self) -> Vec<NodeId> {
        self.voters().into_iter().filter(|node| !self.is_lost(*node)).collect()
    }

    /// Returns a smallest set of recoverable nodes that contains a quorum of every configuration, if there is such a
    /// set. The seed selects the set.
    pub fn majority_to_repair(&self, seed: u64) -> Option<BTreeSet<NodeId>> {
        let mut random = SeededRandom::new(seed);
        let mut undecided = self.recoverable_voters();
        let mut majority: BTreeSet<NodeId> = undecided.iter().copied().collect();
        while !undecided.is_empty() {
            let node = undecided.swap_remove(random.below(undecided.len() as u64) as usize);
            if self.has_quorum_without(|other| other == node || !majority.contains(&other)) {
                majority.remove(&node);
            }
        }
        self.quorum_possible().then_some(majority)
    }

    /// Whether every configuration has a quorum once all recoverable nodes run.
    pub fn quorum_possible(&self) -> bool {
        self.has_quorum_without(|node| self.is_lost(node))
    }

    pub fn quorum_up(&self) -> bool {
        self.has_quorum_without(|node| self.is_lost(node) || self.down.contains(&node))
    }
}

impl fmt::Display for FaultAtlas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {} nodes", self.voters().len())?;
        for (node, loss) in &self.lost {
            let loss = if *loss == Loss::Wiped { "wiped" } else { "damaged" };
            write!(f, ", {node} is {loss}")?;
        }
        for node in self.down.iter().filter(|node| !self.is_lost(**node)) {
            write!(f, ", {node} is down")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used)]

    use consensus_api::{Member, StoreId};

    use super::*;

    fn atlas(nodes: u64) -> FaultAtlas {
        FaultAtlas::new(
            Membership::of_voters(
                (1..=nodes)
                    .map(|node| (NodeId(node), Member { address: String::new(), store: StoreId(1), priority: 0 })),
            ),
            WriteQuorum::Majority,
        )
    }

    #[test]
    fn at_most_a_minority_can_be_lost() {
        for (nodes, minority) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            let mut atlas = atlas(nodes);
            for node in (1..=nodes).map(NodeId) {
                if atlas.can_lose(node) {
                    atlas.mark_lost(node, Loss::Wiped);
                }
            }
            assert_eq!(atlas.lost_count(), minority, "of {nodes}");
            assert!(atlas.quorum_possible());
        }
    }

    #[test]
    #[should_panic(expected = "the loss of node 2 leaves no quorum: of 3 nodes, 1 is damaged")]
    fn losing_a_majority_panics() {
        let mut atlas = atlas(3);
        atlas.mark_lost(NodeId(1), Loss::Damaged);
        atlas.mark_lost(NodeId(2), Loss::Wiped);
    }

    #[test]
    fn a_node_lost_twice_counts_once() {
        let mut atlas = atlas(3);
        atlas.mark_lost(NodeId(1), Loss::Damaged);
        atlas.mark_lost(NodeId(1), Loss::Wiped);
        assert_eq!((atlas.lost_count(), atlas.recoverable_voters()), (1, vec![NodeId(2), NodeId(3)]));
    }

    #[test]
    fn all_nodes_may_be_down_at_once() {
        let mut atlas = atlas(3);
        for node in 1..=3 {
            atlas.mark_down(NodeId(node));
        }
        assert!(!atlas.quorum_up() && atlas.quorum_possible());
        atlas.mark_up(NodeId(2));
        atlas.mark_up(NodeId(3));
        assert!(atlas.quorum_up());
    }

    #[test]
    fn the_majority_to_repair_is_minimal_and_contains_no_lost_node() {
        for seed in 0..50 {
            let mut atlas = atlas(5);
            atlas.mark_lost(NodeId(1 + seed % 5), Loss::Wiped);
            let chosen = atlas.majority_to_repair(seed).expect("four of five are recoverable");
            assert_eq!(chosen.len(), 3);
            assert!(chosen.iter().all(|node| !atlas.is_lost(*node)));
        }
    }
}
