//! Implements the effect of each fault, and forces faults that are still pending.
//!
//! ```text
//!   begin ──▶ a link is cut, a node is paused, …       occurs at once
//!         ├─▶ a crash is armed at a crash point        occurs when the node reaches it
//!         └─▶ a disk is faulty or damaged              occurs when a write, a read or a start fails
//! ```
//!
//! Only faults that occur are counted: a disk that is set to fail its next sync does not count until a sync fails.

use std::collections::BTreeSet;

use consensus_api::{Data, NodeId, SeededRandom, StoreError};
use kv_machine::{Command, Expect};
use replica::ReplicaError;

use super::{ActiveFault, ArmedCrash};
use crate::checks::Violation;
use crate::disk::{Damage, DiskError, DiskFault, WriteOutcome};
use crate::faults::atlas::Loss;
use crate::faults::plan::{Burst, CrashPoint, Fault, PlannedFault};
use crate::network::Shape;
use crate::trace::Event;
use crate::world::World;
use crate::world::faults::Survivors;
use crate::world::node::{SimulatedNode, Slowness};

impl World {
    /// Starts a fault. Returns false if the fault has no effect.
    pub(super) fn begin(&mut self, planned: &PlannedFault, node: Option<NodeId>) -> Result<bool, Violation> {
        let random = SeededRandom::new(planned.seed);
        let active = ActiveFault {
            planned: *planned,
            node,
            links: BTreeSet::new(),
            random,
            has_occurred: false,
            overdue: false,
            steps_left: planned.fault.steps(),
        };
        let number = planned.number;
        self.faults.active.insert(number, active);
        let began = match (planned.fault, node) {
            (Fault::LinkFaults(faults), _) => {
                self.network.begin_link_faults(number, faults);
                self.mark_occurred(number)
            }
            (Fault::SlowDisks(_) | Fault::HungDisk(_) | Fault::BlockedOutput, _) => self.mark_occurred(number),
            (fault, Some(node)) => self.begin_at(number, fault, node)?,
            (_, None) => false,
        };
        if !began {
            self.faults.active.remove(&number);
        }
        Ok(began)
    }

