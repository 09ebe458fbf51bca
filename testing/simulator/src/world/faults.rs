//! Single faults: crashes, restarts, pauses, cut links, and lost, duplicated or delayed packets.

use std::time::Duration;

use consensus_api::{LogIndex, LogStore, NodeId, Write};

use crate::checks::Violation;
use crate::disk::WriteOutcome;
use crate::network::Impairment;
use crate::trace::{DropReason, Event, Packet};
use crate::world::World;
use crate::world::event_queue::{QueueKey, Task};
use crate::world::node::SimulatedNode;

/// The number of the impairment that [`World::delay_link`] sets. No planned fault has this number.
const DELAY_NUMBER: u64 = u64::MAX;

/// The unsynced data that survives a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Survivors {
    /// The number of log writes, from the oldest.
    pub writes: usize,
    /// The number of unflushed table batches, from the oldest.
    pub batches: usize,
    pub incoming: bool,
}

/// Selects packets in flight. `None` matches any.
#[derive(Clone, Debug, Default)]
pub struct PacketFilter {
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub kind: Option<String>,
    /// Selects only the nth match in send order, counted from 1.
    pub nth: Option<usize>,
}

impl World {
    /// Crashes a node. It loses its unsynced data except for the survivors.
    pub fn crash(&mut self, id: NodeId, survivors: Survivors) -> Result<(), Violation> {
        let outcomes = WriteOutcome::prefix(survivors.writes, self.unsynced_data(id).writes);
        self.crash_with(id, &outcomes, survivors)
    }

