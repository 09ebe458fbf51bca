//! Executes the effects of a node's inputs, as the driver's threads do in the service.
//!
//! ```text
//!   step ─▶ dispatch ─┬─▶ write ────▶ sync ─────▶ Persisted ───▶ step
//!                     ├─▶ message ──▶ network ──▶ Message ─────▶ step (of another node)
//!                     ├─▶ entries ──▶ applier ──▶ Applied ─────▶ step
//!                     └─▶ log read ─▶ disk ─────▶ EntriesRead ─▶ step
//! ```

use std::sync::Arc;
use std::time::Duration;

use consensus_api::codec::CodecError;
use consensus_api::{
    Input, LogRead, LogStore, Membership, NodeId, Outgoing, Record, Rejected, RequestId, Role, RoleChange,
    SeededRandom, SendSnapshot, StateMachine, StoreId, Write,
};
use kv_machine::KvMachine;
use replica::core::ActionHandler;

use crate::checks::Violation;
use crate::faults::plan::CrashPoint;
use crate::network::{SendOutcome, SpanUs};
use crate::protocol::{AnyMessage, Sending};
use crate::trace::{DropReason, Event, Packet};
use crate::world::event_queue::Task;
use crate::world::responses::Response;
use crate::world::{World, disks};

/// A message with a larger value is not encoded, so that all nodes share the memory of its value.
const ENCODED_BYTES_MAX: usize = 16 << 10;

/// The periodic messages that belong to no protocol, and need no response unless they arrive.
const MONITORING_MESSAGES: [&str; 2] = ["Measure", "Clock"];

impl World {
    /// Steps a running node, and dispatches the effects now or a little later, together with those of further inputs.
    pub(crate) fn input(&mut self, id: NodeId, cause: Event, input: Input<AnyMessage>) -> Result<(), Violation> {
        match self.step(id, cause, input) {
            Some(boot) => self.dispatch_soon(id, boot),
            None => Ok(()),
        }
    }

    pub(crate) fn dispatch_soon(&mut self, id: NodeId, boot: u64) -> Result<(), Violation> {
        if self.random.below(1000) >= self.config.batching_permille {
            return self.dispatch(id);
        }
        let due = self.now + self.work_delay(id);
        self.queue.schedule(due, Task::Dispatch { node: id, boot });
        Ok(())
    }

    /// Steps a running node without dispatching the effects. Returns its boot number.
    pub(crate) fn step(&mut self, id: NodeId, cause: Event, input: Input<AnyMessage>) -> Option<u64> {
        self.process(id).filter(|process| !process.paused)?;
        self.record(cause);
        self.step_untraced(id, input)
    }

    /// As [`World::step`], without a trace event.
    pub(crate) fn step_untraced(&mut self, id: NodeId, input: Input<AnyMessage>) -> Option<u64> {
        let reading = self.read_wall_clock(id);
        let node = self.nodes.get_mut(&id)?;
        let local = node.local(self.now);
        let process = node.process.as_mut().filter(|process| !process.paused)?;
        reading.into_iter().chain([input]).for_each(|input| process.core.step(local, input));
        process.has_pending_effects = true;
        Some(node.boot)
    }

    /// Tells the engine the state machine's tick interval if it has changed.
    pub(crate) fn update_tick_interval(&mut self, id: NodeId) {
        let Some(process) = self.process_mut(id) else { return };
        let every = process.machine.tick_interval();
        if every != std::mem::replace(&mut process.tick_interval, every) {
            self.step_untraced(id, Input::SetTickInterval { every });
        }
    }

    /// Executes a node's pending effects.
    pub(crate) fn dispatch(&mut self, id: NodeId) -> Result<(), Violation> {
        while let Some(process) = self.process_mut(id) {
            let actions = process.core.take();
            process.has_pending_effects = false;
            match actions.dispatch(&mut NodeActionHandler { world: self, id }) {
                Ok(()) => {}
                Err(Stop::Down) => break,
                Err(Stop::Violation(violation)) => return Err(violation),
            }
            self.record_states();
            self.check_snapshot_policy(id);
            self.check_status(id)?;
            if !self.report_fast_path(id) {
                break;
            }
        }
        Ok(())
    }

    fn check_status(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        let status = process.core.status();
        if process.reported != (status.role, status.leader) {
            let details = format!("is {:?} with leader {:?}, but has not reported it", status.role, status.leader);
            return Err(Violation::Engine { node: id, details });
        }
        self.check_decisions(id)?;
        self.checks.stepped(id, &status)?;
        self.trace_memberships();
        Ok(())
    }

