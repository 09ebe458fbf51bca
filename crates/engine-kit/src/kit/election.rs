//! Elects the coordinator, which the rest of the node sees as the leader.
//!
//! ```text
//!   follower ──timeout──▶ pre-candidate ──a majority has no coordinator──▶ stores a new ballot ──▶ coordinator
//!       ▲                                                                                              │
//!       └─────────────────────────────── a higher ballot, or no majority ──────────────────────────────┘
//! ```
//!
//! This is only a failure detector (Chandra, Hadzilacos and Toueg's Ω). Its ballots are unrelated to those of the rules, and
//! it needs no durable votes. The coordinator stores its ballot because forwarded requests name it: a later process must
//! not take them for its own.

use std::collections::BTreeSet;

use consensus_api::{Ballot, EngineConfig, MonoTime, NodeId, Role, WriteId};
use engine_core::detector::FailureDetector;
use engine_core::leader_transfer::Transfer;

use super::Kit;
use crate::context::Rules;
use crate::message::{Body, Heartbeat};

#[derive(Debug)]
pub(super) struct Election {
    pub(super) ballot: Ballot,
    pub(super) is_disk_stalled: bool,
    phase: Phase,
    timer: FailureDetector,
}

#[derive(Debug)]
enum Phase {
    Follower,
    PreCandidate { granted: BTreeSet<NodeId> },
    Claiming { write: WriteId },
    Coordinator { since: MonoTime, transfer: Option<Transfer> },
}

impl Election {
    pub(super) fn new(config: &EngineConfig, ballot: Ballot, now: MonoTime) -> Election {
        let timer = FailureDetector::new(&config.timing, config.seed, now);
        Election { ballot, is_disk_stalled: false, phase: Phase::Follower, timer }
    }

    /// Returns whether the other nodes should wait for this node's write instead of starting an election.
    pub(super) fn is_claiming(&self) -> bool {
        matches!(self.phase, Phase::Claiming { .. }) && !self.is_disk_stalled
    }

    pub(super) fn deadline(&self) -> MonoTime {
        match self.phase {
            Phase::Follower | Phase::PreCandidate { .. } => self.timer.deadline(),
            Phase::Claiming { .. } | Phase::Coordinator { .. } => MonoTime::NEVER,
        }
    }
}

impl<R: Rules> Kit<R> {
    pub(super) fn role(&self) -> Role {
        match self.election.phase {
            Phase::Coordinator { .. } => Role::Leader,
            Phase::Claiming { .. } => Role::Candidate,
            _ if self.is_voter() => Role::Follower,
            _ => Role::Learner,
        }
    }

    /// Advances the election. Runs after each input.
    pub(super) fn update_election(&mut self) {
        let now = self.cx.now;
        match self.election.phase {
            Phase::Coordinator { since, .. } => {
                let is_new = now.since(since) < self.cx.config.timing.election_timeout;
                let has_quorum = self.is_majority(|node| node == self.cx.me() || self.cx.peers.is_reachable(node, now));
                if is_new || has_quorum { self.continue_transfer() } else { self.step_down() }
            }
            Phase::Claiming { .. } if !self.is_voter() => self.step_down(),
            Phase::Claiming { write } if write <= self.cx.persisted => {
                self.enter(Phase::Coordinator { since: now, transfer: None }, Some(self.cx.me()));
                self.send_heartbeats();
            }
            _ if now >= self.election.deadline() => {
                self.election.timer.rearm(now);
                self.enter(Phase::PreCandidate { granted: BTreeSet::new() }, None);
                self.send_pre_votes();
                self.on_pre_vote_granted(self.cx.me(), self.election.ballot.round);
            }
            _ => {}
        }
    }

    fn enter(&mut self, phase: Phase, coordinator: Option<NodeId>) {
        self.election.phase = phase;
        if std::mem::replace(&mut self.cx.coordinator, coordinator) != coordinator {
            self.on_coordinator_changed();
        }
    }

    fn may_campaign(&self) -> bool {
        self.runs_rules() && !self.election.is_disk_stalled
    }

    pub(super) fn send_pre_votes(&mut self) {
        if matches!(self.election.phase, Phase::PreCandidate { .. }) && self.may_campaign() {
            self.send_to_voters(&Body::PreVote { round: self.election.ballot.round });
        }
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, round: u64) {
        let election = &self.election;
        let has_coordinator =
            self.cx.is_coordinator() || election.is_claiming() || election.timer.hears_leader(self.cx.now);
        if self.may_campaign() && !has_coordinator && !self.cx.is_suspected(from) {
            self.send(from, Body::PreVoteGranted { round });
        }
    }

    pub(super) fn on_pre_vote_granted(&mut self, from: NodeId, round: u64) {
        if let Phase::PreCandidate { granted } = &mut self.election.phase
            && round == self.election.ballot.round
            && granted.insert(from)
            && self.members.applied.latest.quorums().reached(|node| granted.contains(&node))
        {
            self.claim();
        }
    }

    /// Takes the next ballot, and coordinates once it is durable.
    pub(super) fn claim(&mut self) {
        if self.may_campaign() && !self.cx.is_coordinator() {
            self.election.ballot = Ballot::new(self.election.ballot.round + 1, self.cx.me());
            self.cx.is_state_changed = true;
            self.enter(Phase::Claiming { write: self.cx.slots.writer.next_write() }, None);
            self.send_heartbeats();
        }
    }

    /// Stops coordinating, and lets the other nodes campaign first.
    pub(super) fn step_down(&mut self) {
        self.enter(Phase::Follower, None);
        self.election.timer.defer(self.cx.now);
    }

    /// Adopts the ballot of a heartbeat if it is higher, and follows the ballot's owner while it coordinates.
    pub(super) fn follow(&mut self, from: NodeId, heartbeat: &Heartbeat) {
        if heartbeat.ballot > self.election.ballot {
            self.election.ballot = heartbeat.ballot;
            self.election.timer.rearm(self.cx.now);
            self.enter(Phase::Follower, None);
        }
        if heartbeat.ballot != self.election.ballot || heartbeat.ballot.node != from {
            return;
        }
        if heartbeat.claims || heartbeat.coordinates {
            self.election.timer.record_contact(self.cx.now);
            self.enter(Phase::Follower, Some(from).filter(|_| heartbeat.coordinates));
        } else if self.cx.coordinator.is_some() {
            self.election.timer.forget_leader();
            self.enter(Phase::Follower, None);
        }
    }

    pub(super) fn on_suspicion(&mut self, leader: NodeId, campaigns: bool) {
        if self.election.ballot.node == leader {
            self.election.timer.forget_leader();
            if campaigns {
                self.election.timer.expire(self.cx.now);
            }
        } else {
            // A majority has shared the suspicion, so the rules need not wait for this node either.
            self.cx.peers.suspect(leader);
        }
    }

    pub(super) fn begin_transfer(&mut self, to: NodeId) {
        if let Phase::Coordinator { transfer, .. } = &mut self.election.phase {
            *transfer = Some(Transfer::new(to, &self.cx.config.timing, self.cx.now));
        }
        self.continue_transfer();
    }

    fn continue_transfer(&mut self) {
        if let Phase::Coordinator { transfer: Some(transfer), .. } = &mut self.election.phase
            && !self.cx.is_suspected(transfer.to)
            && transfer.is_due(self.cx.now, self.cx.config.timing.heartbeat_interval)
        {
            let to = transfer.to;
            self.send(to, Body::TimeoutNow { ballot: self.election.ballot });
        }
    }
}
