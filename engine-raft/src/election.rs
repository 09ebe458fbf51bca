//! Leader election: timeouts, pre-vote, votes, becoming leader, stepping down.
//!
//! ```text
//!   timeout ──▶ PreVote to all ──quorum──▶ own vote durable ──▶ RequestVote to all ──quorum──▶ leader, no-op
//!                    │                                                │
//!                    └── a rejection names a higher term: enter it    └── another node leads this term: follow it
//! ```
//!
//! The rules and their sources:
//! - one vote per term, durable before it is sent (paper §5.2, figure 2), and only for a log that is at least as up to
//!   date (§5.4.1);
//! - pre-vote (thesis §9.6); a voter with a working leader elects no other node, and a leader without a quorum steps
//!   down (thesis §6.2, §4.2.3);
//! - the timer, leases and a stalled disk restrict campaigns and votes further: [`engine_core::election_guard`].
//!
//! A rejected pre-vote must raise the candidate's term. Suppose that one node is in term 5 with a short log, and two
//! are in term 3 with a long log. The first node is rejected for its log, the others for their term, forever, unless
//! they learn of term 5 and campaign above it.

use std::time::Duration;

use consensus_api::{Ballot, LogId, LogTime, MonoTime, NodeId, Payload, Protocol, VoteResult, Votes, WriteId};
use engine_core::commit_notice::CommitNotice;
use engine_core::detector::QuorumActivity;
use engine_core::lease::Lease;
use engine_core::reads::ReadQueue;

use crate::RaftProtocol;
use crate::message::{Message, Nack, PreVote, PreVoteReply, RequestVote, Vote};
use crate::role::{Leader, RoleState};