    /// Checks the slots that the node's commit index has passed. The node must have issued its writes.
    pub(super) fn check_decisions(&mut self, id: NodeId) -> Result<(), Violation> {
        if !self.engine.families.may_report_decisions() {
            return Ok(());
        }
        let Some(status) = self.status(id) else { return Ok(()) };
        self.checks.decided(id, status.commit_index, &disks(&self.nodes))
    }

    /// Traces each membership change once it is chosen.
    fn trace_memberships(&mut self) {
        while let Some(pair) =
            self.checks.configurations().chosen().get(self.memberships_traced..self.memberships_traced + 2)
        {
            let (before, after) = (&pair[0].1, pair[1].1.clone());
            let promoted = after.voters.intersection(&before.learners).count();
            self.memberships_traced += 1;
            self.record(Event::MembershipChosen(after, promoted));
        }
    }

    fn send(&mut self, from: NodeId, outgoing: Outgoing<AnyMessage>) -> Result<(), Violation> {
        let Outgoing { to, lane, message, .. } = outgoing;
        if !self.config.delivers_monitoring && MONITORING_MESSAGES.contains(&message.name().as_str()) {
            return Ok(());
        }
        let found = message.check_sent(Sending { from, era: Default::default(), invariants: &mut self.invariants });
        found.or_else(|error| self.checks.invariant_violated(error))?;
        if let Some((node, status)) = self.nodes.get(&from).and_then(|node| Some((node, node.status()?))) {
            let (claims, carried) = (message.claims(), message.carried_entries());
            self.checks.sent((from, &node.disk), status.commit_index, &claims, carried.as_ref())?;
            if message.is_vote() {
                self.checks.voted((from, node.store))?;
            }
        }
        let bytes = self.wire_bytes((from, to), || message.encoded_bytes());
        self.record_send(|| message.encoded_bytes());
        let outcome = self.network.send((from, to, lane), bytes, self.step_ends_at(from), &mut self.random);
        let packet = Packet { from, to, lane, stores: self.connection_stores(from, to), message: Arc::new(message) };
        self.count_copies(&packet, matches!(outcome, SendOutcome::Arrives(..)));
        let event = match outcome {
            SendOutcome::Lost => Event::Dropped(packet, DropReason::InTransit),
            SendOutcome::LinkFull => Event::Dropped(packet, DropReason::LinkFull),
            SendOutcome::Arrives(first, second) => {
                for due in [first].into_iter().chain(second) {
                    self.queue.schedule(due, Task::Deliver(packet.clone()));
                }
                Event::Sent(packet)
            }
        };
        self.record(event);
        Ok(())
    }

    /// Returns the size of a message if its link has a rate, and zero otherwise.
    pub(crate) fn wire_bytes(
        &self,
        (from, to): (NodeId, NodeId),
        size: impl FnOnce() -> Result<usize, CodecError>,
    ) -> usize {
        self.network.rate(from, to).and_then(|_| size().ok()).unwrap_or(0)
    }

    /// Counts the copies of entries that a leader sends over a lossless link.
    fn count_copies(&mut self, packet: &Packet, arrives: bool) {
        let link = (packet.from, packet.to);
        if !arrives || !self.network.faults().in_order {
            self.checks.copies.lost(link);
        } else if let Some(carried) = packet.message.carried_entries() {
            self.checks.copies.sent(link, &carried, self.now);
        }
    }

