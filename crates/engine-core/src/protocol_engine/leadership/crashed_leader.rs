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
//! then by id. A turn is as long as an election, as measured by the probes.
//!
//! On a busy machine the turns can still overlap, so that the vote splits or a late candidate deposes the winner. A voter
//! without a leader therefore keeps taking turns, each twice as long as the last, until an election timeout has passed.

use std::cmp::Reverse;
use std::time::Duration;

use consensus_api::{EngineOption, Leadership, MonoTime, NodeId, Protocol, ProtocolInput, SeededRandom};

use crate::ProtocolEngine;

/// The option that every [`ProtocolEngine`] declares. If it is off, only a timeout starts an election.
pub const CRASH_HINTS: EngineOption = EngineOption::optimisation(
    "crash-hints",
    "The followers elect a new leader at once if the network reports that the leader's process has ended.",
);

/// A turn includes one part in this many of a heartbeat interval, since a busy machine delays any thread.
const MARGINS_PER_HEARTBEAT: u32 = 10;

/// A follower's suspicion that its leader has crashed. It ends if that leader reports, or after an election timeout.
/// A transfer and a new era end it too, because a turn would compete with the chosen successor.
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
    length: Duration,
    /// The number of voters that take turns.
    count: u32,
    /// The round of this node's ballot when `next_at` was set.
    round: u64,
}

impl Turns {
    /// Returns whether this node's turn has come, and schedules the next turn.
    fn take(&mut self, round: u64, seed: u64, now: MonoTime) -> bool {
        if std::mem::replace(&mut self.round, round) != round {
            // An election has begun, and gets the time to finish. The wait is random (Raft paper §5.2): with fixed waits, two
            // candidates whose turns have met once could meet in every round.
            let length_us = u64::try_from(self.length.as_micros()).unwrap_or(u64::MAX);
            self.next_at = now + self.length + Duration::from_micros(SeededRandom::new(seed ^ round).below(length_us));
        }
        let is_due = now >= self.next_at;
        if is_due {
            self.next_at = now + self.length.saturating_mul(self.count);
            self.length = self.length.saturating_mul(2);
        }
        is_due
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    pub(crate) fn on_crash_hint(&mut self, peer: NodeId) {
        // Without a pre-vote, one node's election deposes the leader.
        let is_enabled = self.config.options.is_on(&CRASH_HINTS) && self.config.timing.pre_vote;
        let is_new = self.suspicion.is_none_or(|suspicion| self.has_successor(&suspicion));
        if is_enabled && is_new && self.leadership.leader == Some(peer) && !self.is_leader() {
            self.suspicion =
                Some(Suspicion { leader: peer, round: self.leadership.ballot.round, since: self.now, turns: None });
            self.probe_voters(false, |_| true);
        }
        self.step_protocol(ProtocolInput::Tick);
    }

    /// Continues or ends a suspicion. Runs after each step, because messages that the leader sent before its crash may
    /// arrive after the hint.
    pub(crate) fn check_suspicion(&mut self) {
        let Some(mut suspicion) = self.suspicion.take() else { return };
        let Suspicion { leader, since, .. } = suspicion;
        if self.now.since(since) >= self.config.timing.election_timeout || self.has_reported(leader, since) {
            return;
        }
        if self.has_successor(&suspicion) {
            // If this node is deposed within its round, it takes its turn at once. Its followers vote for no other node until
            // they see its pre-vote.
            if let Some(turns) = suspicion.turns.as_mut().filter(|_| self.is_leader()) {
                turns.next_at = self.now;
            }
            self.suspicion = Some(suspicion);
            return;
        }
        suspicion.turns = suspicion.turns.or_else(|| self.plan_turns(&suspicion));
        let (round, seed) = (self.leadership.ballot.round, self.config.seed);
        let campaigns = suspicion.turns.as_mut().is_some_and(|turns| turns.take(round, seed, self.now));
        self.suspicion = Some(suspicion);
        self.protocol.step(self.now, ProtocolInput::SuspectLeader { leader, campaigns });
        self.follow_leadership();
    }

    /// Returns whether this node knows a leader that was elected after the suspected leader.
    fn has_successor(&self, suspicion: &Suspicion) -> bool {
        let Leadership { leader, ballot, .. } = self.leadership;
        leader.is_some_and(|leader| (leader, ballot.round) != (suspicion.leader, suspicion.round))
    }

    /// Returns this node's turns, once an election quorum has responded to the suspicion's probes.
    fn plan_turns(&self, suspicion: &Suspicion) -> Option<Turns> {
        let Suspicion { leader, round, since, .. } = *suspicion;
        let (me, members) = (self.config.node, self.protocol.status().membership);
        let quorums = members.quorums().for_elections(self.config.write_quorum);
        if !quorums.reached(|node| node == me || self.has_reported(node, since)) {
            return None;
        }
        let others = || members.all_voters().filter(|voter| *voter != leader);
        let order = |node| (Reverse(members.priority(node)), node);
        let syncs = others().filter_map(|voter| Some(self.current_report(voter)?.disk_latency));
        let (round_trip, sync) = (self.now.since(since), syncs.fold(self.disk.median_latency(), Duration::max));
        let margin = (self.config.timing.heartbeat_interval / MARGINS_PER_HEARTBEAT).max(Duration::from_micros(1));
        // The hint of another voter may be a round trip later. Its pre-vote, its write and its request follow.
        let length = 3 * round_trip + 2 * sync + margin;
        // The casts are exact: numbers of members. A learner may know no other voter, and its next turn must still be later.
        let (position, count) =
            (others().filter(|voter| order(*voter) < order(me)).count() as u32, others().count().max(1) as u32);
        Some(Turns { next_at: self.now + round_trip / 2 + length * position, length, count, round })
    }

    pub(crate) fn suspicion_deadline(&self) -> MonoTime {
        let turns =
            self.suspicion.filter(|suspicion| !self.has_successor(suspicion)).and_then(|suspicion| suspicion.turns);
        turns.map_or(MonoTime::NEVER, |turns| turns.next_at)
    }
}
