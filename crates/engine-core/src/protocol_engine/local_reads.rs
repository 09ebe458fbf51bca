//! Runs [local reads](crate::local_reads): holds committed entries, exchanges positions, and serves the reads.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{
    Lane, LocalReadsState, LogIndex, MonoTime, NodeId, Outgoing, Protocol, ReadMode, ReadReady, Rejection, RequestId,
    WallTime, WriteId,
};

use super::{EngineMessage, ProtocolEngine};
use crate::direct_acks::Acknowledgement;
use crate::local_reads::{Hold, LocalReadsMessage, Position, Positions, Settings, WallClock};

/// How long a voter reports to a member after its last subscription. Idle members exchange no positions.
const SUBSCRIPTION: Duration = Duration::from_secs(10);

/// The state of a node in a cluster with local reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LocalReads {
    settings: Settings,
    pub(super) clock: WallClock,
    pub(super) hold: Hold,
    positions: Positions,
    // The batches in the order of their arrival. The first `late` of them have also started a quorum read.
    batches: VecDeque<Batch>,
    late: usize,
    // When this node's next read renews its subscriptions.
    subscribes_at: MonoTime,
    // Until when each member gets this node's positions, and when the next position is due.
    subscribers: BTreeMap<NodeId, MonoTime>,
    reports_at: MonoTime,
    served: u64,
    fallbacks: u64,
}

/// The reads of one step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Batch {
    // Only positions after this time count.
    after: WallTime,
    late_at: MonoTime,
    ids: Vec<RequestId>,
}

impl LocalReads {
    pub(super) fn new(settings: Settings, applied: LogIndex, now: MonoTime) -> LocalReads {
        LocalReads {
            settings,
            clock: WallClock::new(settings, now),
            hold: Hold::new(settings, applied),
            positions: Positions::default(),
            batches: VecDeque::new(),
            late: 0,
            subscribes_at: now,
            subscribers: BTreeMap::new(),
            reports_at: MonoTime::NEVER,
            served: 0,
            fallbacks: 0,
        }
    }

    pub(super) fn state(&self) -> LocalReadsState {
        LocalReadsState { clock: self.clock.state(), served: self.served, fallbacks: self.fallbacks }
    }

    pub(super) fn deadline(&self) -> MonoTime {
        let next_late = self.batches.get(self.late).map_or(MonoTime::NEVER, |batch| batch.late_at);
        self.hold.deadline(&self.clock).min(self.reports_at).min(next_late)
    }

    /// Returns the time after which a position counts for a read that arrives at `time`.
    fn valid_after(&self, time: WallTime) -> WallTime {
        time + self.settings.skew - self.settings.hold
    }

    /// Returns whether a peer's timestamp can be used. A timestamp from the future shows that one of the two clocks is wrong.
    fn is_plausible(&self, timestamp: WallTime, now: MonoTime) -> bool {
        self.clock.trusted(now).is_some_and(|time| timestamp <= time + self.settings.skew)
    }

