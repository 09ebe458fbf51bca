//! When a follower replaces a leader that is alive.
//!
//! The paper ranks the nodes by their measured speed as leaders, and tries each node to find it out. Here heartbeats
//! measure every node's [`LeaderScore`] without such a trial. A follower claims the leadership if, for a while, it reaches
//! more voters than the leader does, or it reaches as many and is much faster. It is faster if it would give the voters
//! a third of their latency, or if its hedges keep deciding its commands before the leader does. It never replaces a
//! leader with a higher priority.
//!
//! The [rule that all engines share](engine_core::REPLACE_SLOW_LEADER) applies too, but does not suffice. A leader on a full
//! link can stay under that rule, although it no longer expires leases in time.
//!
//! **Why leadership settles.** Each change by score goes to a node that is strictly better in one order, which all
//! nodes share. Won hedges are only one node's view, so each claim also doubles the wait of that node's next claim.

use std::time::Duration;

use consensus_api::{Ballot, MonoTime};

use crate::QuePaxaProtocol;
use crate::hedging::HedgesWon;
use crate::message::LeaderScore;

/// A node is much faster if its latency is lower both by this factor and by this difference.
const FASTER_FACTOR: u32 = 3;
const FASTER_DIFFERENCE: Duration = Duration::from_millis(10);

/// A score must be better for this many election timeouts. A node that restarts does not connect to all peers at once.
const BETTER_TIMEOUTS: u32 = 4;

/// Hedges must win this many times in a row, over this many heartbeat intervals. One short pause does not suffice.
const HEDGES_WON_MIN: u32 = 8;
const HEDGES_WON_INTERVALS: u32 = 2;

const DOUBLINGS_MAX: u32 = 7;
/// The doublings are forgotten after this many election timeouts without a claim: twice the maximum wait.
const FORGET_AFTER_TIMEOUTS: u32 = (2 * BETTER_TIMEOUTS) << DOUBLINGS_MAX;

/// How this node compares with the leader, and how often it has replaced a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Replacement {
    // The score in the last heartbeat of a leader, and that leader's epoch.
    leader: Option<(Ballot, LeaderScore)>,
    // The first and the last of that leader's heartbeats in a row at which this node's score was better.
    better: Option<(MonoTime, MonoTime)>,
    doublings: u32,
    claimed_at: MonoTime,
}

fn is_better(own: LeaderScore, other: LeaderScore) -> bool {
    let is_much_faster =
        other.latency >= own.latency.saturating_mul(FASTER_FACTOR).max(own.latency.saturating_add(FASTER_DIFFERENCE));
    own.reached > other.reached || own.reached == other.reached && is_much_faster
}

impl QuePaxaProtocol {
    /// Compares this node with the score in a heartbeat of the leader.
    pub(crate) fn observe_leader_score(&mut self, score: Option<LeaderScore>) {
        // A leader with a slow disk delays its own clients, even if the other disks are a majority.
        let own = self.score.map(|own| LeaderScore { latency: own.latency.max(self.disk.median_latency()), ..own });
        let state = &mut self.replacement;
        let is_same_leader = state.leader.is_some_and(|(epoch, _)| epoch == self.ballot);
        let since = state.better.filter(|_| is_same_leader).map_or(self.now, |(since, _)| since);
        state.better = own.zip(score).is_some_and(|(own, other)| is_better(own, other)).then_some((since, self.now));
        state.leader = score.map(|score| (self.ballot, score));
    }

    /// Claims the leadership if this node should replace the leader.
    pub(crate) fn check_replacement(&mut self) {
        if self.replacement.better.is_none() && self.commands.hedges_won.is_none() {
            return;
        }
        let forget_after = self.config.timing.election_timeout.saturating_mul(FORGET_AFTER_TIMEOUTS);
        if self.now.since(self.replacement.claimed_at) >= forget_after {
            self.replacement.doublings = 0;
        }
        if self.may_replace_leader() && self.has_been_better() {
            let doublings = (self.replacement.doublings + 1).min(DOUBLINGS_MAX);
            self.replacement = Replacement { better: None, doublings, claimed_at: self.now, ..self.replacement };
            self.commands.hedges_won = None;
            self.campaign();
        }
    }

    /// Suppose that the link between nodes 1 and 3 is cut, and that both have clients. Each wins its hedges while the
    /// other leads. So a node must hear the leader, and must reach as many voters.
    fn may_replace_leader(&self) -> bool {
        let (Some(leader), Some((epoch, score))) = (self.followed(), self.replacement.leader) else { return false };
        let config = self.log.config();
        self.options.replace_slow_leader
            && epoch == self.ballot
            && self.score.is_some_and(|own| own.reached >= score.reached)
            && config.priority(self.config.node) >= config.priority(leader)
            && self.may_lead()
            && !self.is_catching_up()
    }

    fn has_been_better(&self) -> bool {
        let timing = &self.config.timing;
        let lasts = |first: MonoTime, last: MonoTime, unit: Duration, count: u32| {
            last.since(first) >= unit.saturating_mul(count << self.replacement.doublings)
        };
        let keep_winning = |won: HedgesWon| {
            won.count >= HEDGES_WON_MIN
                && lasts(won.first_at, won.last_at, timing.heartbeat_interval, HEDGES_WON_INTERVALS)
        };
        self.commands.hedges_won.is_some_and(keep_winning)
            || self
                .replacement
                .better
                .is_some_and(|(first, last)| lasts(first, last, timing.election_timeout, BETTER_TIMEOUTS))
    }
}
