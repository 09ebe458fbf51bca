//! The roles of a node, and the state that exists only in each of them.
//!
//! ```text
//!                  election timeout     a quorum would vote      a quorum votes
//!   ┌──────────┐ ─────────────▶ ┌──────────────┐ ─────▶ ┌───────────┐ ─────▶ ┌────────┐
//!   │ Follower │                │ PreCandidate │        │ Candidate │        │ Leader │
//!   └──────────┘ ◀───────────── └──────────────┘        └───────────┘        └────────┘
//!        ▲      message from the leader or of a higher term  │                     │
//!        └───────────────────────────────────────────────────┴─────────────────────┘
//!                                            also: no quorum for an election timeout
//! ```
//!
//! With a small write quorum, a leader without a quorum is suspended instead: it keeps its state, but acts like a
//! follower until it resumes or learns of a higher ballot ([`QuorumActivity::suspend`]).
//!
//! A learner is a follower without a vote. It never campaigns.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{
    Ballot, Entries, HardState, Limits, LogIndex, LogReadId, Member, MonoTime, NodeId, Role, Timing, Votes, WriteId,
};
use engine_core::commit_notice::CommitNotice;
use engine_core::detector::QuorumActivity;
use engine_core::inflights::InFlight;
use engine_core::leader_transfer::Transfer;
use engine_core::lease::Lease;
use engine_core::reads::ReadQueue;

use crate::RaftProtocol;
use crate::extensions::early_appends::EarlyAppends;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RoleState {
    Follower {
        leader: Option<NodeId>,
    },
    PreCandidate {
        /// The ballot that the campaign would have.
        ballot: Ballot,
        votes: Votes,
        /// Whether the leader has just crashed.
        follows_crash: bool,
    },
    Candidate {
        votes: Votes,
        /// Whether an operator or the previous leader has requested this election.
        forced: bool,
        /// The ballot of the leader that transfers its leadership to this node.
        transferred_from: Option<Ballot>,
        /// When to send the next vote requests.
        resend_at: MonoTime,
    },
    Leader(Box<Leader>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    /// The members, and removed members that may not know of their removal.
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    /// When each voter last replied (check-quorum).
    pub(crate) activity: QuorumActivity,
    pub(crate) reads: ReadQueue,
    pub(crate) lease: Lease,
    /// The index of this leader's no-op. Entries that earlier leaders acknowledged lie below it, so reads use at least
    /// this index.
    pub(crate) term_start: LogIndex,
    pub(crate) heartbeat_at: MonoTime,
    pub(crate) heartbeat_due: bool,
    pub(crate) commit_notice: CommitNotice,
    /// The leader's own log is durable up to this index. It counts towards the commit index like a peer's
    /// `match_index`.
    pub(crate) persisted_index: LogIndex,
    /// The sizes of the uncommitted entries of this term, which end the log.
    pub(crate) uncommitted: VecDeque<usize>,
    pub(crate) uncommitted_bytes: usize,
    pub(crate) transfer: Option<Transfer>,
}

/// What a leader knows of one peer.
///
/// ```text
///   ───── match_index ────────── next_index ───── last
///     known to be       sent, not         not sent
///     equal             acknowledged
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    /// The peer has durably acknowledged everything up to this index in this term.
    pub(crate) match_index: LogIndex,
    /// The next entry to send; always above `match_index`.
    pub(crate) next_index: LogIndex,
    pub(crate) phase: Phase,
    /// The messages that are not acknowledged yet.
    pub(crate) in_flight: InFlight,
    /// The inclusive ranges that were in flight and that the peer has reported as missing. They are sent again first.
    pub(crate) lost: VecDeque<(LogIndex, LogIndex)>,
    /// When the peer last replied. Initially, this is when it became a peer.
    pub(crate) last_active: MonoTime,
    /// Whether the peer has replied in this term.
    pub(crate) has_responded: bool,
    /// The last commit index sent, or `None` if nothing was sent yet.
    pub(crate) sent_commit: Option<LogIndex>,
    /// The pending read of entries that this peer needs and that have left the cache.
    pub(crate) pending_read: Option<LogReadId>,
    /// One message of entries that were read while the limits allowed no further message. A leader never replaces its
    /// entries, so they stay valid.
    pub(crate) read_ahead: Option<Entries>,
    /// Set when the peer is no longer a member.
    pub(crate) removed: Option<RemovedPeer>,
}

/// A peer that is no longer a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RemovedPeer {
    pub(crate) member: Member,
    /// The entry that removed it.
    pub(crate) since: LogIndex,
    /// Set once that entry is committed. Holds the time at which to drop the peer, and the first read round whose
    /// heartbeats carry the commit.
    pub(crate) notified: Option<(MonoTime, u64)>,
    /// The last read round to which the peer has replied.
    pub(crate) responded_round: u64,
}

impl RemovedPeer {
    pub(crate) fn new(member: &Member, since: LogIndex) -> RemovedPeer {
        RemovedPeer { member: member.clone(), since, notified: None, responded_round: 0 }
    }

    pub(crate) fn record_response(&mut self, round: u64) {
        self.responded_round = self.responded_round.max(round);
    }
}

/// How entries are sent to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// A new leader assumes that the peer has its whole log, and sends as in `Replicate` until the peer replies. This
    /// is safe because the peer checks `prev` in every append, and only its replies raise `match_index`. A wrong
    /// assumption costs the messages of one round trip.
    Optimistic,
    /// The logs may differ, so the leader sends one message at a time until a reply covers that message.
    Probe,
    /// The logs agree up to `next_index`, which advances with each message, without waiting for replies.
    Replicate,
    /// The peer needs compacted entries. It is asked every heartbeat interval, to notice when it has installed the
    /// snapshot.
    Snapshot {
        asked: bool,
        /// When the snapshot was last requested.
        since: MonoTime,
    },
}

