//! The leader's fast path: one round trip and one sync for any number of slots.
//!
//! ```text
//!   queue ──next slot──▶ open ──RecordRun──▶ recorders ──RunRecorded──▶ a majority has it as `first`: decided
//!     ▲                    │                                    └─────▶ one refuses: the proposer drives the slot
//!     └──another value wins┘
//! ```
//!
//! The leader's priority is safe only if one value has it in a slot and an epoch. The log names one process as the
//! leader of an epoch, that process creates a [`Leader`] only when it enters the epoch, and a `Leader` uses each slot
//! once.
//!
//! A peer is sent only open slots. It [fetches](crate::catch_up) slots that were decided before it had capacity for
//! them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{
    Ballot, BallotRange, DuplicateFilter, Entries, Limits, LogIndex, Membership, MonoTime, NodeId, Payload, RequestId,
    Serial, SharedEntry, WriteId,
};
use engine_core::commit_notice::CommitNotice;
use engine_core::forwarding::RequestDedup;
use engine_core::leader_transfer::Transfer;
use engine_core::log_writer::SLICE_ENTRIES;

use crate::QuePaxaProtocol;
use crate::log::Slot;
use crate::message::{Body, RunRecorded};
use crate::open_slots::OpenSlots;
use crate::proposal::{Proposal, Value};

/// A link is congested if a run is in flight for this many queries. A leader counts one in each heartbeat interval.
const CONGESTED_QUERIES: u64 = 20;

/// The state of the process that leads the current epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    pub(crate) since: MonoTime,
    // The values that wait for a slot.
    queue: VecDeque<Value>,
    queue_bytes: usize,
    // The number of slots that were filled in the latest step.
    in_slice: usize,
    // The forwarded commands that were queued in this epoch.
    forwarded: RequestDedup,
    // The commands that the slow path has decided in this epoch. The leader does not propose them again.
    decided: DuplicateFilter,
    open: OpenSlots,
    // The runs that this node has recorded itself, with the writes that make them durable.
    own_runs: VecDeque<(WriteId, LogIndex, LogIndex)>,
    recorders: BTreeMap<NodeId, RecorderProgress>,
    /// The queued or open value after which the epoch or the era ends. The leader proposes nothing above it.
    pub(crate) last_value: Option<Value>,
    last_slot: Option<LogIndex>,
    pub(crate) commit_notice: CommitNotice,
    pub(crate) transfer: Option<Transfer>,
}

/// What the leader has sent to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct RecorderProgress {
    next: LogIndex,
    inflight: VecDeque<SentRun>,
    inflight_bytes: usize,
    lost: VecDeque<(LogIndex, LogIndex)>,
    sent_decided_through: Option<LogIndex>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentRun {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
    // The number of the last query before this run.
    sent_after: u64,
}

impl RecorderProgress {
    /// Removes the runs that the response covers. Unless a message was lost or overtaken, these are the oldest runs.
    fn acknowledge(&mut self, response: &RunRecorded) {
        let ranges = || response.recorded.iter().chain(&response.refused);
        let is_covered = |run: &SentRun| ranges().any(|(first, last)| (*first..=*last).contains(&run.last));
        let count_before = self.inflight.len();
        while let Some(run) = self.inflight.front().copied().filter(is_covered) {
            self.inflight.pop_front();
            self.inflight_bytes -= run.bytes;
        }
        if self.inflight.len() == count_before || response.recorded.len() + response.refused.len() > 1 {
            self.remove_inflight(is_covered);
        }
    }

    fn remove_inflight(&mut self, mut is_removed: impl FnMut(&SentRun) -> bool) {
        let bytes = &mut self.inflight_bytes;
        self.inflight.retain(|run| {
            let is_removed = is_removed(run);
            *bytes -= if is_removed { run.bytes } else { 0 };
            !is_removed
        });
    }

    /// Returns whether a run that the other peers have decided was sent before this query, and is still in flight.
    ///
    /// A queue on one link never drains while the other links carry a load that fills it. So the leader pauses, and the
    /// peer fetches the slots that it misses meanwhile, which can take another link.
    fn is_congested(&self, decided_through: LogIndex, query: u64) -> bool {
        self.inflight.front().is_some_and(|run| run.last <= decided_through && run.sent_after < query)
    }

