//! Leader election: timeouts, pre-vote, campaign, stepping down. [`prepare_phase`](crate::prepare_phase) continues from
//! there until the candidate leads.
//!
//! ```text
//!   timeout ──▶ PreVote to all ──quorum──▶ own promise durable ──▶ Prepare to all ──quorum──▶ prepare_phase
//!                    │                                                │
//!                    └── a rejection names a higher ballot: go above  └── Nack: step down, go above next time
//! ```
//!
//! The rules and their sources:
//! - a promise is durable before it is sent ("Paxos Made Simple" §2.2 and §2.5); an acceptor promises regardless of
//!   what the candidate's log contains, because the promises bring the candidate every value that may be chosen;
//! - pre-vote (Raft thesis §9.6); a voter with a working leader elects no other node, and a leader without a quorum
//!   steps down (Raft thesis §6.2): as in Raft, so that benchmarks compare the protocols and not these mechanisms;
//! - a voter denies the pre-vote of a node that is far behind it, unless it has failed to be elected itself. So an
//!   up-to-date node wins if one can, and any node wins if it is the only one that reaches a quorum;
//! - the timer, leases and a stalled disk restrict campaigns and votes further: [`engine_core::election_guard`].

use std::cmp::Ordering;
use std::time::Duration;

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId, Protocol, VoteResult, Votes};

use crate::MultiPaxosProtocol;
use crate::message::{LearnRequest, Message, Nack, PreVote, PreVoteReply, Prepare, Wanted};
use crate::prepare_phase::PROMISE_VALUE_BYTES_MAX;
use crate::promises::PromiseSet;
use crate::role::{Candidate, Leader, RoleState};

impl MultiPaxosProtocol {
    /// Steps down, or suspends the leadership, if no quorum has replied for an election timeout. Called before an input
    /// is processed: a leader that was paused may have been replaced, and must not reply to anything.
    pub(crate) fn check_quorum(&mut self) {
        if let RoleState::Leader(leader) = &self.role
            && self.config.timing.checks_quorum()
            && self.has_lost_quorum(leader)
        {
            self.suspend_or_step_down();
        }
    }

    fn suspend_or_step_down(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.transfer = None;
        if !leader.activity.suspend(self.log.current_config(), self.config.write_quorum) {
            self.become_follower(None);
        }
    }

    fn has_lost_quorum(&self, leader: &Leader) -> bool {
        let current = self.log.current_config();
        let quorums = current.quorums().for_writes(self.config.write_quorum);
        leader.activity.is_lost(self.now, self.config.timing.election_timeout, self.config.node, quorums)
    }

    /// Starts a pre-vote or a campaign once the election timeout has passed.
    pub(crate) fn check_election_timer(&mut self) {
        self.check_ballot_write();
        if !self.is_election_due() {
            return;
        }
        if !self.is_voter() {
            self.ask_for_chosen();
        } else if self.guard.may_campaign() {
            if self.config.timing.pre_vote && !self.is_single_voter() {
                self.start_pre_vote();
            } else {
                self.campaign(false, None);
            }
        }
    }

    fn is_election_due(&self) -> bool {
        match &self.role {
            RoleState::Leader(_) => false,
            // A single voter waits for its own promise, which always arrives, or to catch up from a node that may never
            // reply.
            RoleState::Candidate(candidate) if self.is_single_voter() => {
                self.guard.timer.suspects(self.now)
                    && candidate.promises.catch_up_source(self.log.chosen_through(), None).is_some()
            }
            RoleState::Follower { leader: None } | RoleState::PreCandidate { .. } if self.is_single_voter() => true,
            _ if self.is_voter() => self.guard.is_election_due(self.now),
            _ => self.guard.timer.suspects(self.now),
        }
    }

    /// Asks the voters which values are chosen, at a learner that has no leader. New voters may have no other way to
    /// learn that they are voters: the old voters may know that they were removed, and no longer campaign. A removed
    /// node asks too: it may have been added again since, as the only voter.
    fn ask_for_chosen(&mut self) {
        self.guard.timer.rearm(self.now);
        self.become_follower(None);
        if self.is_catching_up() {
            return;
        }
        self.broadcast_to_voters(Message::LearnRequest(all_chosen_after(self.log.chosen_through())));
    }

    /// Returns when the election timeout expires, but no earlier than this node may promise itself.
    pub(crate) fn election_deadline(&self) -> MonoTime {
        match &self.role {
            _ if !self.guard.may_campaign() => MonoTime::NEVER,
            RoleState::Follower { leader: None } | RoleState::PreCandidate { .. } if self.is_single_voter() => self.now,
            _ => self.guard.election_deadline(),
        }
    }