    pub(crate) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        let Packet { from, to, lane, stores, .. } = packet;
        if self.network.is_clogged(from, to) {
            self.queue.hold((from, to), Task::Deliver(packet));
            return Ok(());
        }
        self.network.remove_packet(from, to, lane);
        if let Some(why) = self.drop_reason((from, to), stores) {
            self.checks.copies.lost((from, to));
            self.record(Event::Dropped(packet, why));
            return Ok(());
        }
        let message = over_the_wire(&packet)?;
        if let Some(process) = self.process_mut(to) {
            process.messages_received += 1;
        }
        self.input(to, Event::Received(packet), Input::Message { from, message })
    }

    pub(crate) fn drop_reason(&self, (from, to): (NodeId, NodeId), stores: (StoreId, StoreId)) -> Option<DropReason> {
        if self.network.is_cut(from, to) {
            return Some(DropReason::InTransit);
        }
        if self.stores(from, to) != stores || !self.is_connected(from, to) {
            return Some(DropReason::NotConnected);
        }
        self.process(to).is_none().then_some(DropReason::NodeDown)
    }

    pub(crate) fn work_delay(&mut self, id: NodeId) -> Duration {
        let times = self.nodes.get(&id).map_or(1, |node| node.slowness.work);
        slowed_delay(self.config.local, times, &mut self.random)
    }

    fn begin_write(&mut self, id: NodeId, write: Write) -> Result<(), Violation> {
        self.charge_cpu(id, &write);
        self.record(Event::Wrote(id, write.clone()));
        self.checks.write_issued(self.identity(id), &write, &disks(&self.nodes))?;
        self.check_decisions(id)?;
        if let Some(process) = self.process_mut(id) {
            process.queue(write);
        }
        self.begin_sync(id);
        Ok(())
    }

    /// Starts a sync of all waiting writes, unless one is in progress.
    pub(crate) fn begin_sync(&mut self, id: NodeId) {
        let begins_at = self.step_ends_at(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let delay = slowed_delay(self.config.sync, node.slowness.sync, &mut self.random);
        let (sync_min, every) = (self.faults.sync_min(), self.config.sync_spike_every);
        let is_spike = every > 0 && !sync_min.is_zero() && self.random.below(every) == 0;
        let due =
            begins_at + delay.max(if is_spike { 3 * sync_min } else { sync_min }).max(self.faults.degraded_sync(id));
        let boot = node.boot;
        let Some(process) = node.process.as_mut() else { return };
        let waits = !process.writes.is_empty() || !process.trims.is_empty();
        if process.syncing.is_none() && waits {
            process.syncing = Some(process.writes.len());
            self.queue.schedule(due, Task::Sync { node: id, boot });
        }
    }

    pub(crate) fn finish_sync(&mut self, id: NodeId) -> Result<(), Violation> {
        let count = self.process_mut(id).and_then(|process| process.syncing.take());
        self.persist(id, count.unwrap_or(0))?;
        self.begin_sync(id);
        Ok(())
    }

    /// Makes the oldest `count` pending writes durable, performs the log trims that are due between them, and tells the
    /// engine.
    pub fn persist(&mut self, id: NodeId, count: usize) -> Result<(), Violation> {
        let mut rest = self.process(id).map_or(0, |process| process.writes.len().min(count));
        loop {
            self.trim_log(id)?;
            // A trim ends the group, as in the driver.
            let group = self.process(id).map_or(0, |process| process.group_len(rest));
            if group == 0 {
                return Ok(());
            }
            self.persist_group(id, group)?;
            rest -= group;
        }
    }

    fn persist_group(&mut self, id: NodeId, count: usize) -> Result<(), Violation> {
        let Some((mut group, last)) = self.process_mut(id).and_then(|process| process.take_writes(count)) else {
            return Ok(());
        };
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let base = node.disk.base().index;
        group.iter_mut().for_each(|write| write.skip_through(base));
        if let Err(error) = node.disk.write(&group) {
            if let Some(process) = &mut node.process {
                process.return_writes(group);
            }
            return self.disk_failed(id, error);
        }
        self.check_written(id, &group)?;
        if self.reach(id, CrashPoint::AfterSync)? {
            return Ok(());
        }
        self.input(id, Event::Synced(id, last), Input::Persisted { write: last })
    }

    pub(crate) fn check_written(&mut self, id: NodeId, writes: &[Write]) -> Result<(), Violation> {
        self.checks.written(self.identity(id), writes, &disks(&self.nodes))
    }

    fn begin_log_read(&mut self, id: NodeId, wanted: LogRead) {
        self.record(Event::LogReadRequested(id, wanted));
        let due = self.now + self.work_delay(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(process) = node.process.as_mut() else { return };
        process.log_reads.push_back(wanted);
        self.queue.schedule(due, Task::LogRead { node: id, boot: node.boot });
    }

    pub(crate) fn log_read(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        let Some(wanted) = process.log_reads.pop_front() else { return Ok(()) };
        let entries = match node.disk.read(wanted.first..=wanted.last, wanted.bytes_max) {
            Ok(entries) => entries,
            Err(error) => return self.disk_failed(id, error),
        };
        let cause = Event::EntriesRead(id, entries.len());
        self.input(id, cause, Input::EntriesRead { id: wanted.id, entries })
    }

    /// Compares the digest of a node's tables with those of other nodes at the same index.
    pub fn compare_digest(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.process_mut(id) else { return Ok(()) };
        let (index, digest) = process.digest().map_err(|error| Violation::engine(id, error))?;
        // The digest covers the items through an in-memory hash. Compare that hash with the tables.
        if let Some(node) = self.nodes.get(&id) {
            KvMachine::open(node.tables.clone()).map_err(|error| Violation::engine(id, error))?;
        }
        self.checks.digest(id, index, digest)
    }
}

/// Executes a node's actions in the world, in place of the driver.
struct NodeActionHandler<'a> {
    world: &'a mut World,
    id: NodeId,
}