    pub(super) fn on_acknowledgement(&mut self, from: NodeId, ack: Acknowledgement, now: MonoTime) {
        if let Some(held_at) = ack.held_at.filter(|held_at| self.is_plausible(*held_at, now)) {
            self.hold.record(from, ack, held_at);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, message: LocalReadsMessage, now: MonoTime) {
        match message {
            LocalReadsMessage::Subscribe => {
                if self.subscribers.insert(from, now + SUBSCRIPTION).is_none() {
                    self.reports_at = now;
                }
            }
            LocalReadsMessage::Position(position) if self.is_plausible(position.at, now) => {
                self.positions.record(from, position);
            }
            LocalReadsMessage::Position(_) => {}
        }
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Lets a read wait for positions. Returns `None` if it must ask a quorum instead.
    pub(super) fn push_local_read(&mut self, id: RequestId) -> Option<Result<(), Rejection>> {
        let (local, now) = (self.local_reads.as_mut()?, self.now);
        let Some((time, view)) = local.clock.trusted(now).zip(self.protocol.quorum_view()) else {
            local.fallbacks += 1;
            return None;
        };
        if let Err(reason) = self.reads.admit(id, ReadMode::Local, self.config.limits.reads_max) {
            return Some(Err(reason));
        }
        let (after, late_at) = (local.valid_after(time), now + self.config.timing.heartbeat_interval);
        match local.batches.back_mut().filter(|batch| (batch.after, batch.late_at) == (after, late_at)) {
            Some(batch) => batch.ids.push(id),
            None => local.batches.push_back(Batch { after, late_at, ids: vec![id] }),
        }
        if now >= local.subscribes_at {
            local.subscribes_at = now + self.config.timing.election_timeout.min(SUBSCRIPTION / 4);
            let voters = view.members.all_voters().collect();
            self.send_local_reads_message(voters, LocalReadsMessage::Subscribe);
        }
        Some(Ok(()))
    }

    /// Sends a message to these nodes, which may include this node.
    fn send_local_reads_message(&mut self, nodes: Vec<NodeId>, message: LocalReadsMessage) {
        for to in nodes {
            match &mut self.local_reads {
                Some(local) if to == self.config.node => local.on_message(to, message, self.now),
                _ => {
                    let message = EngineMessage::LocalReads(message);
                    self.effects.messages.push(Outgoing { to, lane: Lane::Control, after: WriteId(0), message });
                }
            }
        }
    }

    /// Starts a quorum read for the reads that have waited too long. They keep waiting for positions too.
    pub(super) fn start_late_local_reads(&mut self) {
        while let Some(local) = &mut self.local_reads
            && let Some(batch) = local.batches.get(local.late).filter(|batch| batch.late_at <= self.now)
        {
            let ids = batch.ids.clone();
            local.late += 1;
            local.fallbacks += ids.len() as u64;
            self.start_quorum_reads(ids);
        }
    }

    /// Lets the apply queue emit the entries whose hold has ended.
    pub(super) fn release_held_entries(&mut self) {
        let (Some(local), Some(acks)) = (&mut self.local_reads, &self.direct_acks) else { return };
        local.hold.release_by_commit(self.apply_queue.committed(), self.now);
        match local.clock.trusted(self.now).zip(self.protocol.quorum_view()) {
            Some((time, view)) => {
                local.hold.release_by_timestamps(time, (&view, self.config.write_quorum), &acks.entries)
            }
            None => local.hold.forget_timestamps(),
        }
        self.apply_queue.hold_after(local.hold.released());
    }

    /// Sends this node's position to its subscribers, if it is due.
    pub(super) fn report_position(&mut self) {
        let Some(local) = self.local_reads.as_mut().filter(|local| self.now >= local.reports_at) else { return };
        let view = self.protocol.quorum_view();
        local.subscribers.retain(|node, until| self.now < *until && view.is_some_and(|it| it.members.contains(*node)));
        let is_idle = local.subscribers.is_empty();
        local.reports_at = if is_idle { MonoTime::NEVER } else { self.now + local.settings.interval };
        if let Some((at, view)) = local.clock.trusted(self.now).zip(view) {
            let position =
                Position { at, last: view.last, era: self.leadership.ballot.era(), store: self.config.store };
            let subscribers = local.subscribers.keys().copied().collect();
            self.send_local_reads_message(subscribers, LocalReadsMessage::Position(position));
        }
    }

    /// Completes the reads whose index is emitted. Until then, further positions may lower the index. The index is not raised
    /// to the commit index, because the read would then wait for the hold.
    pub(super) fn serve_local_reads(&mut self) {
        let Some(local) = &mut self.local_reads else { return };
        let (view, mut ready) = (self.protocol.quorum_view(), Vec::new());
        while let Some(batch) = local.batches.front() {
            let context = view.as_ref().map(|view| (view, self.leadership.ballot.era(), self.config.write_quorum));
            let committed_at_most = |last| self.protocol.committed_at_most(last);
            let index = context.and_then(|it| local.positions.read_index(batch.after, it, committed_at_most));
            if let Some(index) = index.filter(|index| *index <= self.apply_queue.emitted()) {
                ready.extend(batch.ids.iter().map(|id| ReadReady { id: *id, index }));
            } else if batch.ids.iter().any(|id| self.reads.contains(*id)) {
                break;
            }
            local.batches.pop_front();
            local.late = local.late.saturating_sub(1);
        }
        if !ready.is_empty() {
            let ready = self.reads.complete(ready, |ready| ready.id);
            local.served += ready.len() as u64;
            self.effects.reads_ready.extend(ready);
        }
        let of_next_read = || local.clock.trusted(self.now).map(|time| local.valid_after(time));
        if let Some((time, view)) = local.batches.front().map(|batch| batch.after).or_else(of_next_read).zip(view) {
            local.positions.forget_through(time, view.members);
        }
    }
}