    /// Returns whether this node is a quorum by itself. If so, it campaigns at once, without a pre-vote, unless it
    /// follows a removed leader that has yet to transfer its leadership.
    pub(crate) fn is_single_voter(&self) -> bool {
        self.is_voter() && self.active_configs().has_election_quorum(|node| node == self.config.node)
    }

    /// Returns a ballot of this node whose round is above every known round.
    fn next_ballot(&self) -> Ballot {
        Ballot::new(self.ballot.round.max(self.round_seen) + 1, self.config.node)
    }

    /// Skips the turn while the owner of the promised ballot has not led yet. The highest ballot gets every promise, so votes
    /// never split, and a new campaign would only restart a long prepare phase.
    pub(crate) fn suspect_leader(&mut self, campaigns: bool) {
        self.guard.suspect_leader(campaigns && self.guard.timer.has_ballot_had_leader(), self.now);
        // A turn may fail only because the others have no hint yet. That is no reason to yield to a node that is far behind.
        let pre_votes = self.pre_votes;
        self.check_election_timer();
        self.pre_votes = pre_votes;
    }

    fn start_pre_vote(&mut self) {
        self.pre_votes = self.pre_votes.saturating_add(1);
        self.guard.timer.rearm(self.now);
        self.become_follower(None);
        self.send_pre_votes();
    }

    fn send_pre_votes(&mut self) {
        let ballot = self.next_ballot();
        let mut votes = Votes::default();
        votes.record(self.config.node, true);
        self.role = RoleState::PreCandidate { ballot, votes };
        let (from, held) = (self.log.chosen_through().next(), self.log.held());
        self.broadcast_to_voters(Message::PreVote(PreVote { ballot, from, held }));
    }

    pub(crate) fn broadcast_to_voters(&mut self, message: Message) {
        for voter in self.other_voters() {
            self.send(voter, message.clone());
        }
    }

    /// Campaigns with a new ballot. `transferred_from` is the ballot of the leader that transfers its leadership to
    /// this node.
    pub(crate) fn campaign(&mut self, forced: bool, transferred_from: Option<Ballot>) {
        if matches!(self.role, RoleState::Leader(_)) || !self.is_voter() || !self.guard.may_campaign() {
            return;
        }
        self.guard.timer.record_campaign();
        self.become_follower(None);
        self.set_ballot(self.next_ballot());
        let (from, resend_at) = (self.log.chosen_through().next(), MonoTime::NEVER);
        let promises = PromiseSet::new(self.active_configs().voters().into_iter(), from);
        self.role = RoleState::Candidate(Box::new(Candidate { promises, resend_at, forced, transferred_from }));
    }

    /// Starts the election timer and, at a candidate, the requests for promises once this node's ballot is durable. If
    /// the requests waited in the driver for a hung disk, they could depose another leader long after it was elected.
    fn check_ballot_write(&mut self) {
        if self.persisted >= self.ballot_write
            && self.guard.timer.record_durable_ballot(self.now, self.extra_timeout())
            && let RoleState::Candidate(candidate) = &mut self.role
        {
            candidate.resend_at = self.now;
        }
    }

    /// Returns the extra timeout that lets a forced election outlast the lease grants that exist when it begins.
    pub(crate) fn extra_timeout(&self) -> Duration {
        let is_forced = matches!(&self.role, RoleState::Candidate(candidate) if candidate.forced);
        self.guard.extra_timeout(is_forced, self.now)
    }

