//! The leader's side of replication (phase 2): proposing values, counting acceptances slot by slot.
//!
//! ```text
//!   proposals ──▶ open slots ──Accept, as many as the limits allow──▶ acceptors
//!                     ▲                                                  │
//!                     └──Accepted: each slot by itself, in any order ────┘
//!                     │
//!                     ▼
//!              chosen through = the prefix in which every slot has a quorum ──▶ all peers
//! ```
//!
//! Entries are sent when the output is taken, so all entries proposed since the last output go in one message. They do
//! not wait for the leader's disk; its own acceptance counts once it is durable.
//!
//! No Accept depends on another. If a peer does not acknowledge one for some time, the leader asks what has arrived
//! ([`engine_core::inflights`]), and sends again what is lost. A peer that lags so far that its slots have left the
//! cache learns the chosen values ([`catch_up`](crate::catch_up)). So does a peer that was inactive: as Accepts, the slots
//! that it has missed would delay the open slots, for which the leader may need this peer.

use consensus_api::{
    Ballot, EngineConfig, Entries, Entry, LogIndex, LogTime, Membership, MonoTime, NodeId, Outgoing, Payload,
    ProtocolOutput, RECORD_ENTRIES_MAX, Record, SharedEntry, Write, WriteId,
};

use crate::MultiPaxosProtocol;
use crate::log::Log;
use crate::message::{Accept, AcceptQuery, AcceptReport, Accepted, Heartbeat, HeartbeatReply, Message};
use crate::open_slots::OpenSlots;
use crate::options::Options;
use crate::role::{Leader, Progress, RoleState};

/// The context that a leader needs, besides its own state, to send to a peer.
pub(crate) struct Sender<'a> {
    pub(crate) ballot: Ballot,
    pub(crate) now: MonoTime,
    pub(crate) config: &'a EngineConfig,
    pub(crate) options: &'a Options,
    /// The configuration in force.
    pub(crate) membership: &'a Membership,
    pub(crate) log: &'a Log,
    /// The entries last sent or written, which the next peer probably needs too.
    pub(crate) recent: Option<Entries>,
    pub(crate) output: &'a mut ProtocolOutput<Message>,
}

impl MultiPaxosProtocol {
    pub(crate) fn as_leader(&mut self) -> Option<(&mut Leader, Sender<'_>)> {
        let RoleState::Leader(leader) = &mut self.role else { return None };
        let sender = Sender {
            ballot: self.ballot,
            now: self.now,
            config: &self.config,
            options: &self.options,
            membership: self.log.current_config(),
            log: &self.log,
            recent: None,
            output: &mut self.output,
        };
        Some((leader, sender))
    }

    /// Returns whether the limits allow a proposal for the next slot, whose configuration must be known and prepared. A
    /// quorum may choose values without this node's disk, so the entries that this node has yet to write are bounded
    /// too.
    pub(crate) fn has_capacity(&self) -> bool {
        self.has_capacity_after(0)
    }

    /// Returns what [`has_capacity`](Self::has_capacity) would return after `noops` further no-ops.
    fn has_capacity_after(&self, noops: usize) -> bool {
        let limits = &self.config.limits;
        let RoleState::Leader(leader) = &self.role else { return false };
        let (next, bytes) = (LogIndex(leader.open.next().0 + noops as u64), noops * Entry::FLAT_BYTES);
        leader.open.len() + noops < limits.uncommitted_entries_max
            && leader.open.size_bytes() + bytes < limits.uncommitted_bytes_max
            && next <= self.log.config_known_through()
            && self.proposal_limit(leader).is_none_or(|limit| next < limit)
            && self.log.cache().size_bytes() + bytes < limits.cache_bytes_max + limits.uncommitted_bytes_max
    }

    /// Returns whether this leader may propose a new value: it has capacity, and has re-proposed all values that
    /// promises have reported.
    pub(crate) fn may_propose(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let has_inherited = leader.promises.last_reported().is_some_and(|last| last >= leader.open.next());
        !has_inherited && self.has_capacity()
    }

