//! Injects planned faults and removes them.
//!
//! ```text
//!   inject ──▶ pick a node ──▶ at once: cut, pause, …                          ──▶ duration over ──▶ remove
//!                              armed: a crash at a given point, a disk error
//! ```
//!
//! A fault that has not occurred by the end of its duration is forced ([`inject`]): an armed crash happens then, and a
//! faulty disk is accessed. If a required fault still cannot occur, it stays active until it does.
//!
//! A stopped node restarts when the last fault that keeps it down is removed. Only one fault at a time may stop a node:
//! a second fault picks a different node or is skipped. A required fault instead removes the earlier fault first.

mod gradual;
mod inject;
mod repair;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Input, NodeId, SeededRandom};

use crate::checks::Violation;
use crate::disk::DiskError;
use crate::faults::atlas::FaultAtlas;
use crate::faults::plan::{CrashPoint, Fault, PlannedFault, Target};
use crate::trace::Event;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ArmedCrash {
    number: u64,
    point: CrashPoint,
}

/// An active fault.
#[derive(Clone, Debug)]
struct ActiveFault {
    planned: PlannedFault,
    node: Option<NodeId>,
    links: BTreeSet<(NodeId, NodeId)>,
    random: SeededRandom,
    has_occurred: bool,
    /// Whether the fault's duration has elapsed. The fault then stays active until it occurs.
    overdue: bool,
    /// How many more times a gradual fault doubles.
    steps_left: u32,
}

/// All active faults, and the nodes that they keep down.
#[derive(Debug, Default)]
pub(crate) struct ActiveFaults {
    active: BTreeMap<u64, ActiveFault>,
    stopped_nodes: BTreeMap<NodeId, BTreeSet<u64>>,
}

impl ActiveFaults {
    fn keep_down(&mut self, node: NodeId, number: u64) {
        self.stopped_nodes.entry(node).or_default().insert(number);
    }

    /// Returns the nodes that only this fault kept down.
    fn release_nodes(&mut self, number: u64) -> Vec<NodeId> {
        let mut free = Vec::new();
        self.stopped_nodes.retain(|node, faults| {
            if faults.remove(&number) && faults.is_empty() {
                free.push(*node);
            }
            !faults.is_empty()
        });
        free
    }

    fn has_stopping_fault(&self, node: NodeId) -> bool {
        let may_stop_node = |active: &ActiveFault| active.node == Some(node) && active.planned.fault.may_stop_node();
        self.stopped_nodes.contains_key(&node) || self.active.values().any(may_stop_node)
    }

    fn fault_behind(&self, node: NodeId, error: DiskError) -> Option<u64> {
        let matches = |active: &&ActiveFault| match active.planned.fault {
            Fault::Disk(_, fault) => fault.error() == error,
            Fault::Damage(..) | Fault::OldCopy(_) => error.is_permanent(),
            _ => false,
        };
        let of_node = self.active.values().filter(|active| active.node == Some(node));
        of_node.filter(matches).map(|active| active.planned.number).next()
    }

    /// Returns the value that `matches` extracts from the node's latest matching active fault.
    fn latest<T>(&self, node: NodeId, matches: impl Fn(&Fault) -> Option<T>) -> Option<T> {
        let of_node = self.active.values().filter(|active| active.node == Some(node));
        of_node.filter_map(|active| matches(&active.planned.fault)).last()
    }
}

impl World {
    pub fn atlas(&self) -> &FaultAtlas {
        &self.atlas
    }

    /// Returns whether all faults have ended, except required faults that could not occur and wait for another chance.
    pub fn has_only_overdue_faults(&self) -> bool {
        let waits = |active: &ActiveFault| active.overdue && !active.has_occurred;
        self.faults.active.values().all(waits) && self.faults.stopped_nodes.is_empty()
    }

