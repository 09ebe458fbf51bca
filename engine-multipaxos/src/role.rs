//! The roles of a node, and the state that exists only in each of them.
//!
//! ```text
//!                  election timeout   a quorum would promise    a quorum has promised,
//!   ┌──────────┐ ─────────────▶ ┌──────────────┐ ─────▶ ┌───────────┐ caught up ─▶ ┌────────┐
//!   │ Follower │                │ PreCandidate │        │ Candidate │              │ Leader │
//!   └──────────┘ ◀───────────── └──────────────┘        └───────────┘              └────────┘
//!        ▲    message from the leader or of a higher ballot │                           │
//!        └──────────────────────────────────────────────────┴───────────────────────────┘
//!                                            also: no quorum for an election timeout
//! ```
//!
//! With a small write quorum, a leader without a quorum is suspended instead: it keeps its state, but acts like a
//! follower until it resumes or learns of a higher ballot ([`QuorumActivity::suspend`]).
//!
//! A learner is a follower without a vote. It never campaigns, but without a leader it asks the voters which values are
//! chosen.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Ballot, BallotRange, HardState, LogIndex, MonoTime, NodeId, Role, Timing, Votes, WriteId, codec};
use engine_core::commit_notice::CommitNotice;
use engine_core::detector::QuorumActivity;
use engine_core::inflights::InFlight;
use engine_core::leader_transfer::Transfer;
use engine_core::lease::Lease;
use engine_core::reads::ReadQueue;

use crate::MultiPaxosProtocol;
use crate::message::NewLeader;
use crate::new_leader::Announcement;
use crate::open_slots::OpenSlots;
use crate::promises::PromiseSet;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RoleState {
    Follower {
        /// The owner of the promised ballot, once it has sent a message as leader.
        leader: Option<NodeId>,
    },
    PreCandidate {
        /// The ballot that the campaign would have.
        ballot: Ballot,
        votes: Votes,
    },
    Candidate(Box<Candidate>),
    Leader(Box<Leader>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) promises: PromiseSet,
    /// When to repeat the requests that have had no reply.
    pub(crate) resend_at: MonoTime,
    /// Whether an operator or the previous leader has requested this election.
    pub(crate) forced: bool,
    /// The ballot of the leader that transfers its leadership to this node.
    pub(crate) transferred_from: Option<Ballot>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    /// When each voter last replied (check-quorum).
    pub(crate) activity: QuorumActivity,
    /// Read batches that the current members can confirm.
    pub(crate) reads: ReadQueue,
    /// Read batches that no round can confirm yet.
    pub(crate) deferred_reads: Vec<u64>,
    pub(crate) lease: Lease,
    /// The last slot for which promises have reported a value. Entries that earlier leaders acknowledged lie at or
    /// below it, so reads use at least this index.
    pub(crate) inherited_through: LogIndex,
    pub(crate) announcement: Announcement,
    pub(crate) heartbeat_at: MonoTime,
    pub(crate) heartbeat_due: bool,
    pub(crate) commit_notice: CommitNotice,
    pub(crate) open: OpenSlots,
    /// The promises to its ballot, and the reported values that it has yet to propose again.
    pub(crate) promises: PromiseSet,
    /// The version of the latest configuration that has promised with a quorum.
    pub(crate) prepared_config: u64,
    pub(crate) transfer: Option<Transfer>,
}

/// What a leader knows of one peer.
///
/// ```text
///   ──── learn_through ─────────────── next_slot ───── last
///     chosen, not       sent; each        not sent
///     sent: the peer    slot confirmed
///     learns them       by itself
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    pub(crate) next_slot: LogIndex,
    /// The ranges that were lost in transit. They are sent again first.
    pub(crate) lost: Vec<(LogIndex, LogIndex)>,
    pub(crate) learn_through: LogIndex,
    /// The messages that are not acknowledged yet.
    pub(crate) in_flight: InFlight,
    /// When the peer last replied. Initially, this is when it became a peer.
    pub(crate) last_active: MonoTime,
    /// Whether the peer has replied in this ballot.
    pub(crate) has_responded: bool,
    /// The last commit index sent.
    pub(crate) sent_chosen: LogIndex,
    /// The highest slot up to which the peer knows all slots to be chosen, according to its replies in this ballot.
    pub(crate) chosen_through: LogIndex,
}

