//! Notices that a leader hears no quorum, long before the leader steps down. This module reads no clock.
//!
//! If an engine [appends at any node](consensus_api::EngineInfo::appends_at_any_node), the other nodes serve meanwhile. So
//! the leader's clients should move after one missed heartbeat. The silence is only a hint for them, and the engine does
//! not learn of it.
//!
//! ```text
//!   a quorum was heard ── a heartbeat interval ──▶ overdue ── the margin ──▶ silent
//! ```
//!
//! The margin starts when the leader notices that the replies are overdue, so a stall of the leader does not count. A
//! false hint costs each client two handshakes, so the margin is at least twice the longest recent delay.

use std::time::Duration;

use consensus_api::{Membership, MonoTime, NodeId, Timing};

/// The replies are overdue after this many heartbeat intervals. The margin is at least the second number.
const OVERDUE_INTERVALS: f64 = 1.1;
const MARGIN_INTERVALS: f64 = 0.4;
/// The time in which a raised margin halves.
const HALF_LIFE: Duration = Duration::from_secs(10);

pub(crate) struct QuorumSilence {
    timing: Timing,
    /// The peers that were heard since the last quorum.
    heard: Vec<NodeId>,
    state: State,
    /// The margin after the last late quorum, and the time of that quorum.
    raised_margin: (Duration, MonoTime),
}

#[derive(Clone, Copy)]
enum State {
    Off,
    Heard { due: MonoTime },
    Overdue { since: MonoTime, due: MonoTime },
    Silent { since: MonoTime },
}

impl QuorumSilence {
    pub(crate) fn new(timing: Timing) -> QuorumSilence {
        QuorumSilence { timing, heard: Vec::new(), state: State::Off, raised_margin: Default::default() }
    }

    /// Starts or ends the observation, after a change of the role.
    pub(crate) fn restart(&mut self, is_on: bool, now: MonoTime) {
        self.heard.clear();
        self.state = if is_on { State::Heard { due: now + self.timing.election_timeout } } else { State::Off };
    }

    pub(crate) fn on_message(&mut self, from: NodeId) {
        if !matches!(self.state, State::Off) && !self.heard.contains(&from) {
            self.heard.push(from);
        }
    }

    /// Returns when [`QuorumSilence::check`] must be called next.
    pub(crate) fn deadline(&self) -> MonoTime {
        match self.state {
            State::Heard { due } | State::Overdue { due, .. } => due,
            State::Off | State::Silent { .. } => MonoTime::NEVER,
        }
    }

    /// Returns whether the quorum is silent.
    pub(crate) fn check(&mut self, me: NodeId, members: &Membership, now: MonoTime) -> bool {
        self.state = match self.state {
            State::Off => State::Off,
            _ if members.quorums().reached(|node| node == me || self.heard.contains(&node)) => self.on_quorum(now),
            State::Heard { due } if now >= due => State::Overdue { since: now, due: now + self.margin(now) },
            State::Overdue { since, due } if now >= due => State::Silent { since },
            unchanged => unchanged,
        };
        matches!(self.state, State::Silent { .. })
    }

    fn on_quorum(&mut self, now: MonoTime) -> State {
        if let State::Overdue { since, .. } | State::Silent { since } = self.state {
            self.raised_margin = (self.margin(now).max(2 * now.since(since)), now);
        }
        self.heard.clear();
        State::Heard { due: now + self.timing.heartbeat_interval.mul_f64(OVERDUE_INTERVALS) }
    }

    fn margin(&self, now: MonoTime) -> Duration {
        let (raised, at) = self.raised_margin;
        let decayed = raised.mul_f64(0.5_f64.powf(now.since(at).div_duration_f64(HALF_LIFE)));
        decayed.max(self.timing.heartbeat_interval.mul_f64(MARGIN_INTERVALS))
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Member, StoreId};

    use super::*;

    /// Returns the milliseconds at which the quorum is silent. Node 1 of three runs at `checks`, and hears node 2 at `replies`.
    fn silent_ms(checks: impl Iterator<Item = u64>, replies: &[u64]) -> Vec<u64> {
        let member =
            |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
        let (members, mut silence) =
            (Membership::of_voters([1, 2, 3].map(member)), QuorumSilence::new(Timing::default()));
        silence.restart(true, MonoTime::default());
        let is_silent = |ms: &u64| {
            if replies.contains(ms) {
                silence.on_message(NodeId(2));
            }
            silence.check(NodeId(1), &members, MonoTime::from_micros(ms * 1000))
        };
        checks.filter(is_silent).collect()
    }

    #[test]
    fn a_delay_that_recurs_gives_only_one_hint() {
        assert_eq!(silent_ms(0..400, &[0, 50, 150, 250, 350]), Vec::from_iter(125..150));
    }

    #[test]
    fn a_stall_of_the_leader_gives_no_hint() {
        assert!(silent_ms((0..45).chain(300..350), &[0, 302]).is_empty());
    }
}