    /// Takes the entries of the next message, lost entries first, unless a limit is reached.
    fn next_run(&mut self, open: &OpenSlots, limits: &Limits, recent: &mut Option<Entries>) -> Option<Entries> {
        if self.inflight.len() >= limits.inflight_messages_max || self.inflight_bytes >= limits.inflight_bytes_max {
            return None;
        }
        while let Some((first, last)) = self.lost.pop_front() {
            if let Some(entries) = open.run(first, last, limits.message_bytes_max) {
                let sent = entries.last_index().unwrap_or(last);
                if sent < last {
                    self.lost.push_front((sent.next(), last));
                }
                return Some(entries);
            }
        }
        if recent.as_ref().and_then(Entries::first).is_none_or(|first| first.index != self.next) {
            *recent = Some(open.run(self.next, open.next().previous(), limits.message_bytes_max)?);
        }
        self.next = recent.as_ref()?.last_index()?.next();
        recent.clone()
    }
}

impl Leader {
    pub(crate) fn new(me: NodeId, config: &Membership, first_slot: LogIndex, now: MonoTime) -> Leader {
        Leader {
            since: now,
            queue: VecDeque::new(),
            queue_bytes: 0,
            in_slice: 0,
            forwarded: RequestDedup::default(),
            decided: DuplicateFilter::default(),
            open: OpenSlots::new(config, first_slot),
            own_runs: VecDeque::new(),
            recorders: config.peers_of(me).map(|peer| (peer, RecorderProgress::default())).collect(),
            last_value: None,
            last_slot: None,
            commit_notice: CommitNotice::default(),
            transfer: None,
        }
    }

    pub(crate) fn begin_slice(&mut self) {
        self.in_slice = 0;
    }

    /// Returns when the leader needs its next step. After a full slice that is at once, so the rest waits for no sync.
    pub(crate) fn deadline(&self, now: MonoTime) -> MonoTime {
        if self.in_slice == SLICE_ENTRIES { now + Duration::from_micros(1) } else { self.commit_notice.deadline() }
    }

    /// Returns whether the queue takes another value that is not a command of this node.
    pub(crate) fn has_capacity(&self, limits: &Limits) -> bool {
        self.queue.len() < limits.uncommitted_entries_max && self.queue_bytes < limits.uncommitted_bytes_max
    }

    /// Queues a value for the next free slot. It is proposed until it is decided, or until the epoch ends.
    pub(crate) fn enqueue(&mut self, value: Value) {
        if value.ends_epoch() || matches!(value.payload, Payload::StopSign { .. }) {
            assert!(self.last_value.replace(value.clone()).is_none(), "two values end one epoch");
        }
        self.queue_bytes += value.size_bytes();
        self.queue.push_back(value);
    }

    /// Queues a successor's claim before all other values, whose origins send them again in the next epoch. Behind a
    /// backlog, the claim would keep the leadership at a hung disk or on slow links, which is what causes a backlog.
    pub(crate) fn enqueue_claim(&mut self, claim: Value) {
        self.enqueue(claim);
        self.queue.rotate_right(1);
    }

    /// Queues the commands that are new in this epoch. It drops them if the queue is full; their origin will hedge.
    ///
    /// The queue has capacity for all commands that the members may keep. With less, the leader's own clients could keep
    /// it full, and a follower's hedges lose every slot to a busy leader.
    pub(crate) fn enqueue_forwarded(&mut self, values: Vec<Value>, limits: &Limits) {
        let members = self.recorders.len() + 1;
        for value in values {
            if let Payload::Hedged { id, .. } = value.payload
                && self.queue.len() / members < limits.uncommitted_entries_max
                && self.queue_bytes / members < limits.uncommitted_bytes_max
                && self.forwarded.first_seen(id)
            {
                self.enqueue(value);
            }
        }
    }

    /// Returns whether a forwarded command was queued in this epoch.
    pub(crate) fn has_queued(&self, id: RequestId) -> bool {
        self.forwarded.contains(id)
    }