impl RaftProtocol {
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
        if !leader.activity.suspend(&self.membership, self.config.write_quorum) {
            self.become_follower(None);
        }
    }

    fn has_lost_quorum(&self, leader: &Leader) -> bool {
        let quorums = self.membership.quorums().for_writes(self.config.write_quorum);
        leader.activity.is_lost(self.now, self.config.timing.election_timeout, self.config.node, quorums)
    }

    /// Starts a pre-vote or a campaign once the election timeout has passed.
    pub(crate) fn check_election_timer(&mut self) {
        self.check_ballot_write();
        if self.is_election_due() && self.guard.may_campaign() {
            if self.config.timing.pre_vote && !self.is_single_voter() {
                self.start_pre_vote();
            } else {
                self.campaign(false, None);
            }
        }
        if matches!(self.role, RoleState::Candidate { .. }) {
            self.request_votes();
            self.count_own_vote();
        }
    }

    fn is_election_due(&self) -> bool {
        match &self.role {
            RoleState::Leader(_) => false,
            // A single voter only waits for its own vote.
            RoleState::Candidate { .. } if self.is_single_voter() => false,
            RoleState::Follower { leader: None } | RoleState::PreCandidate { .. } if self.is_single_voter() => true,
            _ => self.guard.is_election_due(self.now) && self.is_eligible(),
        }
    }

    /// Returns when the election timeout expires, but no earlier than this node may vote for itself.
    pub(crate) fn election_deadline(&self) -> MonoTime {
        match &self.role {
            _ if !self.guard.may_campaign() => MonoTime::NEVER,
            RoleState::Follower { leader: None } | RoleState::PreCandidate { .. } if self.is_single_voter() => self.now,
            _ => self.guard.election_deadline(),
        }
    }

    /// Returns whether this node is an election quorum by itself. If so, it campaigns at once, without a pre-vote,
    /// unless it follows a removed leader that has yet to transfer its leadership.
    pub(crate) fn is_single_voter(&self) -> bool {
        self.is_voter()
            && self
                .membership
                .quorums()
                .for_elections(self.config.write_quorum)
                .reached(|node| node == self.config.node)
    }

    pub(crate) fn suspect_leader(&mut self, leader: NodeId, campaigns: bool) {
        self.guard.suspect_leader(campaigns && !self.awaits_election(leader), self.now);
        self.check_election_timer();
        if let RoleState::PreCandidate { follows_crash, .. } = &mut self.role {
            *follows_crash = true;
        }
    }

    /// Returns whether this node has voted in an election that may still succeed. After a split vote the candidates try again,
    /// since only they see the rejections.
    fn awaits_election(&self, crashed: NodeId) -> bool {
        match &self.role {
            RoleState::Candidate { votes, .. } => {
                let mut votes = votes.clone();
                votes.record(crashed, false);
                votes.result(self.membership.quorums().for_elections(self.config.write_quorum)) != VoteResult::Lost
            }
            _ if self.guard.timer.has_ballot_had_leader() => false,
            _ => ![NodeId::NONE, self.config.node].contains(&self.ballot.node),
        }
    }

    fn start_pre_vote(&mut self) {
        self.guard.timer.rearm(self.now);
        self.become_follower(None);
        self.send_pre_votes();
    }

    fn send_pre_votes(&mut self) {
        let ballot = Ballot::new(self.ballot.round + 1, self.config.node);
        let mut votes = Votes::default();
        votes.record(self.config.node, true);
        self.role = RoleState::PreCandidate { ballot, votes, follows_crash: false };
        self.broadcast_to_voters(WriteId(0), Message::PreVote(PreVote { ballot, last: self.log.last() }));
    }

    /// Campaigns in a new term. `transferred_from` is the ballot of the leader that transfers its leadership to this
    /// node.
    pub(crate) fn campaign(&mut self, forced: bool, transferred_from: Option<Ballot>) {
        if matches!(self.role, RoleState::Leader(_)) || !self.is_eligible() || !self.guard.may_campaign() {
            return;
        }
        self.guard.timer.record_campaign();
        self.become_follower(None);
        self.set_ballot(Ballot::new(self.ballot.round + 1, self.config.node));
        let (votes, resend_at) = (Votes::default(), MonoTime::NEVER);
        self.role = RoleState::Candidate { votes, forced, transferred_from, resend_at };
    }

    /// Starts the election timer and, at a candidate, the vote requests once this node's ballot is durable. If the
    /// requests waited in the driver for a hung disk, they could depose another leader long after it was elected.
    fn check_ballot_write(&mut self) {
        if self.persisted < self.ballot_write || !self.guard.timer.record_durable_ballot(self.now, self.extra_timeout())
        {
            return;
        }
        if let RoleState::Candidate { resend_at, .. } = &mut self.role {
            *resend_at = self.now;
        } else if self.ballot.node == NodeId::NONE {
            // This node has voted for no candidate, and may have the only log that can win. If it gave the other disks
            // as much time as its own write took, one slow write would stop the cluster for twice as long.
            self.guard.timer.rearm(self.now);
        }
    }

    /// Returns the extra timeout that lets a forced election outlast the lease grants that exist when it begins.
    fn extra_timeout(&self) -> Duration {
        let is_forced = matches!(self.role, RoleState::Candidate { forced: true, .. });
        self.guard.extra_timeout(is_forced, self.now)
    }

    /// Requests votes, and repeats the requests every heartbeat interval (paper §5.1): otherwise one lost message would
    /// cost a whole election timeout.
    fn request_votes(&mut self) {
        let RoleState::Candidate { forced, transferred_from, resend_at, .. } = &mut self.role else { return };
        if self.now >= *resend_at {
            *resend_at = self.now + self.config.timing.heartbeat_interval;
            let (ballot, last) = (self.ballot, self.log.last());
            let request = RequestVote { ballot, last, forced: *forced, transferred_from: *transferred_from };
            self.broadcast_to_voters(self.ballot_write, Message::RequestVote(request));
        }
    }

    fn broadcast_to_voters(&mut self, after: WriteId, message: Message) {
        let (me, membership) = (self.config.node, self.membership.clone());
        for voter in membership.all_voters().filter(|node| *node != me) {
            self.send_after(voter, after, message.clone());
        }
    }

    /// Grants a pre-vote if this node has no working leader, the term is new to it, and the sender's log would get its
    /// vote.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, request: PreVote) {
        self.count_refusal(request.last);
        self.guard.record_pre_vote(request.ballot, self.leadership());
        let may_vote = self.guard.may_pre_vote_for(from, self.hears_leader(), self.now);
        let granted = may_vote && request.ballot.round > self.ballot.round && self.is_up_to_date(request.last);
        let reply = PreVoteReply { ballot: request.ballot, promised: self.ballot, granted };
        // A rejection reveals this node's term. The term need not be durable: a node that enters the term persists it
        // by itself.
        self.send(from, Message::PreVoteReply(reply));
    }

    /// Counts the reply. If the voter's term is higher, enters that term and asks again at once. The retries terminate,
    /// because some node's term must have risen each time.
    pub(crate) fn on_pre_vote_reply(&mut self, from: NodeId, reply: PreVoteReply) {
        let RoleState::PreCandidate { ballot, votes, follows_crash } = &mut self.role else { return };
        if reply.ballot != *ballot {
            return;
        }
        if !reply.granted && reply.promised.round >= reply.ballot.round {
            // Right after a crash, a higher term is another voter's election. A campaign above it would depose the
            // winner, and then lose to the winner's no-op.
            if *follows_crash {
                return;
            }
            self.advance_term(reply.promised.round);
            return self.send_pre_votes();
        }
        votes.record(from, reply.granted);
        match votes.result(self.membership.quorums().for_elections(self.config.write_quorum)) {
            VoteResult::Won => self.campaign(false, None),
            VoteResult::Lost => self.become_follower(None),
            VoteResult::Pending => {}
        }
    }

    /// The receiver of RequestVote (paper figure 2): grants one vote per term, to a log that is up to date.
    pub(crate) fn on_request_vote(&mut self, from: NodeId, request: RequestVote) {
        if !self.admits_vote_request(from, &request) {
            return;
        }
        if request.ballot.round < self.ballot.round {
            return self.send_nack(from, request.ballot);
        }
        if request.ballot.round > self.ballot.round {
            self.advance_term(request.ballot.round);
        }
        if self.ballot.node == NodeId::NONE && self.is_up_to_date(request.last) {
            self.set_ballot(request.ballot);
        }
        self.count_refusal(request.last);
        let granted = self.ballot == request.ballot;
        self.send_durable(from, Message::Vote(Vote { ballot: request.ballot, granted }));
    }

    /// Returns whether the paper's rules get to see the request. A voter may ignore any message, so these restrictions
    /// cannot harm safety.
    fn admits_vote_request(&mut self, from: NodeId, request: &RequestVote) -> bool {
        if request.ballot.node != from {
            return false;
        }
        self.defer_to_unknown_voter(from, request);
        if request.ballot.round < self.ballot.round {
            return true;
        }
        if let Some(transferred) = request.transferred_from.filter(|ballot| self.ballot.round <= ballot.round) {
            // In a later term that leader may have been elected again, and rely on new grants.
            self.guard.lease_grant.release(transferred.node, self.now);
        }
        let deposes_leader = request.ballot.round > self.ballot.round && self.hears_leader();
        request.ballot == self.ballot || self.guard.may_vote_for(from, request.forced, deposes_leader, self.now)
    }

    pub(crate) fn on_vote(&mut self, from: NodeId, vote: Vote) {
        if vote.ballot == self.ballot {
            self.count_vote(from, vote.granted);
        }
    }

    /// Counts this node's own vote once it is durable and no lease grant blocks it.
    pub(crate) fn count_own_vote(&mut self) {
        if self.persisted >= self.ballot_write && self.guard.may_vote_for_itself(self.now) {
            self.count_vote(self.config.node, true);
        }
    }

    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let RoleState::Candidate { votes, .. } = &mut self.role else { return };
        votes.record(from, granted);
        match votes.result(self.membership.quorums().for_elections(self.config.write_quorum)) {
            VoteResult::Won => self.become_leader(),
            VoteResult::Lost => self.become_follower(None),
            VoteResult::Pending => {}
        }
    }

    /// Enters the term of a node that has rejected this node's ballot.
    pub(crate) fn on_nack(&mut self, nack: Nack) {
        let owns_ballot = matches!(self.role, RoleState::Candidate { .. } | RoleState::Leader(_));
        if owns_ballot && nack.ballot == self.ballot && nack.promised.round > self.ballot.round {
            self.advance_term(nack.promised.round);
        }
    }

    /// Tells the sender of a message that its term is over.
    pub(crate) fn send_nack(&mut self, to: NodeId, rejected: Ballot) {
        let nack = Nack { ballot: rejected, promised: self.ballot };
        self.send_after(to, self.ballot_write, Message::Nack(nack));
    }

    /// Becomes leader and appends a no-op. Only an entry of the leader's own term can be committed by counting copies,
    /// and that commits all earlier entries (paper §5.4.2).
    fn become_leader(&mut self) {
        let RoleState::Candidate { votes, .. } = &self.role else { return };
        assert!(self.ballot.node == self.config.node, "leads in a ballot of {}", self.ballot.node);
        assert!(self.follower.leader.is_none(), "two leaders in term {}", self.ballot.round);
        let next_index = self.log.last_index().next();
        let mut peers = self.first_peers(next_index);
        for voter in votes.granted() {
            if let Some(progress) = peers.get_mut(&voter) {
                progress.has_responded = true;
            }
        }
        self.guard.timer.record_victory(self.now);
        self.refusals = 0;
        self.role = RoleState::Leader(Box::new(Leader {
            peers,
            activity: QuorumActivity::new(self.now),
            reads: ReadQueue::default(),
            lease: Lease::new(
                &self.config.timing,
                self.config.node,
                self.membership.quorums().for_writes(self.config.write_quorum),
            ),
            term_start: next_index,
            heartbeat_at: self.now,
            heartbeat_due: false,
            commit_notice: CommitNotice::default(),
            persisted_index: self.log.persisted_index(),
            uncommitted: Default::default(),
            uncommitted_bytes: 0,
            transfer: None,
        }));
        self.follower.leader = Some(self.config.node);
        self.append_entry(Payload::Noop, LogTime::default());
    }

    /// Enters a higher term, whose leader is not known yet.
    pub(crate) fn advance_term(&mut self, term: u64) {
        self.become_follower(None);
        self.guard.timer.forget_leader();
        self.set_ballot(Ballot::new(term, NodeId::NONE));
    }

    /// Follows the sender of a message that only a leader sends, or rejects it if its term is over.
    pub(crate) fn accept_leader(&mut self, from: NodeId, ballot: Ballot) -> bool {
        if ballot.node != from {
            return false;
        }
        if ballot.round < self.ballot.round {
            self.send_nack(from, ballot);
            return false;
        }
        if ballot.round > self.ballot.round {
            self.advance_term(ballot.round);
        }
        // Two leaders would have had a quorum in one term, so a voter voted twice (paper §5.2, Election Safety).
        let known = self.follower.leader.unwrap_or(from);
        assert!(known == from, "two leaders in term {}: {known} and {from}", ballot.round);
        self.follower.leader = Some(from);
        self.become_follower(Some(from));
        self.refusals = 0;
        self.guard.record_leader(from, self.now);
        true
    }

    /// Stops leading or campaigning. `leader` is the node to follow, if known.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>) {
        if matches!(&self.role, RoleState::Follower { leader: current } if *current == leader) {
            return;
        }
        let previous = std::mem::replace(&mut self.role, RoleState::Follower { leader });
        self.peers_changed = true;
        if matches!(previous, RoleState::Leader(_)) {
            self.guard.timer.rearm(self.now);
        }
    }

    /// Returns whether there is a working leader: this node has heard from it, or leads itself and hears from a quorum.
    pub(crate) fn hears_leader(&self) -> bool {
        match &self.role {
            RoleState::Leader(leader) => !self.has_lost_quorum(leader),
            _ => self.guard.timer.hears_leader(self.now),
        }
    }

    /// Checks the election restriction (paper §5.4.1): the candidate's log ends in a later term than this node's log,
    /// or in the same term and is not shorter.
    pub(crate) fn is_up_to_date(&self, last: LogId) -> bool {
        let own = self.log.last();
        (last.ballot.round, last.index) >= (own.ballot.round, own.index)
    }
}