    /// Proposes a value for the next slot. It is sent and written with the next output.
    pub(crate) fn propose_next(&mut self, payload: Payload, log_time: LogTime) {
        if let (Payload::Membership { membership, .. }, RoleState::Leader(leader)) = (&payload, &self.role) {
            // Before the entry is written, so that the Prepare does not wait for the disk.
            self.prepare_proposed_config(leader.open.next(), membership);
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let index = leader.open.next();
        assert!(index <= self.log.config_known_through(), "the configuration of {index} is not known");
        let entry = SharedEntry::new(Entry { index, ballot: self.ballot, log_time, payload });
        leader.commit_notice.appended(index, &entry.payload, self.config.node);
        leader.open.push(entry.size_bytes());
        self.log.accept(entry);
    }

    /// Proposes up to `count_max` no-ops as one record, as far as the limits allow.
    pub(crate) fn propose_run(&mut self, count_max: usize) {
        if count_max == 0 || !self.may_propose() {
            return;
        }
        // A binary search for the longest run whose last no-op is allowed.
        let (mut count, mut too_many) = (1, count_max.min(RECORD_ENTRIES_MAX) + 1);
        while count + 1 < too_many {
            let middle = count.midpoint(too_many);
            (count, too_many) = if self.has_capacity_after(middle - 1) { (middle, too_many) } else { (count, middle) };
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let index = leader.open.next();
        let first = Entry { index, ballot: self.ballot, log_time: LogTime::default(), payload: Payload::Noop };
        let run = Record::noops(first, LogIndex(index.0 + count as u64 - 1));
        assert!(run.last_index() <= self.log.config_known_through(), "the configuration of {run:?} is not known");
        leader.commit_notice.await_index(run.last_index());
        leader.open.push_many(Entry::FLAT_BYTES, count);
        self.log.accept_all(&Entries::from_records(vec![run]));
    }

    /// As leader, proposes no-ops up to `wanted`, where an acceptor reports an accepted slot. No leader proposes more
    /// than α above what is chosen, and no earlier leader knew more to be chosen than this leader inherited, so a
    /// report beyond that is wrong and ignored.
    pub(crate) fn propose_through(&mut self, wanted: LogIndex) {
        let window = self.options.reconfiguration_window;
        while let RoleState::Leader(leader) = &self.role {
            let known = self.log.chosen_through().max(leader.inherited_through);
            let is_wrong = wanted.0 > known.0.saturating_add(window);
            if leader.open.next() > wanted || is_wrong || leader.transfer.is_some() || !self.may_propose() {
                return;
            }
            self.propose_next(Payload::Noop, LogTime::default());
        }
    }

    /// Sends heartbeats, starts a read round and asks silent peers what has arrived, once per heartbeat interval.
    pub(crate) fn check_heartbeat_timer(&mut self) {
        let Some((leader, mut sender)) = self.as_leader() else { return };
        if sender.now < leader.heartbeat_at {
            return;
        }
        let timing = &sender.config.timing;
        leader.heartbeat_at = sender.now + timing.heartbeat_interval;
        if leader.activity.is_suspended() {
            return;
        }
        leader.heartbeat_due = true;
        let round = leader.reads.start_round(sender.now);
        leader.lease.round_started(round, sender.now);
        for (peer, progress) in &mut leader.peers {
            let is_active = !progress.is_inactive(sender.now, timing);
            if is_active && progress.in_flight.should_ask(sender.now, timing.heartbeat_interval) {
                sender.ask(*peer, progress);
            }
        }
    }

    /// Sends new entries, the commit index if no entries carry it in time, and heartbeats if they are due or reads wait
    /// for a round. An inactive peer gets only the heartbeats that are due; its first reply resumes replication.
    pub(crate) fn replicate(&mut self, write: Option<&Write>) {
        let Some((leader, mut sender)) = self.as_leader() else { return };
        if leader.activity.is_suspended() {
            return leader.commit_notice.schedule(false, sender.now, sender.config.timing.heartbeat_interval);
        }
        let (me, quorums) = (sender.config.node, sender.membership.quorums().for_writes(sender.config.write_quorum));
        let fits = |entries: &&Entries| entries.size_bytes() <= sender.config.limits.message_bytes_max;
        sender.recent = write.map(|write| &write.entries).filter(fits).cloned();
        let reads_wait = leader.reads.wants_round(me, quorums, sender.now);
        if reads_wait {
            let round = leader.reads.start_round(sender.now);
            leader.lease.round_started(round, sender.now);
        }
        let heartbeat_due = std::mem::take(&mut leader.heartbeat_due);
        let (round, chosen_through, timing) =
            (leader.reads.round(), sender.log.chosen_through(), &sender.config.timing);
        leader.commit_notice.observe(chosen_through, sender.now);
        let mut lacks_commit = false;
        for (peer, progress) in &mut leader.peers {
            let is_inactive = progress.is_inactive(sender.now, timing);
            if is_inactive {
                progress.skip_chosen(chosen_through);
            } else {
                sender.pipeline(*peer, progress, &leader.open);
            }
            let is_notice_due = leader.commit_notice.is_due(Some(progress.sent_chosen), chosen_through, sender.now);
            if heartbeat_due || (!is_inactive && (reads_wait || is_notice_due)) {
                sender.send_heartbeat(*peer, progress, round);
            }
            lacks_commit |= !is_inactive && progress.sent_chosen < chosen_through;
        }
        leader.commit_notice.schedule(lacks_commit, sender.now, timing.heartbeat_interval);
        if leader.announcement.is_established {
            sender.output.read_states.extend(leader.reads.take_confirmed(me, quorums, sender.now));
        }
    }

    /// Processes the reply to an `Accept` of this ballot.
    pub(crate) fn on_accepted(&mut self, from: NodeId, reply: Accepted) {
        if reply.ballot != self.ballot || !self.record_response(from, reply.chosen_through) {
            return;
        }
        let (log, RoleState::Leader(leader)) = (&self.log, &mut self.role) else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        progress.in_flight.acknowledged(LogIndex::ZERO, reply.chosen_through, self.now);
        for (first, last) in reply.slots {
            assert!(last < leader.open.next(), "{from} accepted {last}, which was never sent");
            for slots in log.divide_by_config((first, last)) {
                leader.open.accepted(from, slots, |slot, nodes| log.is_quorum(slot, nodes));
            }
            progress.in_flight.acknowledged(first, last, self.now);
        }
        self.advance_chosen();
        self.learn_from_peer(from, reply.chosen_through);
    }

    /// Queues the slots that have not arrived, to send them again.
    pub(crate) fn on_accept_report(&mut self, from: NodeId, report: AcceptReport) {
        if report.ballot != self.ballot {
            return;
        }
        let Some((leader, sender)) = self.as_leader() else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        progress.record_response(sender.now, &sender.config.timing);
        leader.activity.record(from, sender.now);
        for (first, last) in report.missing {
            let lost = progress.in_flight.take_lost(first, last).into_iter();
            progress.lost.extend(lost.filter(|(_, last)| *last > progress.learn_through));
        }
    }

    /// Processes the reply to a heartbeat of this ballot. A reply to a round that was never started is dropped.
    pub(crate) fn on_heartbeat_reply(&mut self, from: NodeId, reply: HeartbeatReply) {
        let RoleState::Leader(leader) = &self.role else { return };
        let is_known_round = reply.ballot == self.ballot && reply.round <= leader.reads.round();
        if !is_known_round || !self.record_response(from, reply.chosen_through) {
            return;
        }
        if let Some((leader, sender)) = self.as_leader() {
            let (me, quorums) =
                (sender.config.node, sender.membership.quorums().for_writes(sender.config.write_quorum));
            leader.reads.acknowledge(from, reply.round);
            leader.lease.record_grant((from, reply.round), reply.lease_grant, me, quorums);
        }
        self.learn_from_peer(from, reply.chosen_through);
    }

    /// Records that a peer has replied in this ballot, and how much it knows to be chosen. Returns false unless this
    /// node leads and `from` is a peer.
    fn record_response(&mut self, from: NodeId, chosen_through: LogIndex) -> bool {
        let Some((leader, sender)) = self.as_leader() else { return false };
        let Some(progress) = leader.peers.get_mut(&from) else { return false };
        progress.record_response(sender.now, &sender.config.timing);
        progress.chosen_through = progress.chosen_through.max(chosen_through);
        leader.activity.record(from, sender.now);
        true
    }

    /// Requests the slots that a peer knows to be chosen, from an earlier leader, while the quorum that elected this leader
    /// did not. The peer does not accept them again, so without the other voters this node can only learn them from it.
    fn learn_from_peer(&mut self, from: NodeId, chosen_through: LogIndex) {
        if chosen_through > self.log.chosen_through() && !self.is_catching_up() {
            self.request_chosen(from, chosen_through);
        }
    }

    /// Counts this node's own acceptance of the open slots up to the first slot that is not durable. Take slot 5,
    /// accepted under 1.2 and, before that write is done, proposed again under 3.1: the completion of the first write
    /// does not make the second durable.
    pub(crate) fn count_own_accepts(&mut self) {
        let (log, RoleState::Leader(leader)) = (&self.log, &mut self.role) else { return };
        for slots in log.divide_by_config((log.chosen_through().next(), log.persisted_index())) {
            leader.open.accepted(self.config.node, slots, |slot, nodes| log.is_quorum(slot, nodes));
        }
        self.advance_chosen();
    }

    fn advance_chosen(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        self.log.choose_through(leader.open.close_chosen());
    }
}

impl Sender<'_> {
    /// Sends everything that the peer was not sent yet, as far as the limits allow.
    fn pipeline(&mut self, peer: NodeId, progress: &mut Progress, open: &OpenSlots) {
        let (limits, chosen_through) = (&self.config.limits, self.log.chosen_through());
        while progress.in_flight.has_capacity(limits)
            && let Some((first, last)) = progress.unsent(open.next())
        {
            // An Accept has one ballot, while slots that this leader has learnt keep an earlier ballot.
            let run = self.log.runs_from(first).next().filter(|run| run.first == first);
            let last = run.map_or(last, |run| run.last.min(last));
            let entries = match run.filter(|run| run.ballot == self.ballot) {
                Some(_) => self.log.cache().shared_run((first, last), limits.message_bytes_max, &mut self.recent),
                None => Entries::default(),
            };
            let Some(last) = entries.last_index() else {
                // These slots are chosen, and were learnt or have left the cache: the peer learns them.
                assert!(first <= chosen_through, "open slot {first} is not cached");
                let skipped = last.min(chosen_through);
                progress.learn_through = progress.learn_through.max(skipped);
                progress.sent_through(skipped);
                continue;
            };
            progress.sent_through(last);
            progress.in_flight.sent(first, last, entries.size_bytes(), self.now);
            progress.sent_chosen = chosen_through;
            self.send(peer, Message::Accept(Accept { ballot: self.ballot, entries, chosen_through }));
        }
    }

    /// Asks what has arrived.
    fn ask(&mut self, peer: NodeId, progress: &Progress) {
        let query = AcceptQuery { ballot: self.ballot, through: progress.next_slot.previous() };
        self.send(peer, Message::AcceptQuery(query));
    }

    fn send_heartbeat(&mut self, peer: NodeId, progress: &mut Progress, round: u64) {
        let (ballot, chosen_through, learn_through) = (self.ballot, self.log.chosen_through(), progress.learn_through);
        progress.sent_chosen = chosen_through;
        let is_needed = self.options.promise_ranges && progress.chosen_through < learn_through;
        let chosen_range = self.log.range_through(learn_through).filter(|_| is_needed);
        self.send(peer, Message::Heartbeat(Heartbeat { ballot, chosen_through, learn_through, chosen_range, round }));
    }

    /// Sends a message without waiting for a write: the leader's ballot was durable before it was elected.
    fn send(&mut self, to: NodeId, message: Message) {
        self.output.messages.push(Outgoing { to, lane: message.lane(), after: WriteId(0), message });
    }
}
