//! How the leader changes: a node proposes itself in a slot, like any other value.
//!
//! The leader of a slot is a function of the decided log, so all nodes agree on it whatever their timers say. Commands
//! are decided while a claim is in progress, while two claims compete, and without any leader. A node claims the
//! leadership only to return to the fast path:
//!
//! - if it has no leader, and a majority of the voters has none either. So one bad link does not change the leader.
//! - on request, for example of a [slow leader](engine_core::REPLACE_SLOW_LEADER).

use std::cmp::Reverse;

use consensus_api::{Ballot, Epoch, LogIndex, LogTime, MonoTime, NodeId, Payload};

use crate::QuePaxaProtocol;
use crate::message::Body;
use crate::proposal::Value;
use crate::proposer::Proposer;
use crate::replication::Leader;

/// This node's attempts to lead the next epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Election {
    // Since when a majority is known to have no leader.
    leaderless_since: Option<MonoTime>,
    // Until when a claim that loses its slot is repeated.
    campaigns_until: MonoTime,
    // The slot of the last claim.
    slot: LogIndex,
    // Until then, this node leaves the leadership to the others, because it was told to step down.
    abstains_until: MonoTime,
    // Until then, a suspicion sends no heartbeats of its own.
    announced_until: MonoTime,
}

impl QuePaxaProtocol {
    /// Returns the value that makes a process the leader of the next epoch.
    pub(crate) fn claim_of(&self, node: NodeId, boot: u64) -> Value {
        let epoch = Epoch { ballot: Ballot::new(self.log.epoch().round + 1, node), boot };
        Value { log_time: LogTime::default(), payload: Payload::Leader(epoch) }
    }

    /// Returns this node's claim if the claim waits for a later slot. It then takes every slot that the node starts.
    ///
    /// A slot is the slowest while there is no leader. A claim behind the node's backlog would wait for all those slots, and
    /// again after each loss. The commands that give way are retried, as after any lost slot.
    pub(crate) fn claim_ahead_of_backlog(&self, slot: LogIndex) -> Option<Value> {
        let is_waiting = slot < self.election.slot && self.may_lead() && self.followed().is_none();
        is_waiting.then(|| self.claim_of(self.config.node, self.config.boot))
    }

    pub(crate) fn may_lead(&self) -> bool {
        self.leader.is_none() && self.is_voter() && !self.is_disk_stalled
    }

    /// Returns whether a claim of this node is undecided.
    pub(crate) fn is_campaigning(&self) -> bool {
        self.election.slot > self.log.decided_through()
    }

    /// Claims the leadership. The leader is asked to propose the claim too, since it would win every slot under load.
    pub(crate) fn campaign(&mut self) {
        if self.may_lead() {
            self.election.campaigns_until = self.now + self.config.timing.election_timeout;
            self.followed().into_iter().for_each(|leader| self.send(leader, Body::Claim(self.config.boot)));
        }
    }

    pub(crate) fn check_election_timer(&mut self) {
        if self.leader.is_some() {
            return;
        }
        let is_leaderless = self.may_lead() && self.is_leaderless() && !self.is_catching_up();
        self.election.leaderless_since = is_leaderless.then(|| self.election.leaderless_since.unwrap_or(self.now));
        let is_due = self.now >= self.election_deadline() || self.now < self.election.campaigns_until;
        if is_due && !self.is_campaigning() && self.may_lead() && self.can_propose() {
            self.election.slot = self.propose_in_free_slot(self.claim_of(self.config.node, self.config.boot));
        }
    }

    /// Returns when this node claims a leadership that no node has. The voters take turns, by priority and then by id,
    /// which saves them competing.
    pub(crate) fn election_deadline(&self) -> MonoTime {
        let Some(since) = self.election.leaderless_since.filter(|_| !self.is_campaigning() && self.can_propose())
        else {
            return MonoTime::NEVER;
        };
        let config = self.log.config();
        let order = |node: NodeId| (Reverse(config.priority(node)), node);
        let before = config.voters.iter().filter(|voter| order(**voter) < order(self.config.node)).count();
        let turn = since + self.delay.get().min(self.config.timing.heartbeat_interval) * before as u32;
        turn.max(self.election.abstains_until)
    }

    /// Begins the epoch of the first undecided slot. Everything that was proposed above its start is void.
    pub(crate) fn enter_epoch(&mut self) {
        let (me, epoch) = (self.config.node, self.log.epoch());
        self.complete_commands();
        (self.proposer, self.election, self.leader) = (Proposer::default(), Election::default(), None);
        self.learner.end_epoch();
        self.displaced.clear();
        if self.is_member() {
            self.commands.resend_where(|_| true);
        } else {
            self.commands.remove_where(|_| true);
            self.fence_wait = None;
        }
        self.observe_epoch(epoch);
        let is_named =
            self.log.members().epoch == Some(Epoch { ballot: Ballot::new(epoch.round, me), boot: self.config.boot });
        if is_named && epoch == self.ballot && self.is_voter() {
            self.leader = Some(Leader::new(me, self.log.config(), self.log.decided_through().next(), self.now));
            self.heartbeat_at = self.now;
        }
        self.activate_config();
    }

    /// Stops waiting for the leader, and tells the peers. The claims have [turns](Self::election_deadline) of their own.
    pub(crate) fn suspect_leader(&mut self) {
        if self.followed().is_some() {
            self.leader_expires_at = self.now;
            // After a false hint, the leader replies to the heartbeat and is suspected again, which must not send the next one.
            if self.now >= self.election.announced_until {
                self.heartbeat_at = self.now;
                self.election.announced_until = self.now + self.config.timing.heartbeat_interval;
            }
        }
    }

    /// Steps down so that another node leads. Without the wait, the first voter in the order would succeed itself.
    pub(crate) fn on_step_down(&mut self) {
        self.election.abstains_until = self.now + self.config.timing.election_timeout;
        self.step_down();
    }

    /// Stops leading for the rest of the epoch, and tells the peers.
    pub(crate) fn step_down(&mut self) {
        if self.leader.take().is_some() {
            self.commands.resend_where(|_| true);
            self.heartbeat_at = self.now;
        }
    }
}
