//! Repairs after the faults: first a majority, then everything. A majority must make progress whatever state the other
//! nodes are in.
//!
//! ```text
//!   repair      the majority is healthy; each other node keeps one fault: down, paused, partitioned, slow, …
//!   repair_all  everything is healthy that is not permanently lost
//! ```

use std::collections::BTreeSet;

use consensus_api::{NodeId, SeededRandom};

use super::ActiveFaults;
use crate::checks::Violation;
use crate::disk::DiskFault;
use crate::faults::ResidualFault;
use crate::trace::Event;
use crate::world::World;
use crate::world::node::Slowness;

impl World {
    /// Removes all faults of links, clocks and disks, except permanent damage, and resumes paused nodes. Stopped nodes
    /// stay down.
    pub fn remove_all_faults(&mut self) {
        self.faults = ActiveFaults::default();
        self.restore_links();
        let now = self.now;
        for id in self.ids() {
            self.resume(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            node.armed = None;
            node.slowness = Slowness::NONE;
            node.clock.restore_rate(now);
            for fault in [DiskFault::SyncFails, DiskFault::ReadsFail, DiskFault::Full] {
                node.disk.clear_fault(fault);
            }
            node.snapshots.set_full(false);
        }
        self.release_writes();
    }

    /// Repairs these nodes and the links between them. Each other node keeps a fault that the seed draws.
    pub fn repair(&mut self, majority: &BTreeSet<NodeId>) -> Result<(), Violation> {
        self.remove_all_faults();
        let tolerates_disruption = self.tolerates_disruptive_nodes();
        let mut random = SeededRandom::new(self.config.seed ^ 0x7265_7061_6972);
        for id in self.ids() {
            let drawn = ResidualFault::draw(majority, &mut random);
            if majority.contains(&id) {
                self.restart_if_usable(id)?;
            } else if !self.atlas.is_lost(id) {
                self.set_residual_fault(id, if tolerates_disruption { drawn } else { ResidualFault::Down })?;
            }
        }
        Ok(())
    }

    /// Returns whether the cluster tolerates nodes that campaign constantly. That requires pre-votes, and voters that
    /// reject pre-votes while they hear from a leader.
    pub(crate) fn tolerates_disruptive_nodes(&self) -> bool {
        self.config.timing.pre_vote && self.config.timing.check_quorum
    }

    /// Repairs all nodes that are not permanently lost. Non-members run only if they cannot disturb the cluster.
    /// Returns the intact members.
    pub fn repair_all(&mut self) -> Result<Vec<NodeId>, Violation> {
        self.remove_all_faults();
        self.update_atlas();
        let voters = self.atlas.recoverable_voters();
        for id in self.ids() {
            if self.atlas.is_lost(id) {
                continue;
            }
            if voters.contains(&id) || self.chosen_membership().contains(id) || self.tolerates_disruptive_nodes() {
                self.restart_if_usable(id)?;
            } else {
                self.stop(id)?;
            }
        }
        Ok(self.intact_members())
    }

    /// Starts the intact members that are down. Returns all intact members.
    pub(crate) fn start_members(&mut self) -> Result<Vec<NodeId>, Violation> {
        let members = self.intact_members();
        members.iter().try_for_each(|id| self.restart_if_usable(*id))?;
        Ok(members)
    }

    /// The members whose disks are not lost.
    pub fn intact_members(&self) -> Vec<NodeId> {
        let members = self.chosen_membership();
        let is_intact = |node: &NodeId| {
            let is_known = members.members.get(node).is_some_and(|member| Some(member.store) == self.store(*node));
            is_known && !self.atlas.is_lost(*node)
        };
        members.members.keys().copied().filter(is_intact).collect()
    }

    /// Gives a node a fault that lasts until it is repaired.
    pub fn set_residual_fault(&mut self, id: NodeId, fault: ResidualFault) -> Result<(), Violation> {
        if fault == ResidualFault::Down {
            self.stop(id)?;
        } else {
            self.restart_if_usable(id)?;
        }
        let (now, others) = (self.now, self.ids().into_iter().filter(|other| *other != id));
        for other in others {
            if fault == ResidualFault::NoInbound
                || matches!(fault, ResidualFault::ConnectedOnlyTo(link) if link != other)
            {
                self.cut(other, id);
            }
            if fault == ResidualFault::NoOutbound
                || matches!(fault, ResidualFault::ConnectedOnlyTo(link) if link != other)
            {
                self.cut(id, other);
            }
        }
        match (fault, self.nodes.get_mut(&id)) {
            (ResidualFault::SlowDisk(sync), Some(node)) => node.slowness = Slowness { sync, ..Slowness::NONE },
            (ResidualFault::ClockDrift(ppm), Some(node)) => node.clock.set_rate(now, ppm),
            (ResidualFault::Paused, _) => self.pause(id),
            _ => {}
        }
        self.record(Event::ResidualFault(id, fault));
        Ok(())
    }
}