    /// Closes the first undecided slot, which has decided `decided`. The leader's value is queued again if it has lost.
    pub(crate) fn close_next(&mut self, slot: LogIndex, decided: &Value) {
        if matches!(decided.payload, Payload::Hedged { .. }) {
            self.decided.admit(slot, &decided.payload);
        }
        let own = self.open.entry(slot).filter(|own| own.payload != Payload::Noop && !decided.is_in(own));
        if let Some(value) = own.map(|own| Value::of(own)) {
            self.last_slot.take_if(|last| *last == slot);
            self.queue_bytes += value.size_bytes();
            self.queue.push_front(value);
        }
        self.close_through(slot);
    }

    pub(crate) fn close_through(&mut self, last: LogIndex) {
        self.open.close_through(last);
    }

    /// Counts this node's own registers that have become durable.
    pub(crate) fn on_persisted(&mut self, me: NodeId, persisted: WriteId) {
        while let Some((_, first, last)) = self.own_runs.front().copied().filter(|(write, ..)| *write <= persisted) {
            self.own_runs.pop_front();
            self.open.count(me, first, last);
        }
    }

    /// Returns whether `peer` was sent the run with this open slot.
    pub(crate) fn has_sent(&self, peer: NodeId, slot: LogIndex) -> bool {
        self.recorders.get(&peer).is_some_and(|progress| slot < progress.next)
    }

    /// Returns whether a run that preceded the given query has no response from `peer`.
    pub(crate) fn awaits(&self, peer: NodeId, query: u64) -> bool {
        self.recorders.get(&peer).and_then(|it| it.inflight.front()).is_some_and(|run| run.sent_after < query)
    }

    /// Sends the runs that preceded the given query again, unless `peer` has responded to them. Returns the requests in
    /// their open slots.
    pub(crate) fn repeat_runs(&mut self, peer: NodeId, query: u64) -> Vec<RequestId> {
        let Some(progress) = self.recorders.get_mut(&peer) else { return Vec::new() };
        let lost = progress.inflight.iter().filter(|run| run.sent_after < query);
        progress.lost.extend(lost.clone().map(|run| (run.first, run.last)));
        let slots = lost.flat_map(|run| run.first.0..=run.last.0);
        let requests = slots.filter_map(|slot| self.open.entry(LogIndex(slot))?.payload.request_id()).collect();
        progress.remove_inflight(|run| run.sent_after < query);
        requests
    }

    /// Takes the first queued value that is not known to be decided.
    fn next_value(&mut self) -> Option<Value> {
        loop {
            let value = self.queue.pop_front()?;
            self.queue_bytes -= value.size_bytes();
            // A command that is only too old for the filter is proposed, so that its origin sees a decision.
            let is_decided = matches!(value.payload, Payload::Hedged { id, serial, .. }
                if self.decided.refuses(id, Serial { after: self.open.next(), ..serial }));
            if !is_decided {
                return Some(value);
            }
        }
    }

    /// Takes the entry for the next slot. Without a queued value, it is a no-op if the slot must be decided.
    fn next_entry(&mut self, epoch: Ballot, is_needed: bool, me: NodeId) -> Option<SharedEntry> {
        let slot = self.open.next();
        let value = self.next_value().or(is_needed.then_some(Value::NOOP))?;
        if self.last_value.as_ref() == Some(&value) {
            self.last_slot = Some(slot);
        }
        self.commit_notice.appended(slot, &value.payload, me);
        Some(value.into_entry(slot, epoch))
    }
}

impl QuePaxaProtocol {
    /// Gives slots to the queued values, and records them at this node. It also fills the gaps below the slots that
    /// other proposers have used, and joins these slots.
    pub(crate) fn propose_queued(&mut self) {
        while self.propose_run() {}
    }

    /// Proposes in consecutive slots. Returns whether a slot of another proposer has ended the run.
    fn propose_run(&mut self) -> bool {
        let (me, epoch, last_used) = (self.config.node, self.log.epoch(), self.log.last_index());
        let Some(leader) = &mut self.leader else { return false };
        let mut entries = Vec::new();
        while leader.last_slot.is_none()
            && leader.in_slice < SLICE_ENTRIES
            && leader.open.has_capacity(&self.config.limits)
        {
            let slot = leader.open.next();
            if slot <= last_used && !matches!(self.log.slot(slot, epoch), Slot::Empty) {
                if !entries.is_empty() {
                    break;
                }
                leader.open.push(None);
                self.proposer.drive_through(slot);
                continue;
            }
            let Some(entry) = leader.next_entry(epoch, slot <= last_used, me) else { break };
            leader.open.push(Some(entry.clone()));
            leader.in_slice += 1;
            entries.push(entry);
        }
        let Some(first) = entries.first().map(|first| first.index) else { return false };
        let last = leader.open.next().previous();
        self.log.store_run(&entries.into());
        leader.own_runs.push_back((self.log.writer.dependency(), first, last));
        last < last_used
    }

