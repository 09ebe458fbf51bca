//! The leader's side of replication: sending entries, counting acknowledgements, committing.
//!
//! ```text
//!            ┌───────┐  Matched   ┌───────────┐
//!    ──────▶ │ Probe │ ─────────▶ │ Replicate │   Probe: one message at a time, until the logs agree
//!            │       │ ◀───────── │           │   Replicate: as many as the limits allow, without waiting
//!            └───────┘  Conflict  └───────────┘
//!                ▲                     │ needs compacted entries
//!                └─────[ Snapshot ]◀───┘
//! ```
//!
//! A new member starts in `Probe`. The peers of a new leader start in [`Phase::Optimistic`], which their first reply
//! turns into `Replicate` or `Probe`.
//!
//! Entries are sent when the output is taken, so all entries appended since the last output go in one message. They do
//! not wait for the leader's disk (thesis §10.2.1); its own copy counts once it is durable.
//!
//! If a peer acknowledges nothing for some time, the leader asks what has arrived ([`engine_core::inflights`]) with an
//! empty `Append` after the last entry sent. If everything has arrived, `Matched` follows once it is durable. A peer
//! that keeps [early appends](crate::extensions::early_appends) reports the gaps, and only these are sent again; an
//! `Early` reply makes the leader ask with its next heartbeat. Any other peer replies with `Conflict`, and is sent
//! everything after its log's end.

use consensus_api::{
    Ballot, EngineConfig, Entries, LogId, LogIndex, LogTime, Membership, MonoTime, NodeId, Outgoing, Payload,
    ProtocolOutput, SharedEntry, Write, WriteId, total_size_bytes,
};

use crate::RaftProtocol;
use crate::log::Log;
use crate::log_reads::LogReads;
use crate::message::{Append, AppendOutcome, AppendReply, Heartbeat, HeartbeatReply, Message};
use crate::role::{Leader, Phase, Progress, RoleState};

/// The context that a leader needs, besides its own state, to send to a peer.
pub(crate) struct Sender<'a> {
    pub(crate) ballot: Ballot,
    pub(crate) now: MonoTime,
    pub(crate) config: &'a EngineConfig,
    pub(crate) membership: &'a Membership,
    pub(crate) log: &'a Log,
    /// The entries last sent or written, which the next peer probably needs too.
    pub(crate) recent: Option<Entries>,
    pub(crate) log_reads: &'a mut LogReads,
    pub(crate) output: &'a mut ProtocolOutput<Message>,
}

impl RaftProtocol {
    pub(crate) fn as_leader(&mut self) -> Option<(&mut Leader, Sender<'_>)> {
        let RoleState::Leader(leader) = &mut self.role else { return None };
        let sender = Sender {
            ballot: self.ballot,
            now: self.now,
            config: &self.config,
            membership: &self.membership,
            log: &self.log,
            recent: None,
            log_reads: &mut self.log_reads,
            output: &mut self.output,
        };
        Some((leader, sender))
    }

    /// Returns whether the limits allow another uncommitted entry. A quorum may commit without this node's disk, so the
    /// entries that this node has yet to write are bounded too.
    pub(crate) fn has_capacity(&self) -> bool {
        let limits = &self.config.limits;
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.uncommitted.len() < limits.uncommitted_entries_max
            && leader.uncommitted_bytes < limits.uncommitted_bytes_max
            && self.log.cache().size_bytes() < limits.cache_bytes_max + limits.uncommitted_bytes_max
    }