/// What a node knows of the owner of its promised ballot. Reset with each new ballot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FollowerState {
    /// The highest commit index that the leader has sent.
    pub(crate) leader_chosen: LogIndex,
    /// The leader does not send the chosen slots up to this index, so this node must request them.
    pub(crate) learn_through: LogIndex,
    /// The chosen slots under an earlier ballot, as the leader has reported them.
    pub(crate) chosen_range: Option<BallotRange>,
    /// The first slot of the last page that the candidate has requested.
    pub(crate) promised_from: LogIndex,
    /// The last read round to which this node has replied.
    pub(crate) responded_round: u64,
    /// The leader's fact, until this node acknowledges it.
    pub(crate) announced: Option<NewLeader>,
    /// The slots to acknowledge with the next output, if a reply is due.
    pub(crate) ack_pending: Option<Vec<(LogIndex, LogIndex)>>,
}

/// The configuration in force, as recorded on this node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RecordedConfig {
    pub(crate) version: u64,
    /// The write that durably records that all slots before this configuration are chosen.
    pub(crate) write: WriteId,
    /// The commit index that may be reported without waiting for the disk. It does not advance while `write` is in
    /// flight.
    pub(crate) chosen_through: LogIndex,
}

impl RoleState {
    pub(crate) fn promises(&self) -> Option<&PromiseSet> {
        match self {
            RoleState::Candidate(candidate) => Some(&candidate.promises),
            RoleState::Leader(leader) => Some(&leader.promises),
            RoleState::Follower { .. } | RoleState::PreCandidate { .. } => None,
        }
    }

    pub(crate) fn promises_mut(&mut self) -> Option<&mut PromiseSet> {
        match self {
            RoleState::Candidate(candidate) => Some(&mut candidate.promises),
            RoleState::Leader(leader) => Some(&mut leader.promises),
            RoleState::Follower { .. } | RoleState::PreCandidate { .. } => None,
        }
    }
}

impl Progress {
    /// Creates the progress for a new leader's peer or a new member. The peer is sent everything from the first open
    /// slot on.
    pub(crate) fn new(next_slot: LogIndex, now: MonoTime) -> Progress {
        Progress {
            next_slot,
            lost: Vec::new(),
            learn_through: next_slot.previous(),
            in_flight: InFlight::default(),
            last_active: now,
            has_responded: false,
            sent_chosen: LogIndex::ZERO,
            chosen_through: LogIndex::ZERO,
        }
    }

    pub(crate) fn record_response(&mut self, now: MonoTime, timing: &Timing) {
        if self.is_inactive(now, timing) {
            self.in_flight.ask_soon();
        }
        (self.last_active, self.has_responded) = (now, true);
    }

    /// Returns whether the peer has not replied for an election timeout. An inactive peer is only sent heartbeats.
    pub(crate) fn is_inactive(&self, now: MonoTime, timing: &Timing) -> bool {
        now.since(self.last_active) >= timing.election_timeout
    }

    /// Leaves the slots up to `chosen_through` that were not sent to the peer's catch-up.
    pub(crate) fn skip_chosen(&mut self, chosen_through: LogIndex) {
        self.learn_through = self.learn_through.max(chosen_through);
        self.next_slot = self.next_slot.max(chosen_through.next());
    }

    /// Returns the next slots to send, if the log ends before `end`.
    pub(crate) fn unsent(&self, end: LogIndex) -> Option<(LogIndex, LogIndex)> {
        let new = (self.next_slot < end).then(|| (self.next_slot, end.previous()));
        self.lost.first().copied().or(new)
    }