    /// Crashes a node, with an outcome for each of its unsynced log writes, from the oldest.
    pub fn crash_with(&mut self, id: NodeId, outcomes: &[WriteOutcome], survivors: Survivors) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = node.process.take() else { return Ok(()) };
        node.tables.crash(survivors.batches);
        node.snapshots.crash(survivors.incoming);
        let base = node.disk.base().index;
        let mut writes = Vec::from(process.writes);
        writes.iter_mut().for_each(|write| write.skip_through(base));
        let records: Vec<&[Write]> = writes.iter().map(std::slice::from_ref).collect();
        let kept = node.disk.lose_power(&records, outcomes);
        let kept = kept.map_err(|error| Violation::engine(id, error))?;
        self.atlas.mark_down(id);
        self.checks.copies.crashed(id);
        for task in process.held.iter().chain(process.busy.iter().flat_map(|busy| &busy.waiting)) {
            match task {
                Task::Deliver(it) => self.network.remove_packet(it.from, it.to, it.lane),
                Task::DeliverTransfer(it) => self.network.remove_packet(it.from, it.to, it.lane),
                _ => {}
            }
        }
        self.check_written(id, &writes[..kept])?;
        self.record(Event::Crashed { node: id, lost: writes.len() - kept, kept });
        if self.is_change_under_way_with(id) {
            self.record(Event::ChangeInterrupted(id));
        }
        let found = outcomes.iter().filter(|outcome| **outcome != WriteOutcome::Missing).count();
        if found > kept {
            self.record(Event::TailTruncated { node: id, found, kept });
        }
        Ok(())
    }

    /// Returns the unsynced data that the node could lose if it crashed now.
    pub fn unsynced_data(&self, id: NodeId) -> Survivors {
        let Some(node) = self.nodes.get(&id) else { return Survivors::default() };
        let writes = node.process.as_ref().map_or(0, |process| process.writes.len());
        Survivors { writes, batches: node.tables.unflushed(), incoming: true }
    }

    /// Restarts a stopped node.
    pub fn restart(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get(&id).filter(|node| node.process.is_none()) else { return Ok(()) };
        let boot = node.boot + 1;
        self.record(Event::Restarted(id, boot));
        self.start(id)?;
        // The crash may have lost the write that began the node's last era.
        if let Some(era) = self.status(id).map(|status| status.ballot.era()) {
            self.request_log.eras.insert(id, era);
        }
        Ok(())
    }

    /// Suspends a node: its events wait.
    pub fn pause(&mut self, id: NodeId) {
        if let Some(process) = self.process_mut(id) {
            process.paused = true;
            self.record(Event::Paused(id));
        }
    }

    pub fn resume(&mut self, id: NodeId) {
        let now = self.now;
        if let Some(process) = self.process_mut(id)
            && process.paused
        {
            process.paused = false;
            let held = std::mem::take(&mut process.held);
            for task in held {
                self.queue.schedule(now, task);
            }
            self.record(Event::Resumed(id));
        }
    }

    /// Cuts a link in one direction. Packets in flight are lost.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        if self.network.cut(from, to) {
            self.record(Event::Cut(from, to));
        }
    }

    /// Removes one cut of a link. The link works again when all cuts are removed.
    pub fn restore_link(&mut self, from: NodeId, to: NodeId) {
        if self.network.restore_link(from, to) {
            self.record(Event::LinkRestored(from, to));
        }
    }

    /// Adds milliseconds to the usual delay of a link in one direction. Zero restores the usual delay.
    pub(crate) fn delay_link(&mut self, from: NodeId, to: NodeId, ms: u64) {
        match ms {
            0 if !self.network.is_slow(from, to) => return,
            0 => self.network.end_impairment((from, to), DELAY_NUMBER),
            _ => self.network.impair((from, to), DELAY_NUMBER, Impairment::Delay(Duration::from_millis(ms))),
        }
        self.record(Event::Delayed(from, to, ms));
    }

    /// Removes one clog of a link. When all are removed, the held packets arrive at once.
    pub(crate) fn unclog(&mut self, from: NodeId, to: NodeId) {
        if self.network.unclog(from, to) {
            self.queue.release(self.now, from, to);
        }
    }

    pub fn restore_links(&mut self) {
        let was_whole = self.network.has_no_cuts();
        self.network.restore_links();
        self.queue.release_all(self.now);
        if !was_whole {
            self.record(Event::LinksRestored);
        }
    }

    pub fn set_links(&mut self, links: crate::world::LinkFaults) {
        self.network.set_faults(links);
    }

    /// Limits the rate of one link until the links are restored.
    pub fn limit_rate(&mut self, from: NodeId, to: NodeId, bytes_per_second: u64) {
        self.network.limit_rate(from, to, bytes_per_second);
    }

    /// Delivers the matching packets in flight, but not the replies to them.
    pub fn deliver_matching(&mut self, filter: &PacketFilter) -> Result<usize, Violation> {
        let packets = self.take_packets(filter);
        let count = packets.len();
        for packet in packets {
            self.deliver(packet)?;
        }
        Ok(count)
    }

    pub fn drop_matching(&mut self, filter: &PacketFilter) -> usize {
        let packets = self.take_packets(filter);
        let count = packets.len();
        for packet in packets {
            self.network.remove_packet(packet.from, packet.to, packet.lane);
            self.record(Event::Dropped(packet, DropReason::ByScript));
        }
        count
    }

    pub fn duplicate_matching(&mut self, filter: &PacketFilter) -> usize {
        let packets = self.take_packets(filter);
        let count = packets.len();
        for packet in packets {
            self.network.add_copy(packet.from, packet.to, packet.lane);
            for copy in [packet.clone(), packet.clone()] {
                self.queue.schedule(self.now, Task::Deliver(copy));
            }
            self.record(Event::Duplicated(packet));
        }
        count
    }

    /// Takes the matching packets out of the network, for [`World::deliver_held`].
    pub fn take_matching(&mut self, filter: &PacketFilter) -> Vec<Packet> {
        self.take_packets(filter)
    }

    /// Delivers a packet that was held, but not the replies to it.
    pub fn deliver_held(&mut self, packet: Packet) -> Result<(), Violation> {
        self.deliver(packet)
    }

    /// Counts the matching packets in flight, excluding held packets.
    pub fn in_flight(&self, filter: &PacketFilter) -> usize {
        self.keys(filter).len()
    }

    fn keys(&self, filter: &PacketFilter) -> Vec<QueueKey> {
        let matches = |packet: &Packet| {
            let has_kind = |kind: &String| packet.message.name() == *kind;
            filter.from.is_none_or(|from| packet.from == from)
                && filter.to.is_none_or(|to| packet.to == to)
                && filter.kind.as_ref().is_none_or(has_kind)
        };
        let matching = self.queue.packets().into_iter().filter(|(_, packet)| matches(packet)).map(|(key, _)| key);
        match filter.nth {
            Some(nth) => matching.skip(nth.saturating_sub(1)).take(1).collect(),
            None => matching.collect(),
        }
    }

    fn take_packets(&mut self, filter: &PacketFilter) -> Vec<Packet> {
        let keys = self.keys(filter);
        let taken = keys.into_iter().filter_map(|key| self.queue.take(key));
        taken.filter_map(|task| if let Task::Deliver(packet) = task { Some(packet) } else { None }).collect()
    }

    /// Flushes a running node's tables to its disk. If the flush fails, the process exits.
    pub fn flush_tables(&mut self, id: NodeId) -> Result<(), Violation> {
        let waits = |node: &&SimulatedNode| node.process.is_some() && node.tables.unflushed() > 0;
        let Some(node) = self.nodes.get(&id).filter(waits).filter(|_| !self.faults.is_disk_hung(id)) else {
            return Ok(());
        };
        match node.disk.flush_tables() {
            Ok(()) => {
                node.tables.persist(usize::MAX);
                Ok(())
            }
            Err(error) => self.disk_failed(id, error),
        }
    }

    pub fn persisted(&self, id: NodeId) -> LogIndex {
        self.nodes.get(&id).map_or(LogIndex::ZERO, SimulatedNode::persisted)
    }
}
