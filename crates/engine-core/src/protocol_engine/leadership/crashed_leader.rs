//! Replaces a leader whose process has crashed, without waiting for the election timeout.
//!
//! ```text
//!   hint ──▶ suspect the leader, probe the voters ──a quorum reports──▶ pre-vote, in turn with the other voters
//!                          └──the leader reports──▶ the hint was false
//! ```
//!
//! A transport gets its evidence only when it sends. So the probes ask each voter to probe too, which gives that voter a
//! hint of its own. No node believes the hint of another node, and a pre-vote needs a quorum that suspects the leader.
//! A false hint at one node therefore deposes no leader.
//!
//! All followers get their hints at about the same time, and would split the vote. So they take turns, by priority and
//! then by id. A turn is as long as an election, as measured by the probes. If the turns elect no leader, the timeout does.

use std::cmp::Reverse;
use std::time::Duration;

use consensus_api::{EngineOption, MonoTime, NodeId, Protocol, ProtocolInput};

use crate::ProtocolEngine;

/// The option that every [`ProtocolEngine`] declares. If it is off, only a timeout starts an election.
pub const CRASH_HINTS: EngineOption = EngineOption::optimisation(
    "crash-hints",
    "The followers elect a new leader at once if the network reports that the leader's process has ended.",
);

/// A turn includes one part in this many of a heartbeat interval, since a busy machine delays any thread.
const MARGINS_PER_HEARTBEAT: u32 = 10;
/// The first turn of the voter with the best log may come before the hints of the others.
const TURNS_MAX: u32 = 3;

/// A follower's suspicion that its leader has crashed. It ends with the leader's round, or after an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Suspicion {
    leader: NodeId,
    round: u64,
    since: MonoTime,
    /// `None` until an election quorum has reported.
    turns: Option<Turns>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Turns {
    next_at: MonoTime,
    interval: Duration,
    left: u32,
}

impl<P: Protocol> ProtocolEngine<P> {
    pub(crate) fn on_crash_hint(&mut self, peer: NodeId) {
        // Without a pre-vote, one node's election deposes the leader.
        let is_enabled = self.config.options.is_on(&CRASH_HINTS) && self.config.timing.pre_vote;
        if is_enabled && self.suspicion.is_none() && self.leadership.leader == Some(peer) && !self.is_leader() {
            self.suspicion =
                Some(Suspicion { leader: peer, round: self.leadership.ballot.round, since: self.now, turns: None });
            self.probe_voters(&Vec::from_iter(self.protocol.status().membership.all_voters()));
        }
        self.step_protocol(ProtocolInput::Tick);
    }

    /// Continues or ends a suspicion. Runs after each step, because messages that the leader sent before its crash may
    /// arrive after the hint.
    pub(crate) fn check_suspicion(&mut self) {
        let Some(mut suspicion) = self.suspicion.take() else { return };
        let Suspicion { leader, round, since, .. } = suspicion;
        let is_over = self.now.since(since) >= self.config.timing.election_timeout;
        let has_other_leader = self.leadership.leader.is_some_and(|current| current != leader);
        if is_over || has_other_leader || self.leadership.ballot.round != round || self.has_reported(leader, since) {
            return;
        }
        suspicion.turns = suspicion.turns.or_else(|| self.plan_turns(leader, since));
        let due = suspicion.turns.as_mut().filter(|turns| turns.left > 0 && self.now >= turns.next_at);
        let campaigns =
            due.map(|turns| (turns.next_at, turns.left) = (self.now + turns.interval, turns.left - 1)).is_some();
        self.suspicion = Some(suspicion);
        self.protocol.step(self.now, ProtocolInput::SuspectLeader { campaigns });
        self.follow_leadership();
    }

    /// Returns this node's turns, once an election quorum has responded to the probes that were sent at `since`.
    fn plan_turns(&self, leader: NodeId, since: MonoTime) -> Option<Turns> {
        let (me, members) = (self.config.node, self.protocol.status().membership);
        let quorums = members.quorums().for_elections(self.config.write_quorum);
        if !quorums.reached(|node| node == me || self.has_reported(node, since)) {
            return None;
        }
        let others = || members.all_voters().filter(|voter| *voter != leader);
        let order = |node| (Reverse(members.priority(node)), node);
        let syncs = others().filter_map(|voter| Some(self.reports.get(voter)?.disk_latency));
        let (round_trip, sync) = (self.now.since(since), syncs.fold(self.disk.median_latency(), Duration::max));
        // The hint of another voter may be a round trip later. Its pre-vote, its write and its request follow.
        let turn = 3 * round_trip + 2 * sync + self.config.timing.heartbeat_interval / MARGINS_PER_HEARTBEAT;
        // The casts are exact: numbers of members.
        let (before, count) =
            (others().filter(|voter| order(*voter) < order(me)).count() as u32, others().count() as u32);
        Some(Turns { next_at: self.now + round_trip / 2 + turn * before, interval: turn * count, left: TURNS_MAX })
    }

    pub(crate) fn suspicion_deadline(&self) -> MonoTime {
        let turns = self.suspicion.and_then(|suspicion| suspicion.turns).filter(|turns| turns.left > 0);
        turns.map_or(MonoTime::NEVER, |turns| turns.next_at)
    }
}