    /// Records that the [unsent](Self::unsent) slots were sent up to `last`.
    pub(crate) fn sent_through(&mut self, last: LogIndex) {
        match self.lost.first_mut() {
            Some((first, end)) if last < *end => *first = last.next(),
            Some(_) => drop(self.lost.remove(0)),
            None => self.next_slot = last.next(),
        }
    }
}

impl MultiPaxosProtocol {
    pub(crate) fn role(&self) -> Role {
        match &self.role {
            RoleState::Leader(leader) if !leader.activity.is_suspended() => Role::Leader,
            RoleState::PreCandidate { .. } | RoleState::Candidate(_) => Role::Candidate,
            RoleState::Follower { .. } | RoleState::Leader(_) if self.is_voter() => Role::Follower,
            RoleState::Follower { .. } | RoleState::Leader(_) => Role::Learner,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Follower { leader } => *leader,
            RoleState::PreCandidate { .. } | RoleState::Candidate(_) => None,
            RoleState::Leader(leader) => (!leader.activity.is_suspended()).then_some(self.config.node),
        }
    }

    /// Returns [`Leadership::is_suspended`](consensus_api::Leadership::is_suspended).
    pub(crate) fn is_suspended_leader(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.activity.is_suspended())
    }

    pub(crate) fn resume_leadership(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            (leader.activity, leader.heartbeat_at) = (QuorumActivity::new(self.now), self.now);
        }
    }

    /// Returns [`Leadership::is_removed`](consensus_api::Leadership::is_removed).
    pub(crate) fn is_removed_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
            && self.is_latest_active()
            && !self.latest().is_voter(self.config.node)
    }

    /// Promises a higher ballot, after acknowledging what was accepted under the current ballot. The promise becomes
    /// durable with the write `ballot_write`.
    pub(crate) fn set_ballot(&mut self, ballot: Ballot) {
        assert!(ballot > self.ballot, "promise {} may not become {ballot}", self.ballot);
        self.acknowledge();
        self.ballot = ballot;
        self.guard.timer.record_ballot(self.now);
        self.round_seen = self.round_seen.max(ballot.round);
        self.follower = FollowerState::default();
        self.ballot_write = self.write_hard_state();
    }

    /// Writes the hard state, and returns the write that makes it durable.
    pub(crate) fn write_hard_state(&mut self) -> WriteId {
        let write = self.log.writer.next_write();
        let state = HardState { ballot: self.ballot, lease_grant: self.guard.lease_grant.persist(write) };
        let extension =
            codec::encode(&self.new_leader).unwrap_or_else(|error| panic!("cannot encode numbers: {error}"));
        let has_new_leader = self.new_leader != NewLeader::default();
        self.log.writer.set_hard_state(if has_new_leader { state.encode_with(&extension) } else { state.encode() });
        write
    }

    /// Writes the lease grant to the hard state, if needed. Returns the grant for a reply that waits for
    /// `ballot_write`.
    pub(crate) fn record_lease_grant(&mut self) -> Duration {
        if self.guard.lease_grant.must_persist() {
            self.write_hard_state();
        }
        self.guard.lease_grant.durable_duration(self.now, self.persisted.max(self.ballot_write))
    }

    /// Records durably that another configuration is in force, before any message reports that or this node relies on
    /// it ([`membership`](crate::membership)). A follower tells its leader as soon as the write is complete.
    pub(crate) fn record_config(&mut self) {
        let version = self.current().version;
        if version != self.recorded.version {
            (self.recorded.version, self.recorded.write) = (version, self.write_hard_state());
            if matches!(self.role, RoleState::Follower { leader: Some(_) }) {
                self.follower.ack_pending.get_or_insert_default();
            }
        }
        if self.persisted >= self.recorded.write {
            self.recorded.chosen_through = self.log.chosen_through();
        }
    }
}