    fn begin_at(&mut self, number: u64, fault: Fault, id: NodeId) -> Result<bool, Violation> {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(false) };
        match fault {
            Fault::Crash(_, point) | Fault::CrashAll(_, point) => match point {
                CrashPoint::Now => self.trigger_crash(number)?,
                point => node.armed = Some(ArmedCrash { number, point }),
            },
            Fault::TornWrite(_) => node.armed = Some(ArmedCrash { number, point: CrashPoint::AfterWriteBegun }),
            Fault::Disk(_, fault) => {
                node.disk.set_fault(fault);
                node.snapshots.set_full(node.disk.has_fault(DiskFault::Full));
            }
            Fault::NoSnapshotSpace(_) => node.snapshots.set_full(true),
            Fault::CorruptSnapshot(_) => return Ok(self.corrupt_snapshot(number, id) && self.mark_occurred(number)),
            Fault::Damage(_, damage) => {
                let is_damaged = self.damage(number, id, damage);
                if is_damaged {
                    self.atlas.mark_lost(id, Loss::Damaged);
                }
                return Ok(is_damaged);
            }
            Fault::Wipe(_) => return self.wipe(number, id).map(|()| true),
            Fault::OldCopy(_) => {
                node.copy_files();
                self.atlas.mark_lost(id, Loss::Damaged);
            }
            Fault::Partition(_, shape) => {
                let links = self.select_links(number, shape, id);
                links.iter().for_each(|(from, to)| self.cut(*from, *to));
                return Ok(!links.is_empty() && self.mark_occurred(number));
            }
            Fault::Clog(_, shape) => {
                let links = self.select_links(number, shape, id);
                links.iter().for_each(|(from, to)| self.network.clog(*from, *to));
                return Ok(!links.is_empty() && self.mark_occurred(number));
            }
            Fault::SlowLink(_, shape, rate) => {
                let links = self.select_links(number, shape, id);
                links.iter().for_each(|(from, to)| self.network.limit_rate(*from, *to, rate));
                return Ok(!links.is_empty() && self.mark_occurred(number));
            }
            Fault::Gradual(_, degradation) => {
                let has_effect =
                    degradation.shape().is_none_or(|shape| !self.select_links(number, shape, id).is_empty());
                self.impair_links(number);
                return Ok(has_effect && self.mark_occurred(number));
            }
            Fault::Burst(_, burst) => {
                self.mark_occurred(number);
                self.propose_burst(id, burst)?;
            }
            Fault::Pause(_) => {
                self.pause(id);
                return Ok(self.mark_occurred(number));
            }
            Fault::SlowNode(..) | Fault::SlowDisk(..) => {
                self.set_slowness(id);
                return Ok(self.mark_occurred(number));
            }
            Fault::ClockDrift(_, ppm) => {
                node.clock.set_rate(now, self.config.within_bound(ppm));
                return Ok(self.mark_occurred(number));
            }
            Fault::Campaign(_) => {
                self.mark_occurred(number);
                self.campaign(id)?;
            }
            Fault::LinkFaults(_) | Fault::SlowDisks(_) | Fault::HungDisk(_) | Fault::BlockedOutput => {}
        }
        Ok(true)
    }

    /// Proposes a burst of commands, which all share their memory.
    fn propose_burst(&mut self, id: NodeId, burst: Burst) -> Result<(), Violation> {
        let (key, value) = (Data::from(b"burst".to_vec()), Data::from(vec![b'x'; burst.value_bytes as usize]));
        let command = Command::Put { key, value, expect: Expect::Version(1) };
        let command = command.encode().map_err(|error| Violation::engine(id, error))?;
        self.propose_together(id, vec![command; burst.commands as usize])
    }

    /// Counts the fault as having occurred, once.
    fn mark_occurred(&mut self, number: u64) -> bool {
        if let Some(active) = self.faults.active.get_mut(&number)
            && !std::mem::replace(&mut active.has_occurred, true)
        {
            let (kind, node) = (active.planned.fault.kind(), active.node);
            self.record(Event::FaultOccurred(kind, node));
        }
        true
    }

    /// Selects the links of a shape around a node, and stores them in the fault.
    fn select_links(&mut self, number: u64, shape: Shape, target: NodeId) -> BTreeSet<(NodeId, NodeId)> {
        let ids = self.ids();
        let Some(active) = self.faults.active.get_mut(&number) else { return BTreeSet::new() };
        active.links = shape.links(target, &ids, active.planned.seed);
        active.links.clone()
    }

    /// Damages a synced record. Returns false if there is nothing to damage.
    fn damage(&mut self, number: u64, id: NodeId, damage: Damage) -> bool {
        let choice = self.faults.active.get_mut(&number).map_or(0, |active| active.random.next_u64());
        self.nodes.get(&id).is_some_and(|node| node.disk.damage(damage, choice).is_some())
    }

    /// Flips a bit in a stored snapshot. Returns false if there is none.
    fn corrupt_snapshot(&mut self, number: u64, id: NodeId) -> bool {
        let Some(active) = self.faults.active.get_mut(&number) else { return false };
        let Some(node) = self.nodes.get(&id) else { return false };
        let stored = node.snapshots.stored_lengths();
        let Some(place) = active.random.next_u64().checked_rem(stored.len() as u64) else { return false };
        let (snapshot, bytes) = stored[place as usize];
        node.snapshots.flip_bit(snapshot, active.random.below(bytes))
    }

    fn wipe(&mut self, number: u64, id: NodeId) -> Result<(), Violation> {
        self.mark_occurred(number);
        self.replace_disk(id)
    }

    /// Replaces a node's disk by an empty one with a new store id, and restarts the node under its old id.
    pub fn replace_disk(&mut self, id: NodeId) -> Result<(), Violation> {
        self.stop(id)?;
        self.update_atlas();
        self.atlas.mark_lost(id, Loss::Wiped);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.wipe();
        }
        self.checks.wiped(id);
        self.restart(id)
    }

    fn set_slowness(&mut self, id: NodeId) {
        let work = self.faults.latest(id, |fault| match fault {
            Fault::SlowNode(_, times) => Some(*times),
            _ => None,
        });
        let sync = self.faults.latest(id, |fault| match fault {
            Fault::SlowDisk(_, times) => Some(*times),
            _ => None,
        });
        let work = work.unwrap_or(1);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.slowness = Slowness { work, sync: work.max(sync.unwrap_or(1)) };
        }
    }

    /// Repairs what the fault broke. Stopped nodes stay down.
    pub(super) fn repair_damage(&mut self, active: &ActiveFault) -> Result<(), Violation> {
        for (from, to) in &active.links {
            match active.planned.fault {
                Fault::Clog(..) => self.unclog(*from, *to),
                Fault::SlowLink(_, _, rate) => self.network.lift_rate(*from, *to, rate),
                Fault::Gradual(..) => self.network.end_impairment((*from, *to), active.planned.number),
                _ => self.restore_link(*from, *to),
            }
        }
        match active.planned.fault {
            Fault::HungDisk(_) => self.release_writes(),
            Fault::BlockedOutput => self.read_output(),
            _ => {}
        }
        let Some(id) = active.node else {
            self.network.end_link_faults(active.planned.number);
            return Ok(());
        };
        if let Some(node) = self.nodes.get_mut(&id) {
            node.armed = node.armed.filter(|armed| armed.number != active.planned.number);
        }
        match active.planned.fault {
            Fault::Pause(_) => self.resume(id),
            Fault::SlowNode(..) | Fault::SlowDisk(..) => self.set_slowness(id),
            Fault::ClockDrift(..) => self.update_clock_rate(id),
            Fault::Disk(_, fault) => {
                // This start fails: the disk is still faulty.
                if fault != DiskFault::SyncFails {
                    self.restart_if_usable(id)?;
                }
                if let Some(node) = self.nodes.get(&id) {
                    node.disk.clear_fault(fault);
                }
                self.free_snapshot_space(id);
            }
            Fault::NoSnapshotSpace(_) => self.free_snapshot_space(id),
            _ => {}
        }
        Ok(())
    }

    /// Frees the space for snapshots, unless another fault of the node still fills it.
    fn free_snapshot_space(&mut self, id: NodeId) {
        let fills =
            |fault: &Fault| matches!(fault, Fault::NoSnapshotSpace(_) | Fault::Disk(_, DiskFault::Full)).then_some(());
        let is_full = self.faults.latest(id, fills).is_some();
        if let Some(node) = self.nodes.get(&id) {
            node.snapshots.set_full(is_full);
        }
    }

    fn update_clock_rate(&mut self, id: NodeId) {
        let now = self.now;
        let ppm = self.faults.latest(id, |fault| if let Fault::ClockDrift(_, ppm) = fault { Some(*ppm) } else { None });
        if let Some(node) = self.nodes.get_mut(&id) {
            match ppm {
                Some(ppm) => node.clock.set_rate(now, self.config.within_bound(ppm)),
                None => node.clock.restore_rate(now),
            }
        }
    }
}

