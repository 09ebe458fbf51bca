//! Which nodes must serve: they run on working disks and reach a quorum of each other.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::{NodeId, ReadMode, RequestId};

use crate::protocol::Protocol;
use crate::world::World;

impl<P: Protocol> World<P> {
    fn is_healthy(&self, id: NodeId) -> bool {
        self.is_running(id) && !self.atlas.is_lost(id) && !self.faults.excuse(id) && !self.needs_snapshot(id)
    }

    /// Whether another node has trimmed entries that this one lacks. It counts towards no quorum before it has a snapshot.
    fn needs_snapshot(&self, id: NodeId) -> bool {
        let trimmed = self.ids().into_iter().filter_map(|other| self.status(other)).map(|other| other.base_index).max();
        self.status(id).is_some_and(|own| Some(own.last_index) < trimmed)
    }

    fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let works = |from, to| {
            !self.network.is_cut(from, to) && !self.network.is_clogged(from, to) && self.is_connected(from, to)
        };
        works(one, other) && works(other, one)
    }

    /// Whether these nodes are healthy and connected, and a quorum of every active configuration.
    pub(crate) fn is_healthy_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let others = |node: NodeId| nodes.iter().copied().filter(move |other| *other != node);
        nodes.iter().all(|node| self.is_healthy(*node) && others(*node).all(|other| self.are_linked(*node, other)))
            && self.atlas.is_quorum(nodes)
    }

    /// A healthy quorum that contains this node, if there is one.
    pub(crate) fn healthy_quorum_with(&self, id: NodeId) -> Option<BTreeSet<NodeId>> {
        let mut nodes = BTreeSet::new();
        for id in std::iter::once(id).chain(self.ids()) {
            if !self.is_healthy(id) {
                continue;
            }
            if nodes.iter().all(|other| self.are_linked(id, *other) || id == *other) {
                nodes.insert(id);
            }
        }
        (nodes.contains(&id) && self.atlas.is_quorum(&nodes)).then_some(nodes)
    }

    /// The leader, if it waits for a hung disk and reaches a healthy quorum, which could go on without it.
    pub(crate) fn replaceable_hung_leader(&self) -> Option<NodeId> {
        let waits = |id: &NodeId| self.status(*id).is_some_and(|status| self.applied(*id) < Some(status.commit_index));
        let leader = self.leader().filter(|id| self.is_up(*id) && self.faults.is_disk_hung(*id) && waits(id))?;
        let mut quorums = self.ids().into_iter().filter_map(|id| self.healthy_quorum_with(id));
        quorums.any(|nodes| nodes.iter().all(|node| self.are_linked(leader, *node))).then_some(leader)
    }

    /// The reads of running processes that wait for a quorum and need no leader.
    pub(crate) fn waiting_quorum_reads(&self) -> impl Iterator<Item = RequestId> {
        let runs = |id: &RequestId| self.nodes.get(&id.origin).is_some_and(|node| node.boot == id.boot);
        let is_quorum_read = |id: &RequestId, mode| mode == ReadMode::Quorum && self.has_quorum_reads(id.origin);
        let waiting = self.pending_reads.iter().filter(move |(id, read)| is_quorum_read(id, read.mode) && runs(id));
        waiting.map(|(id, _)| *id)
    }

    /// The least duration of a sync at every node.
    pub(crate) fn sync_min(&self) -> Duration {
        self.faults.sync_min()
    }
}
