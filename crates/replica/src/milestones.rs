//! Lets an application learn how far every member has come with something that the log does not show, such as a record
//! on its disk. Each member announces a number that never falls, at once and then with its periodic reports.

use std::collections::BTreeMap;

use consensus_api::NodeId;
use parking_lot::Mutex;

use crate::Replica;
use crate::driver::Request;

/// The highest milestone that each member has announced.
#[derive(Default)]
pub(crate) struct Milestones(Mutex<BTreeMap<NodeId, u32>>);

impl Milestones {
    pub(crate) fn of(&self, node: NodeId) -> u32 {
        self.0.lock().get(&node).copied().unwrap_or(0)
    }

    /// Records a milestone, and forgets the nodes that `is_member` rejects.
    pub(crate) fn raise(&self, node: NodeId, milestone: u32, is_member: impl Fn(NodeId) -> bool) {
        let mut reached = self.0.lock();
        reached.entry(node).and_modify(|known| *known = milestone.max(*known)).or_insert(milestone);
        reached.retain(|node, _| is_member(*node));
    }
}

impl Replica {
    /// Tells all members that this node has reached a milestone, whose meaning the application defines. A lower value than
    /// before has no effect. The milestone is not stored, so announce it again after a restart.
    pub fn announce_milestone(&self, milestone: u32) {
        self.shared.milestones.raise(self.node, milestone, |_| true);
        // If the queue is full, the next periodic report carries the milestone.
        let _ = self.requests.try_send(Request::AnnounceMilestone);
    }

    /// Returns the highest [milestone](Replica::announce_milestone) that this node has heard from a member since it started,
    /// or zero.
    pub fn milestone_of(&self, node: NodeId) -> u32 {
        self.shared.milestones.of(node)
    }
}