impl World {
    /// Records that the node reaches a crash point. Returns true if an armed crash stopped this process.
    pub(crate) fn reach(&mut self, id: NodeId, point: CrashPoint) -> Result<bool, Violation> {
        let waits = |node: &SimulatedNode| Some((node.armed.filter(|armed| armed.point == point)?, node.boot));
        let Some((armed, boot)) = self.nodes.get(&id).and_then(waits) else { return Ok(false) };
        self.trigger_crash(armed.number)?;
        Ok(self.nodes.get(&id).is_none_or(|node| node.process.is_none() || node.boot != boot))
    }

    /// Forces a fault that has not occurred yet, if possible.
    pub(super) fn force(&mut self, number: u64) -> Result<(), Violation> {
        let waits = |active: &&ActiveFault| !active.has_occurred;
        let Some(active) = self.faults.active.get(&number).filter(waits) else { return Ok(()) };
        let (planned, Some(id)) = (active.planned, active.node) else { return Ok(()) };
        match planned.fault {
            Fault::Crash(..) | Fault::CrashAll(..) => self.trigger_crash(number),
            Fault::TornWrite(_) if self.unsynced_data(id).writes > 0 => self.trigger_crash(number),
            // The campaign writes a ballot, and the node crashes during that write.
            Fault::TornWrite(_) if planned.required => self.campaign(id),
            Fault::Disk(_, DiskFault::SyncFails) => {
                self.flush_tables(id)?;
                let waits = self.faults.active.get(&number).is_some_and(|active| !active.has_occurred);
                if planned.required && waits { self.campaign(id) } else { Ok(()) }
            }
            Fault::Disk(..) => {
                let mut random = active.random.clone();
                self.faults.keep_down(id, number);
                self.lose_power(id, &mut random, false)?;
                self.restart_if_usable(id)
            }
            Fault::Damage(_, damage) => self.restart_on_damaged_disk(number, id, damage),
            Fault::OldCopy(_) => self.restart_on_old_copy(number, id),
            Fault::NoSnapshotSpace(_) => self.take_snapshot(id),
            _ => Ok(()),
        }
    }

    /// Records that a snapshot could not be stored for lack of space.
    pub(crate) fn snapshot_space_full(&mut self, id: NodeId) -> Result<(), Violation> {
        let active = self.faults.active.values();
        let of_node = active
            .filter(|active| active.node == Some(id) && matches!(active.planned.fault, Fault::NoSnapshotSpace(_)));
        for (number, overdue) in of_node.map(|it| (it.planned.number, it.overdue)).collect::<Vec<_>>() {
            self.mark_occurred(number);
            if overdue {
                self.finish(number)?;
            }
        }
        Ok(())
    }