    /// Appends an entry of the current term. It is sent and written with the next output.
    pub(crate) fn append_entry(&mut self, payload: Payload, log_time: LogTime) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let index = self.log.last_index().next();
        let entry = SharedEntry::new(consensus_api::Entry { index, ballot: self.ballot, log_time, payload });
        leader.commit_notice.appended(index, &entry.payload, self.config.node);
        let bytes = entry.size_bytes();
        leader.uncommitted.push_back(bytes);
        leader.uncommitted_bytes += bytes;
        self.log.append(entry);
    }

    /// Applies **the commit rule** (paper §5.3, §5.4.2): an entry is committed once a quorum holds it durably and it is
    /// of the leader's own term. That commits all earlier entries.
    ///
    /// An entry of an earlier term is never committed by counting copies (paper figure 8): a leader of term 4 finds its
    /// entry of term 2 on a majority, commits it and stops; the node with an entry of term 3 at that index is elected
    /// by the others, because its log ends in a later term, and overwrites a committed entry.
    fn advance_commit(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if leader.uncommitted.is_empty() {
            return;
        }
        let (me, persisted) = (self.config.node, leader.persisted_index);
        let match_index = |node| leader.peers.get(&node).map_or(LogIndex::ZERO, |progress| progress.match_index);
        let quorums = self.membership.quorums().for_writes(self.config.write_quorum);
        let replicated = quorums.highest(|node| if node == me { persisted } else { match_index(node) });
        if replicated <= self.log.commit() || self.log.ballot_at(replicated) != Some(self.ballot) {
            return;
        }
        self.log.commit_through(replicated);
        let open = (self.log.last_index().0 - replicated.0) as usize;
        let committed = leader.uncommitted.len().saturating_sub(open);
        leader.uncommitted_bytes -= leader.uncommitted.drain(..committed).sum::<usize>();
    }

    /// Sends heartbeats, starts a read round and asks silent peers what has arrived, once per heartbeat interval.
    pub(crate) fn check_heartbeat_timer(&mut self) {
        if !matches!(&self.role, RoleState::Leader(leader) if self.now >= leader.heartbeat_at) {
            return;
        }
        self.drop_removed_peers();
        let Some((leader, mut sender)) = self.as_leader() else { return };
        let timing = &sender.config.timing;
        leader.heartbeat_at = sender.now + timing.heartbeat_interval;
        if leader.activity.is_suspended() {
            return;
        }
        leader.heartbeat_due = true;
        let round = leader.reads.start_round(sender.now);
        leader.lease.round_started(round, sender.now);
        for (peer, progress) in &mut leader.peers {
            if let Phase::Snapshot { asked, .. } = &mut progress.phase {
                *asked = false;
            }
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
        let fits = |entries: &&Entries| total_size_bytes(entries) <= sender.config.limits.message_bytes_max;
        sender.recent = write.map(|write| &write.entries).filter(fits).cloned();
        let reads_wait = leader.reads.wants_round(me, quorums, sender.now);
        if reads_wait {
            let round = leader.reads.start_round(sender.now);
            leader.lease.round_started(round, sender.now);
        }
        let heartbeat_due = std::mem::take(&mut leader.heartbeat_due);
        let (round, commit, timing) = (leader.reads.round(), sender.log.commit(), &sender.config.timing);
        leader.commit_notice.observe(commit, sender.now);
        let mut lacks_commit = false;
        for (peer, progress) in &mut leader.peers {
            let is_inactive = progress.is_inactive(sender.now, timing);
            if !is_inactive {
                sender.send_entries(*peer, progress);
            }
            let is_notice_due = leader.commit_notice.is_due(progress.sent_commit, commit, sender.now);
            if heartbeat_due || (!is_inactive && (reads_wait || is_notice_due)) {
                sender.send_heartbeat(*peer, progress, round);
            }
            lacks_commit |= !is_inactive && progress.sent_commit < Some(commit);
        }
        leader.commit_notice.schedule(lacks_commit, sender.now, timing.heartbeat_interval);
        sender.output.read_states.extend(leader.reads.take_confirmed(me, quorums, sender.now));
    }

    /// Processes the reply to an `Append` of this term. A reply from before the node became this peer, perhaps with a
    /// different disk, is dropped ([`membership`](crate::membership)).
    pub(crate) fn on_append_reply(&mut self, from: NodeId, reply: AppendReply) {
        if reply.ballot != self.ballot {
            return;
        }
        let Some((leader, sender)) = self.as_leader() else { return };
        let Some(progress) = leader.peers.get_mut(&from).filter(|progress| progress.was_contacted()) else { return };
        progress.record_response(sender.now, &sender.config.timing);
        leader.activity.record(from, sender.now);
        match reply.outcome {
            AppendOutcome::Matched { through } => {
                assert!(through <= sender.log.last_index(), "{from} acknowledged {through}, which was never sent");
                progress.match_index = progress.match_index.max(through);
                progress.next_index = progress.next_index.max(progress.match_index.next());
                progress.in_flight.acknowledged(LogIndex::ZERO, through, sender.now);
                progress.lost.retain(|(_, last)| *last > through);
                // A reply that does not cover the last message belongs to an earlier message: the peer may lack the
                // entries in between.
                let is_covered = progress.next_index == progress.match_index.next();
                if progress.phase == Phase::Optimistic || is_covered && progress.match_index >= sender.log.base().index
                {
                    progress.phase = Phase::Replicate;
                }
                self.advance_commit();
            }
            AppendOutcome::Conflict(conflict) => progress.back_off(&conflict, sender.log),
            AppendOutcome::Early(conflict) => progress.on_early(&conflict, sender.log),
            AppendOutcome::Missing { conflict, ranges } => progress.on_missing(&conflict, &ranges, sender.log),
        }
    }

    /// Processes the reply to a heartbeat of this term. A reply to a round that was never started is dropped.
    pub(crate) fn on_heartbeat_reply(&mut self, from: NodeId, reply: HeartbeatReply) {
        let Some((leader, sender)) = self.as_leader() else { return };
        if reply.ballot != sender.ballot || reply.round > leader.reads.round() {
            return;
        }
        let Some(progress) = leader.peers.get_mut(&from).filter(|progress| progress.was_contacted()) else { return };
        progress.record_response(sender.now, &sender.config.timing);
        leader.activity.record(from, sender.now);
        if let Some(removed) = &mut progress.removed {
            removed.record_response(reply.round);
        }
        leader.reads.acknowledge(from, reply.round);
        let (me, quorums) = (sender.config.node, sender.membership.quorums().for_writes(sender.config.write_quorum));
        leader.lease.record_grant((from, reply.round), reply.lease_grant, me, quorums);
    }

    /// Counts this node's own copy of the log, as far as it is durable.
    pub(crate) fn count_own_copy(&mut self) {
        let Some((leader, sender)) = self.as_leader() else { return };
        leader.persisted_index = sender.log.persisted_index();
        self.advance_commit();
    }
}