    /// Grants a pre-vote if this node has no working leader and the ballot is above its promise.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, request: PreVote) {
        self.guard.record_pre_vote(request.ballot, self.leadership());
        let may_vote = self.guard.may_pre_vote_for(from, self.hears_leader(), self.now);
        let granted = may_vote
            && request.ballot > self.ballot
            && !self.inform_removed(from, request.from)
            && !self.is_better_candidate(&request);
        let reply = PreVoteReply { ballot: request.ballot, promised: self.ballot, granted };
        // A rejection reveals this node's promise. The promise need not be durable: the candidate only has to go above
        // it.
        self.send(from, Message::PreVoteReply(reply));
    }

    /// Returns whether this node should lead instead of the sender, which would have to fetch more values than a
    /// promise carries. Writes would stop for as long as that takes: 100 MB take seconds on a fast network.
    ///
    /// A node that has begun its second pre-vote yields, since its first has failed. The sender may be the only node
    /// that reaches a quorum (the constrained election of Ng, Haridi & Carbone, "Omni-Paxos", EuroSys 2023).
    fn is_better_candidate(&self, request: &PreVote) -> bool {
        // A leader that has lost its quorum starts no pre-vote until it steps down.
        let campaigns = self.is_voter() && self.guard.may_campaign() && !matches!(self.role, RoleState::Leader(_));
        let may_win = campaigns && self.pre_votes < 2;
        let (first, last) = (self.log.first_needed_by(request.from, request.held), self.log.held().index);
        let values = self.values_for_promise(first, PROMISE_VALUE_BYTES_MAX);
        may_win && first <= last && values.last().is_none_or(|entry| entry.index < last)
    }

    /// Counts the reply. If the voter's promise is higher, asks again with a higher ballot at once. The retries
    /// terminate, because some node's promise must have risen each time.
    pub(crate) fn on_pre_vote_reply(&mut self, from: NodeId, reply: PreVoteReply) {
        self.round_seen = self.round_seen.max(reply.promised.round);
        let configs = self.active_configs();
        let RoleState::PreCandidate { ballot, votes } = &mut self.role else { return };
        if reply.ballot != *ballot {
            return;
        }
        if !reply.granted && reply.promised >= reply.ballot {
            return self.send_pre_votes();
        }
        votes.record(from, reply.granted);
        match votes.result(configs.election_quorums()) {
            VoteResult::Won => self.campaign(false, None),
            VoteResult::Lost => self.become_follower(None),
            VoteResult::Pending => {}
        }
    }

    /// Phase 1b ("Paxos Made Simple" §2.2): promises a ballot unless a higher ballot is promised, and reports the
    /// accepted values.
    pub(crate) fn on_prepare(&mut self, from: NodeId, prepare: Prepare) {
        if !self.admits_prepare(from, &prepare) {
            return;
        }
        if prepare.ballot < self.ballot {
            return self.send_nack(from, prepare.ballot);
        }
        let is_first = prepare.ballot > self.ballot;
        if is_first {
            self.promise(prepare.ballot);
        }
        // Only a request for a further page shows progress. A candidate that repeats its request may never receive the
        // reply, and must not keep this node from campaigning.
        if prepare.from > self.follower.promised_from {
            self.follower.promised_from = prepare.from;
            self.guard.timer.rearm(self.now);
        }
        self.respond_to_prepare(from, &prepare, is_first);
    }

    /// Returns whether the paper's rules get to see the request. An acceptor may ignore any message, so these
    /// restrictions cannot harm safety.
    fn admits_prepare(&mut self, from: NodeId, prepare: &Prepare) -> bool {
        match prepare.ballot.cmp(&self.ballot) {
            _ if prepare.ballot.node != from => false,
            Ordering::Less => true,
            // This node may follow the leader, but not promise it slots that another leader's lease covers.
            Ordering::Equal => self.now >= self.earlier_grants_expire_at,
            Ordering::Greater => {
                if let Some(transferred) = prepare.transferred_from {
                    self.release_lease_grant(transferred);
                }
                let has_leader = self.hears_leader();
                self.guard.may_vote_for(from, prepare.forced, has_leader, self.now)
                    && !self.inform_removed(from, prepare.from)
                    && !self.inform_as_non_voter(from, prepare.from)
            }
        }
    }

    /// Releases the grant to the leader of `transferred`, which has transferred its leadership, unless this node has
    /// promised a later ballot since. That later ballot may belong to the same node, which leads again and relies on a
    /// new lease: say 5.1 has transferred to 2, which campaigns in 6.2 and is partitioned; 1 has restarted, without
    /// knowing any of it, and been elected in 6.1. Grants to earlier leaders are not released either.
    pub(crate) fn release_lease_grant(&mut self, transferred: Ballot) {
        if self.ballot <= transferred && self.now >= self.earlier_grants_expire_at {
            self.guard.lease_grant.release(transferred.node, self.now);
        }
    }

    /// Returns whether this node knows that the candidate, which knows nothing from slot `from` on, was removed. If so,
    /// sends the chosen values instead of a promise.
    fn inform_removed(&mut self, candidate: NodeId, from: LogIndex) -> bool {
        let is_removed = from <= self.log.chosen_through() && !self.active_configs().voters().contains(&candidate);
        if is_removed {
            self.on_learn_request(candidate, all_chosen_after(from.previous()));
        }
        is_removed
    }

    /// Returns whether this node is not a voter and the candidate, which knows nothing from slot `from` on, lags behind
    /// it. If so, sends the chosen values instead of a promise.
    ///
    /// This node may have lost the disk with which it was a voter in the candidate's configuration. The transport does
    /// not prevent that connection, because it accepts any disk from a peer that knows a later configuration. The
    /// candidate would count the promise for the old disk, and miss the values that the old disk had accepted.
    fn inform_as_non_voter(&mut self, candidate: NodeId, from: LogIndex) -> bool {
        let is_outdated = from <= self.log.chosen_through() && !self.is_voter();
        if is_outdated {
            self.on_learn_request(candidate, all_chosen_after(from.previous()));
        }
        is_outdated
    }

    /// Returns whether this node is not a voter, and the message would make it follow a leader that may lag behind it.
    ///
    /// The reason is that of [`Self::inform_as_non_voter`]: a leader that was paused while this node's disk was replaced
    /// would count this node's replies for the old disk, which may have promised a later ballot.
    pub(crate) fn declines_leader(&mut self, from: NodeId, message: &Message) -> bool {
        let (ballot, chosen_through) = match message {
            Message::Accept(accept) => (accept.ballot, Some(accept.chosen_through)),
            Message::Heartbeat(heartbeat) => (heartbeat.ballot, Some(heartbeat.chosen_through)),
            Message::AcceptQuery(query) => (query.ballot, None),
            Message::TimeoutNow(request) => (request.ballot, None),
            _ => return false,
        };
        let is_followed = matches!(self.role, RoleState::Follower { leader } if leader == Some(from));
        if is_followed || ballot < self.ballot || self.is_voter() {
            return false;
        }
        // A message without a commit index is dropped. The next heartbeat has one.
        chosen_through.is_none_or(|chosen_through| self.inform_as_non_voter(from, chosen_through.next()))
    }

    /// Gives up this node's ballot if another node rejects it.
    pub(crate) fn on_nack(&mut self, nack: Nack) {
        self.round_seen = self.round_seen.max(nack.promised.round);
        let owns_ballot = matches!(self.role, RoleState::Candidate(_) | RoleState::Leader(_));
        if owns_ballot && nack.ballot == self.ballot && nack.promised > self.ballot {
            self.become_follower(None);
        }
    }

    /// Tells the sender of a message that its ballot is over.
    pub(crate) fn send_nack(&mut self, to: NodeId, rejected: Ballot) {
        let nack = Nack { ballot: rejected, promised: self.ballot };
        self.send_after(to, self.ballot_write, Message::Nack(nack));
    }

    /// Promises a higher ballot, whose owner may not lead yet.
    pub(crate) fn promise(&mut self, ballot: Ballot) {
        self.become_follower(None);
        self.guard.timer.forget_leader();
        self.set_ballot(ballot);
    }

    /// Follows the sender of a message that only a leader sends, or rejects it if its ballot is over. A leader has the
    /// promises of a quorum. Accepting from it, or replying to it, is a promise too ("Paxos Made Simple" §2.2: an
    /// acceptor accepts unless it has promised a *higher* ballot).
    pub(crate) fn accept_leader(&mut self, from: NodeId, ballot: Ballot) -> bool {
        if ballot.node != from {
            return false;
        }
        if ballot < self.ballot {
            self.send_nack(from, ballot);
            return false;
        }
        assert!(from != self.config.node, "{from} receives its own message from another node");
        if ballot > self.ballot {
            self.promise(ballot);
        }
        self.become_follower(Some(from));
        self.pre_votes = 0;
        self.drop_collected_values();
        if self.guard.lease_grant.blocks_vote_for(from, self.now) {
            self.earlier_grants_expire_at = self.earlier_grants_expire_at.max(self.guard.lease_grant.expires_at());
        }
        self.guard.record_leader(from, self.now);
        true
    }

    /// Stops leading or campaigning. `leader` is the node to follow, if known.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>) {
        if matches!(&self.role, RoleState::Follower { leader: current } if *current == leader) {
            return;
        }
        let previous = std::mem::replace(&mut self.role, RoleState::Follower { leader });
        if matches!(previous, RoleState::Leader(_)) {
            self.guard.timer.rearm(self.now);
        }
    }

    /// Returns whether there is a working leader: this node has heard from it, or leads itself and hears from a quorum.
    fn hears_leader(&self) -> bool {
        match &self.role {
            RoleState::Leader(leader) => !self.has_lost_quorum(leader),
            _ => self.guard.timer.hears_leader(self.now),
        }
    }
}

/// Returns the request of a node that knows everything up to `chosen_through`, for all later chosen values.
fn all_chosen_after(chosen_through: LogIndex) -> LearnRequest {
    LearnRequest { from: chosen_through.next(), through: LogIndex(u64::MAX), wanted: Wanted::Chosen, chosen_through }
}
