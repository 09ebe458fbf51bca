//! Decides when a node may campaign or vote, apart from the rules of its protocol.
//!
//! The papers let any node start an election at any time. That is safe, but it disturbs a working leader, and it would
//! break leases. Raft and Multi-Paxos share the restrictions below, so a comparison measures the protocols.
//!
//! | a node does not | while | source |
//! | --- | --- | --- |
//! | campaign | its [election timer](crate::detector) runs, unless the campaign is forced | Raft paper §5.2 |
//! | campaign | its disk is stalled, since it could not lead | |
//! | vote or pre-vote for another node | it hears a leader, unless the campaign is forced | Raft thesis §4.2.3, §9.6 |
//! | vote or pre-vote, even for itself | its [lease grant](crate::lease) to another node is valid | Raft thesis §6.4.1 |
//!
//! A forced election succeeds despite the leases. The leader steps down if the request reaches it. In case the request
//! does not, the other voters grant no more leases, and the candidate waits until the existing grants have expired.

use std::time::Duration;

use consensus_api::{
    Ballot, EngineConfig, EngineOption, EngineOptions, Leadership, MonoTime, NodeId, OptionValue, Timing,
};

use crate::detector::FailureDetector;
use crate::lease::LeaseGrant;

/// Overrides [`Timing::pre_vote`]. A protocol with elections lists it among its options.
pub const PRE_VOTE: EngineOption = EngineOption::optimisation(
    "pre-vote",
    "A node campaigns only if a quorum would vote for it, so that it does not disturb a working leader.",
);

/// Overrides [`Timing::check_quorum`]. A protocol with elections lists it among its options.
pub const CHECK_QUORUM: EngineOption = EngineOption::optimisation(
    "check-quorum",
    "A leader without a quorum steps down, and a voter that hears a leader votes for no other node.",
);

/// Returns `timing`, overridden by the options that are set.
pub(crate) fn timing_with(timing: Timing, options: &EngineOptions) -> Timing {
    let is_on = |option, otherwise| options.given(option).map_or(otherwise, |value| value == OptionValue::Bool(true));
    timing.with(|timing| {
        timing.pre_vote = is_on(&PRE_VOTE, timing.pre_vote);
        timing.check_quorum = is_on(&CHECK_QUORUM, timing.check_quorum);
    })
}

/// A node's election timer, its lease grant and the state of its disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ElectionGuard {
    /// The election timer. The protocol reports its ballots, its campaigns and the messages of its leader to it.
    pub timer: FailureDetector,
    /// The lease grant that this node has given to leaders.
    pub lease_grant: LeaseGrant,
    node: NodeId,
    pre_vote: bool,
    check_quorum: bool,
    is_disk_stalled: bool,
}

impl ElectionGuard {
    /// Creates the guard of a node that has just started, and starts its timer.
    pub fn new(config: &EngineConfig, lease_grant: LeaseGrant, now: MonoTime) -> ElectionGuard {
        ElectionGuard {
            timer: FailureDetector::new(&config.timing, config.seed, now),
            lease_grant,
            node: config.node,
            pre_vote: config.timing.pre_vote,
            check_quorum: config.timing.check_quorum,
            is_disk_stalled: false,
        }
    }

    /// Records a [`ProtocolInput::DiskStalled`](consensus_api::ProtocolInput::DiskStalled).
    pub fn set_disk_stalled(&mut self, is_stalled: bool) {
        self.is_disk_stalled = is_stalled;
    }

    /// Records a [`ProtocolInput::SuspectLeader`](consensus_api::ProtocolInput::SuspectLeader). During a lease grant the
    /// timer keeps its random deadline, or all voters would campaign together when their grants expire.
    pub fn suspect_leader(&mut self, campaigns: bool, now: MonoTime) {
        self.timer.forget_leader();
        if campaigns && self.may_vote_for_itself(now) {
            self.timer.expire(now);
        }
    }

    /// Records a pre-vote for `requested` at a node with this leadership. A leader asks for a later round only after it
    /// has stepped down, so its followers no longer protect it.
    pub fn record_pre_vote(&mut self, requested: Ballot, current: Leadership) {
        if current.leader == Some(requested.node) && requested.round > current.ballot.round {
            self.timer.forget_leader();
        }
    }

    /// Returns whether this node may start a campaign, forced or not.
    pub fn may_campaign(&self) -> bool {
        !self.is_disk_stalled
    }

    /// Returns whether the election timeout has expired, and this node may vote for itself.
    pub fn is_election_due(&self, now: MonoTime) -> bool {
        self.timer.suspects(now) && self.may_vote_for_itself(now)
    }

    /// Returns when the election timeout expires, but no earlier than the lease grant.
    pub fn election_deadline(&self) -> MonoTime {
        self.timer.deadline().max(self.lease_grant.expires_at())
    }

    /// Returns whether a candidate may count its own vote.
    pub fn may_vote_for_itself(&self, now: MonoTime) -> bool {
        !self.lease_grant.blocks_vote_for(self.node, now)
    }

    /// Returns whether this node may grant a pre-vote. `has_leader` says whether it knows a working leader.
    pub fn may_pre_vote_for(&self, candidate: NodeId, has_leader: bool, now: MonoTime) -> bool {
        let protects_leader = has_leader && (self.pre_vote || self.check_quorum);
        !protects_leader && !self.lease_grant.blocks_vote_for(candidate, now)
    }

    /// Returns whether this node may vote for `candidate`. `has_leader` says whether the vote would depose a working
    /// leader. If the result is false, ignore the request: a denial would be final, while the candidate repeats its
    /// request.
    pub fn may_vote_for(&mut self, candidate: NodeId, is_forced: bool, has_leader: bool, now: MonoTime) -> bool {
        if self.lease_grant.blocks_vote_for(candidate, now) {
            if is_forced {
                self.lease_grant.suspend(now);
            }
            return false;
        }
        is_forced || !(has_leader && self.check_quorum)
    }

    /// Returns the extra timeout that lets a forced election outlast the lease grants that exist when it begins.
    pub fn extra_timeout(&self, is_forced: bool, now: MonoTime) -> Duration {
        if is_forced { self.lease_grant.duration(now) } else { Duration::ZERO }
    }

    /// Records a message from the leader: restarts the timer, and renews the lease grant.
    pub fn record_leader(&mut self, leader: NodeId, now: MonoTime) {
        self.timer.record_contact(now);
        self.lease_grant.grant(leader, now);
    }
}