impl Sender<'_> {
    fn send_entries(&mut self, peer: NodeId, progress: &mut Progress) {
        match progress.phase {
            Phase::Probe if progress.in_flight.is_empty() => self.probe(peer, progress),
            Phase::Snapshot { asked: false, .. } => self.ask(peer, progress),
            Phase::Probe | Phase::Snapshot { .. } => {}
            Phase::Optimistic | Phase::Replicate => self.pipeline(peer, progress),
        }
    }

    /// Sends the first entries, to learn whether the peer has the entry before them. If they have left the cache, sends
    /// an empty append instead.
    fn probe(&mut self, peer: NodeId, progress: &mut Progress) {
        let next = progress.next_index;
        let entries = self.cached_entries((next, self.log.last_index()));
        if entries.is_empty() {
            progress.in_flight.sent(next, next.previous(), 0, self.now);
            self.ask(peer, progress);
        } else {
            self.send_next(peer, progress, entries);
        }
    }

    /// Asks whether the peer has everything before `next_index`.
    fn ask(&mut self, peer: NodeId, progress: &mut Progress) {
        let prev = self.log.id_at(progress.next_index.previous());
        if prev.is_none() {
            self.request_snapshot(peer, progress);
        }
        self.send_append(peer, progress, prev.unwrap_or(self.log.base()), Entries::default());
    }

    /// Returns the cached entries at the start of the range, as far as one message can hold them.
    fn cached_entries(&mut self, range: (LogIndex, LogIndex)) -> Entries {
        self.log.cache().shared_run(range, self.config.limits.message_bytes_max, &mut self.recent)
    }

    /// Sends the lost entries, and everything from `next_index` on as far as the limits allow. Entries that have left
    /// the cache are read first.
    fn pipeline(&mut self, peer: NodeId, progress: &mut Progress) {
        progress.read_ahead.take_if(|entries| entries.first().is_none_or(|entry| entry.index != progress.next_index));
        while progress.pending_read.is_none()
            && let Some((first, last)) = progress.unsent(self.log.last_index(), &self.config.limits)
        {
            if self.log.id_at(first.previous()).is_none() {
                progress.probe_from(first);
                return self.probe(peer, progress);
            }
            let read_ahead = progress.read_ahead.take_if(|_| progress.lost.is_empty());
            let entries = read_ahead.unwrap_or_else(|| self.cached_entries((first, last)));
            if entries.is_empty() {
                return self.fetch_entries(peer, progress, (first, last));
            }
            self.send_next(peer, progress, entries);
        }
        self.read_ahead(peer, progress);
    }

    /// Sends these entries, which are the first [`unsent`](Progress::unsent) entries, and assumes that they arrive.
    pub(crate) fn send_next(&mut self, peer: NodeId, progress: &mut Progress, entries: Entries) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        let Some(prev) = self.log.id_at(first.index.previous()) else { return };
        let (first, last) = (first.index, last.index);
        progress.sent_through(last);
        progress.in_flight.sent(first, last, total_size_bytes(&entries), self.now);
        self.send_append(peer, progress, prev, entries);
    }

    fn send_append(&mut self, peer: NodeId, progress: &mut Progress, prev: LogId, entries: Entries) {
        progress.sent_commit = Some(self.log.commit());
        self.send(peer, Message::Append(Append { ballot: self.ballot, prev, entries, commit: self.log.commit() }));
    }

    fn send_heartbeat(&mut self, peer: NodeId, progress: &mut Progress, round: u64) {
        progress.sent_commit = Some(self.log.commit());
        let (ballot, commit, match_index) = (self.ballot, self.log.commit(), progress.match_index);
        self.send(peer, Message::Heartbeat(Heartbeat { ballot, commit, match_index, round }));
    }

    /// Sends a message without waiting for a write: the leader's ballot was durable before it was elected.
    fn send(&mut self, to: NodeId, message: Message) {
        self.output.messages.push(Outgoing { to, lane: message.lane(), after: WriteId(0), message });
    }
}