    /// Starts a planned fault, and first ends an earlier attempt at the same fault. Returns false if the fault has no
    /// possible target and no effect.
    pub fn inject(&mut self, planned: &PlannedFault) -> Result<bool, Violation> {
        // The disk of the earlier attempt would otherwise fail later, and no active fault would count or repair that.
        self.finish(planned.number)?;
        let Some(target) = planned.fault.target() else {
            return self.begin(planned, None);
        };
        if planned.fault.kind().is_permanent() {
            self.update_atlas();
        }
        for node in self.candidates(planned, target) {
            if planned.fault.may_stop_node() && !self.can_stop(node) {
                self.free_for_fault(node)?;
            }
            if self.begin(planned, Some(node))? {
                return self.hint_crash(planned, node).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Ends a fault after its duration: forces it if it has not occurred, and repairs what it broke. A required fault
    /// that cannot occur yet stays active.
    pub fn remove_fault(&mut self, planned: &PlannedFault) -> Result<(), Violation> {
        self.force(planned.number)?;
        match self.faults.active.get_mut(&planned.number) {
            Some(active) if planned.required && !active.has_occurred => {
                active.overdue = true;
                Ok(())
            }
            _ => self.finish(planned.number),
        }
    }

    fn finish(&mut self, number: u64) -> Result<(), Violation> {
        let Some(active) = self.faults.active.remove(&number) else { return Ok(()) };
        self.repair_damage(&active)?;
        if active.has_occurred {
            self.record(Event::FaultEnded(active.planned.fault.kind(), active.node));
        }
        let freed = self.faults.release_nodes(number);
        for node in freed.into_iter().chain(active.node) {
            if !self.faults.stopped_nodes.contains_key(&node) {
                self.restart_if_usable(node)?;
            }
        }
        active.node.map_or(Ok(()), |node| self.hint_crash(&active.planned, node))
    }

    /// With one fault in four, tells most nodes that its target has crashed. That happens when the fault begins and when it
    /// ends, whatever its kind, so the hints are true, false and late. Only one run in four has hints, because they
    /// replace the elections after a timeout that the other runs explore.
    fn hint_crash(&mut self, planned: &PlannedFault, peer: NodeId) -> Result<(), Violation> {
        let mut random = SeededRandom::new(planned.seed);
        for node in if self.config.seed % 4 == 3 && planned.seed % 4 == 3 { self.ids() } else { Vec::new() } {
            if random.below(4) > 0 && node != peer && self.process_mut(node).is_some_and(|process| !process.paused) {
                self.deliver_crash_hint(node, peer)?;
            }
        }
        Ok(())
    }

    /// Tells `node` that the process of `peer` has crashed, whether or not that is true.
    pub fn deliver_crash_hint(&mut self, node: NodeId, peer: NodeId) -> Result<(), Violation> {
        self.input(node, Event::Hinted(node, peer), Input::CrashHint { peer })
    }

    /// Kills the process of a node. Its host keeps the pending writes, and gives a crash hint to the peers that it reaches.
    pub(crate) fn kill(&mut self, peer: NodeId) -> Result<(), Violation> {
        self.crash(peer, self.unsynced_data(peer))?;
        for node in self.ids() {
            if node != peer && !self.network.is_cut(peer, node) && !self.network.is_cut(node, peer) {
                self.deliver_crash_hint(node, peer)?;
            }
        }
        Ok(())
    }

    fn stop(&mut self, id: NodeId) -> Result<(), Violation> {
        let unsynced_data = self.unsynced_data(id);
        self.crash(id, unsynced_data)
    }

    /// Restarts a stopped node, unless its disk is unusable.
    fn restart_if_usable(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.nodes.get(&id).is_some_and(|node| node.has_unusable_disk) { Ok(()) } else { self.restart(id) }
    }
}

impl World {
    /// Returns the nodes that the fault may hit: first the target, then the others.
    fn candidates(&self, planned: &PlannedFault, target: Target) -> Vec<NodeId> {
        let fault = &planned.fault;
        let first = self.resolve(target, planned.seed);
        let ids = self.ids();
        let after = ids.iter().filter(|id| **id > first).chain(ids.iter().filter(|id| **id < first)).copied();
        let all: Vec<NodeId> = std::iter::once(first).chain(after).filter(|id| !self.atlas.is_lost(*id)).collect();
        let all = match fault {
            // Damage may be overwritten before any node reads it. The disk still counts as lost, so no other disk may
            // be wiped.
            Fault::Wipe(_) if planned.required && !all.iter().any(|id| self.atlas.can_lose(*id)) => {
                ids.iter().copied().filter(|id| self.atlas.is_damaged(*id)).collect()
            }
            // For the same reason, only a node that has survived its damage can take other permanent faults.
            Fault::Damage(..) | Fault::OldCopy(_)
                if planned.required && !all.iter().any(|id| self.atlas.can_lose(*id)) =>
            {
                ids.iter().copied().filter(|id| self.has_survived_damage(*id)).collect()
            }
            Fault::Damage(..) | Fault::Wipe(_) | Fault::OldCopy(_) => {
                all.into_iter().filter(|id| self.atlas.can_lose(*id)).collect()
            }
            Fault::Partition(..) | Fault::Clog(..) | Fault::SlowLink(..) | Fault::ClockDrift(..) => return all,
            Fault::Gradual(..) => return all,
            _ => all,
        };
        let (fit, unfit): (Vec<NodeId>, Vec<NodeId>) =
            all.into_iter().partition(|id| if fault.may_stop_node() { self.can_stop(*id) } else { self.is_up(*id) });
        if planned.required { fit.into_iter().chain(unfit).collect() } else { fit }
    }

    /// Resolves a target to a node. The seed picks the node if there is no leader or no follower.
    fn resolve(&self, target: Target, seed: u64) -> NodeId {
        let ids = self.ids();
        let any = ids[(seed % ids.len() as u64) as usize];
        match target {
            Target::Node(node) => node,
            Target::Leader => self.leader().unwrap_or(any),
            Target::Follower(nth) => {
                let others: Vec<NodeId> = ids.iter().copied().filter(|id| self.leader() != Some(*id)).collect();
                others.get((nth % others.len().max(1) as u64) as usize).copied().unwrap_or(any)
            }
        }
    }

    /// Whether the node counts as damaged, but runs on a disk that no longer holds the damaged record.
    fn has_survived_damage(&self, node: NodeId) -> bool {
        self.atlas.is_damaged(node) && self.can_stop(node) && self.disk(node).is_some_and(|disk| !disk.is_damaged())
    }

    fn can_stop(&self, node: NodeId) -> bool {
        self.is_up(node) && !self.faults.has_stopping_fault(node)
    }

    /// Removes the faults that keep this node from running, so that a required fault can hit it.
    fn free_for_fault(&mut self, id: NodeId) -> Result<(), Violation> {
        let may_stop_node = |active: &ActiveFault| active.node == Some(id) && active.planned.fault.may_stop_node();
        let stopping: Vec<PlannedFault> =
            self.faults.active.values().filter(|active| may_stop_node(active)).map(|active| active.planned).collect();
        for planned in stopping {
            self.force(planned.number)?;
            self.finish(planned.number)?;
        }
        self.faults.stopped_nodes.remove(&id);
        self.resume(id);
        self.restart_if_usable(id)
    }
}

#[cfg(test)]
mod tests;