/// Why the remaining actions are skipped.
enum Stop {
    Down,
    Violation(Violation),
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Stop {
        Stop::Violation(violation)
    }
}

impl NodeActionHandler<'_> {
    fn reach(&mut self, point: CrashPoint) -> Result<(), Stop> {
        if self.world.reach(self.id, point)? { Err(Stop::Down) } else { Ok(()) }
    }
}

impl ActionHandler<AnyMessage> for NodeActionHandler<'_> {
    type Error = Stop;

    fn change_role(&mut self, change: RoleChange) -> Result<(), Stop> {
        if let Some(process) = self.world.process_mut(self.id) {
            let (_, leader) = std::mem::replace(&mut process.reported, (change.role, change.leader));
            if let Some(lost) = leader.filter(|leader| change.leader != Some(*leader)) {
                process.snapshots.manager.on_leader_lost(lost);
            }
        }
        self.world.record(Event::Role(self.id, change));
        self.world.log_line(self.id);
        if change.role == Role::Leader { self.reach(CrashPoint::AfterElected) } else { Ok(()) }
    }

    fn change_connected_peers(&mut self, connected_peers: &Membership) -> Result<(), Stop> {
        if let Some(process) = self.world.process_mut(self.id) {
            process.connectivity.change(connected_peers);
        }
        self.world.record(Event::PeersChanged(self.id, connected_peers.members.keys().copied().collect()));
        Ok(())
    }

    fn write(&mut self, write: Write) -> Result<(), Stop> {
        self.world.begin_write(self.id, write)?;
        self.reach(CrashPoint::AfterWriteBegun)
    }

    fn send(&mut self, messages: Vec<Outgoing<AnyMessage>>) -> Result<(), Stop> {
        for message in messages {
            self.world.send(self.id, message)?;
            self.reach(CrashPoint::AfterSend)?;
        }
        Ok(())
    }

    fn apply(&mut self, records: Vec<Record>) -> Result<(), Stop> {
        if self.world.committed(self.id, records)? { Err(Stop::Down) } else { Ok(()) }
    }

    fn serve(&mut self, reads: Vec<RequestId>) -> Result<(), Stop> {
        Ok(reads.into_iter().try_for_each(|read| self.world.serve_read(self.id, read))?)
    }

    fn reject(&mut self, rejected: Vec<Rejected>) -> Result<(), Stop> {
        for rejected in rejected {
            self.world.checks.rejected(rejected.id, &rejected.reason)?;
            self.world.pending_reads.remove(&rejected.id);
            self.world.respond(Response::Rejected { id: rejected.id, reason: rejected.reason.clone() });
            self.world.record(Event::Rejected(rejected));
        }
        Ok(())
    }

    fn log_read(&mut self, wanted: LogRead) -> Result<(), Stop> {
        self.world.begin_log_read(self.id, wanted);
        Ok(())
    }

    fn send_snapshot(&mut self, wanted: SendSnapshot) -> Result<(), Stop> {
        self.world.send_snapshot(self.id, wanted)?;
        // The node may have crashed while it sent a chunk.
        if self.world.process(self.id).is_none() { Err(Stop::Down) } else { Ok(()) }
    }
}

/// Encodes and decodes a message, as the transport does.
fn over_the_wire(packet: &Packet) -> Result<AnyMessage, Violation> {
    let sent = &*packet.message;
    if sent.largest_value_bytes() > ENCODED_BYTES_MAX {
        return Ok(sent.clone());
    }
    match sent.round_trip() {
        Ok(message) if *message == **sent => Ok(message),
        other => Err(Violation::engine(packet.from, format!("sent {sent:?}, which decodes as {other:?}"))),
    }
}

/// A slow node or disk takes at least a millisecond.
fn slowed_delay(span: SpanUs, times: u32, random: &mut SeededRandom) -> Duration {
    let usual = span.draw(random);
    if times <= 1 { usual } else { usual.max(Duration::from_millis(1)) * times }
}