/// What a node knows of its term's leader. A term has at most one leader, so this survives role changes within the
/// term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FollowerState {
    /// The leader of this term, which is known once it has sent a message.
    pub(crate) leader: Option<NodeId>,
    /// This node's log equals the leader's up to this index, or is committed.
    pub(crate) verified: LogIndex,
    /// The highest index that an accepted `Append` has covered.
    pub(crate) accepted_through: LogIndex,
    /// The end of the log at a restart within this term. The node may have acknowledged entries up to this index before
    /// the restart.
    pub(crate) recovered_through: LogIndex,
    /// The highest commit index that the leader has sent.
    pub(crate) leader_commit: LogIndex,
    /// The last read round to which this node has replied.
    pub(crate) responded_round: u64,
    /// Whether an acknowledgement up to `verified` is due with the next output.
    pub(crate) ack_pending: bool,
    /// Whether this node has delayed its next campaign for a candidate that it does not know as a voter.
    pub(crate) has_deferred: bool,
    pub(crate) early_appends: EarlyAppends,
}

impl Progress {
    /// Creates the progress for a new leader's peer or a new member. The peer is assumed to have everything before
    /// `next_index` until it replies.
    pub(crate) fn new(next_index: LogIndex, now: MonoTime) -> Progress {
        Progress {
            match_index: LogIndex::ZERO,
            next_index,
            phase: Phase::Probe,
            in_flight: InFlight::default(),
            lost: VecDeque::new(),
            last_active: now,
            has_responded: false,
            sent_commit: None,
            pending_read: None,
            read_ahead: None,
            removed: None,
        }
    }

    /// Returns whether the peer was sent anything in this term.
    pub(crate) fn was_contacted(&self) -> bool {
        self.sent_commit.is_some()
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

    /// Restarts probing at `next_index`, because the peer has shown that it lacks the entries from there on.
    pub(crate) fn probe_from(&mut self, next_index: LogIndex) {
        self.next_index = next_index.max(self.match_index.next());
        self.phase = Phase::Probe;
        self.in_flight.clear();
        self.lost.clear();
    }

    /// Returns the range of entries to send next, for a log that ends at `last`. Lost entries are sent even if the
    /// limits are reached: they replace messages that were in flight, and the peer can acknowledge nothing after them.
    pub(crate) fn unsent(&self, last: LogIndex, limits: &Limits) -> Option<(LogIndex, LogIndex)> {
        let has_new = self.next_index <= last && self.in_flight.has_capacity(limits);
        self.lost.front().copied().or(has_new.then_some((self.next_index, last)))
    }

    /// Records that the [`unsent`](Self::unsent) entries were sent up to `last`.
    pub(crate) fn sent_through(&mut self, last: LogIndex) {
        match self.lost.front_mut() {
            Some((first, end)) if last < *end => *first = last.next(),
            Some(_) => drop(self.lost.pop_front()),
            None => self.next_index = last.next(),
        }
    }
}

impl RaftProtocol {
    pub(crate) fn role(&self) -> Role {
        match &self.role {
            RoleState::Leader(leader) if !leader.activity.is_suspended() => Role::Leader,
            RoleState::PreCandidate { .. } | RoleState::Candidate { .. } => Role::Candidate,
            RoleState::Follower { .. } | RoleState::Leader(_) if self.is_voter() => Role::Follower,
            RoleState::Follower { .. } | RoleState::Leader(_) => Role::Learner,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            // A learner starts no election that would make it forget a silent leader, and its requests would time out.
            RoleState::Follower { .. } if !self.is_voter() && self.guard.timer.suspects(self.now) => None,
            RoleState::Follower { leader } => *leader,
            RoleState::PreCandidate { .. } | RoleState::Candidate { .. } => None,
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
        matches!(self.role, RoleState::Leader(_)) && !self.is_voter() && !self.is_changing()
    }

    /// Enters a higher term, or votes in the current term. The ballot becomes durable with the write `ballot_write`.
    pub(crate) fn set_ballot(&mut self, ballot: Ballot) {
        let first_vote = ballot.round == self.ballot.round && self.ballot.node == NodeId::NONE;
        assert!(ballot.round > self.ballot.round || first_vote, "ballot {} may not become {ballot}", self.ballot);
        if ballot.round > self.ballot.round {
            self.follower = FollowerState { verified: self.log.commit(), ..FollowerState::default() };
        }
        self.ballot = ballot;
        self.guard.timer.record_ballot(self.now);
        self.ballot_write = self.write_hard_state();
    }

    /// Writes the lease grant to the hard state, if needed. Returns the grant for a reply that waits for
    /// `ballot_write`.
    pub(crate) fn record_lease_grant(&mut self) -> Duration {
        if self.guard.lease_grant.must_persist() {
            self.write_hard_state();
        }
        self.guard.lease_grant.durable_duration(self.now, self.persisted.max(self.ballot_write))
    }

    /// Writes the hard state, and returns the write that makes it durable.
    fn write_hard_state(&mut self) -> WriteId {
        let write = self.log.writer.next_write();
        let state = HardState { ballot: self.ballot, lease_grant: self.guard.lease_grant.persist(write) };
        self.log.writer.set_hard_state(state.encode());
        write
    }
}