    /// Sends each peer the open slots that it lacks, and the decided prefix if it is due.
    pub(crate) fn replicate(&mut self) {
        let (decided_through, now) = (self.log.decided_through(), self.now);
        let Some(leader) = &mut self.leader else { return };
        let (mut messages, mut recent, mut is_notice_pending) = (Vec::new(), None, false);
        leader.commit_notice.observe(decided_through, now);
        for (peer, progress) in &mut leader.recorders {
            let count_before = messages.len();
            while !progress.is_congested(decided_through, self.queries.saturating_sub(CONGESTED_QUERIES))
                && let Some(entries) = progress.next_run(&leader.open, &self.config.limits, &mut recent)
            {
                let (first, last) = (entries[0].index, entries.last_index().unwrap_or_default());
                let run = SentRun { first, last, bytes: entries.size_bytes(), sent_after: self.queries };
                progress.inflight_bytes += run.bytes;
                progress.inflight.push_back(run);
                messages.push((*peer, entries));
            }
            let is_sending = messages.len() > count_before;
            if is_sending || leader.commit_notice.is_due(progress.sent_decided_through, decided_through, now) {
                messages.extend((!is_sending).then(|| (*peer, Entries::default())));
                progress.sent_decided_through = Some(decided_through);
            }
            is_notice_pending |= progress.sent_decided_through < Some(decided_through);
        }
        leader.commit_notice.schedule(is_notice_pending, now, self.config.timing.heartbeat_interval);
        messages.into_iter().for_each(|(peer, entries)| self.send(peer, Body::RecordRun(entries)));
    }

    /// Returns whether this node leads, but hedges decide its slots before its runs reach a majority.
    pub(crate) fn is_overtaken(&self) -> bool {
        let Some(leader) = &self.leader else { return false };
        let oldest_run = |node| leader.recorders.get(&node)?.inflight.front();
        !self
            .log
            .config()
            .quorums()
            .reached(|node| oldest_run(node).is_none_or(|run| !self.has_decided(node, run.first)))
    }

    /// Counts a recorder's response.
    pub(crate) fn on_run_recorded(&mut self, from: NodeId, response: RunRecorded) {
        let (epoch, is_voter) = (self.log.epoch(), self.is_voter_with_store(from, response.store));
        let Some(leader) = self.leader.as_mut().filter(|_| response.epoch == epoch) else { return };
        if let Some(progress) = leader.recorders.get_mut(&from) {
            progress.acknowledge(&response);
        }
        if !is_voter {
            return;
        }
        response.recorded.iter().for_each(|(first, last)| leader.open.count(from, *first, *last));
        // The other recorders may still complete the fast path, but they may also be down.
        if let Some(last) = response.refused.iter().map(|(_, last)| *last).max() {
            self.proposer.drive_through(last);
        }
    }

    /// Extends the decided prefix over the first open slots. Returns whether the next slot may be known now.
    pub(crate) fn decide_open_slots(&mut self) -> bool {
        let (first, ballot) = (self.log.decided_through().next(), self.log.epoch());
        let Some(leader) = &mut self.leader else { return false };
        leader.open.close_through(first.previous());
        let Some(last) = leader.open.decided_through() else { return false };
        let is_held = |slot| self.log.ballots().get(slot) == Some(ballot);
        // A value that ends the epoch is written again and announced, and so is a value that another has replaced.
        match leader.open.entry(first).map(|entry| Value::of(entry)) {
            Some(value) if value.ends_epoch() || !is_held(first) => {
                self.decide(first, Proposal::of_leader(value));
                true
            }
            _ => {
                let ends_epoch = leader.open.entry(last).is_some_and(|entry| Value::of(entry).ends_epoch());
                self.log.decide_run(BallotRange {
                    first,
                    last: if ends_epoch { last.previous() } else { last },
                    ballot,
                })
            }
        }
    }
}