    /// Restarts a node that has not read its damaged record yet. The start must fail.
    fn restart_on_damaged_disk(&mut self, number: u64, id: NodeId, damage: Damage) -> Result<(), Violation> {
        self.stop(id)?;
        // The damaged record may have been trimmed since.
        let is_damaged = self.nodes.get(&id).is_some_and(|node| node.disk.is_damaged());
        if !is_damaged && !self.damage(number, id, damage) {
            // The log is empty. The node must run again, so that the next attempt finds a record.
            return self.restart(id);
        }
        self.restart(id)?;
        if self.process(id).is_some() {
            return Err(Violation::engine(id, "runs on a damaged disk, which recovery must reject"));
        }
        Ok(())
    }

    /// Restarts a node on the copy of its files. With the guard, the start must fail.
    fn restart_on_old_copy(&mut self, number: u64, id: NodeId) -> Result<(), Violation> {
        self.stop(id)?;
        let is_noticed = !self.config.unguarded;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.go_back(is_noticed);
        }
        self.mark_occurred(number);
        self.restart(id)?;
        if is_noticed && self.process(id).is_some() {
            return Err(Violation::engine(id, "runs on an old copy of its files, which recovery must reject"));
        }
        Ok(())
    }

    fn trigger_crash(&mut self, number: u64) -> Result<(), Violation> {
        let Some(active) = self.faults.active.get(&number) else { return Ok(()) };
        let (fault, overdue, mut random) = (active.planned.fault, active.overdue, active.random.clone());
        let Some(id) = active.node else { return Ok(()) };
        if let Some(node) = self.nodes.get_mut(&id) {
            node.armed = None;
        }
        self.mark_occurred(number);
        let victims = if matches!(fault, Fault::CrashAll(..)) { self.ids() } else { vec![id] };
        for victim in victims {
            if self.process(victim).is_some() {
                self.faults.keep_down(victim, number);
                self.lose_power(victim, &mut random, matches!(fault, Fault::TornWrite(_)))?;
            }
        }
        if overdue { self.finish(number) } else { Ok(()) }
    }

    /// Crashes a node. Any subset of its unsynced writes survives; with `torn`, one write survives partially.
    fn lose_power(&mut self, id: NodeId, random: &mut SeededRandom, torn: bool) -> Result<(), Violation> {
        let unsynced_data = self.unsynced_data(id);
        let mut outcomes = WriteOutcome::draw(unsynced_data.writes, random);
        if torn {
            let place = random.below(unsynced_data.writes as u64) as usize;
            outcomes = WriteOutcome::prefix(place, unsynced_data.writes);
            if let Some(outcome) = outcomes.get_mut(place) {
                *outcome = WriteOutcome::Torn;
            }
        }
        let batches = random.below(unsynced_data.batches as u64 + 1) as usize;
        let incoming = random.below(2) == 0;
        self.crash_with(id, &outcomes, Survivors { batches, incoming, ..unsynced_data })
    }

    /// Handles a failed write or read: the process exits, as the driver's process does.
    pub(crate) fn disk_failed(&mut self, id: NodeId, error: impl Into<StoreError>) -> Result<(), Violation> {
        let error: DiskError = error.into().downcast().map_err(|error| Violation::engine(id, error))?;
        self.record(Event::DiskFailed(id, error));
        match self.faults.fault_behind(id, error) {
            Some(number) => self.trigger_crash(number),
            None => {
                let mut random = SeededRandom::new(self.random.next_u64());
                self.lose_power(id, &mut random, false)
            }
        }
    }

    /// Handles a failed start, which is a violation unless an injected disk fault explains it.
    pub(crate) fn handle_failed_start(&mut self, id: NodeId, error: &ReplicaError) -> Result<(), Violation> {
        let found = match error {
            ReplicaError::Log(error) => error.downcast_ref::<DiskError>(),
            _ => None,
        };
        let Some(error) = found.copied().filter(|error| !error.is_permanent() || self.atlas.is_lost(id)) else {
            return Err(Violation::Engine { node: id, details: format!("does not start: {error}") });
        };
        self.record(Event::StartFailed(id, error));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.has_unusable_disk |= error.is_permanent();
        }
        if let Some(number) = self.faults.fault_behind(id, error) {
            self.mark_occurred(number);
        }
        Ok(())
    }
}
