//! Decides when a working leader moves its leadership to a better voter.
//!
//! A voter is a *candidate* while there is a [reason](Reason) to prefer it, and it is healthy:
//!
//! - it has applied the entries that were committed about an election timeout ago;
//! - its disk is not clearly slower than the disks of a write quorum of the other voters;
//! - it reaches every voter that the leader reaches, and an election quorum.
//!
//! The leader transfers its leadership once its [best](super::rank) candidate has been a candidate without interruption for
//! some election timeouts.
//!
//! **Why leadership does not oscillate.** Under fixed conditions, each move raises the leader's rank. But a preferred node may
//! keep failing, the load may move, and a delay may follow the leadership, as the queue of a full uplink does. So each move
//! starts a pause, which is four times as long as the previous pause. The voters share this [`Backoff`]; otherwise each would
//! begin with the shortest pause. Each reason has its own series, so that a restless load does not delay an operator's choice.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{EngineStatus, LogIndex, Membership, MonoTime, NodeId, Protocol, Timing, WriteId};

use super::health::NEGLIGIBLE;
use super::rank::{CLEARLY_SLOWER, MUCH_SLOWER, REPLACE_SLOW_LEADER};
use crate::ProtocolEngine;
use crate::detector::LATENCY_SAMPLES;
use crate::probe::Backoff;

/// The leader's checks per election timeout. Each follows a heartbeat, so they need no timer.
pub(super) const CHECKS_PER_TIMEOUT: u32 = 4;
/// The number of checks for which a voter must be a candidate: ten election timeouts, which outlast a burst of load.
const WAIT_CHECKS: u32 = 10 * CHECKS_PER_TIMEOUT;
/// A check counts this many times while the leader is much slower than the candidate.
const URGENT_FACTOR: u32 = 5;
/// A smaller gain in latency does not repay the pause of a transfer.
const GAIN_PERCENT_MIN: u32 = 15;
/// The pause after a first move, in election timeouts, and the factor by which each further move lengthens it.
const FIRST_PAUSE_TIMEOUTS: u32 = 8;
const PAUSE_GROWTH: u32 = 4;
/// The pause grows up to this move, to 2,048 election timeouts.
const TRANSFERS_MAX: u32 = 5;
pub(super) const PAUSE_TIMEOUTS_MAX: u32 = FIRST_PAUSE_TIMEOUTS * PAUSE_GROWTH.pow(TRANSFERS_MAX - 1);
/// A series of moves has ended once no move has followed for this many times the last pause.
const SERIES_PAUSES: u32 = 8;
/// Multi-Paxos needs three round trips for a transfer: for its open slots, to confirm them, and for `TimeoutNow`.
const TRANSFER_ROUND_TRIPS: u32 = 3;

/// Why a voter should lead instead of the leader. The values are positions in [`Report::backoffs`](crate::probe::Report).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The leader's disk is much slower than the voter's disk, and than the disks of a write quorum.
    SlowDisk,
    /// The voter has a higher priority.
    Priority,
    /// The voter has the leader's priority, and a score that is both 15 % and 5 ms lower. The move is a [trial](super::trial).
    Latency,
}

/// A voter that should lead, and until when the transfer to it may continue.
pub(super) type BetterLeader = (NodeId, MonoTime);

/// Returns whether the change from one latency to the other repays a transfer.
pub(super) fn is_clear_gain(from: Duration, to: Duration) -> bool {
    from.saturating_sub(to) >= (from / 100 * GAIN_PERCENT_MIN).max(NEGLIGIBLE)
}

/// A node's candidates while it leads, and the recent moves that it knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Placement {
    checked_at: MonoTime,
    // For each candidate, the checks that it has waited, and the leader's last durable write when it began to wait.
    candidates: BTreeMap<NodeId, (u32, WriteId)>,
    // The commit index at the checks of the last election timeout.
    commits: VecDeque<LogIndex>,
    series: [Series; 3],
}

/// The moves for one reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Series {
    transfers: u32,
    ends_at: MonoTime,
}

impl Series {
    fn backoff(self, now: MonoTime) -> Backoff {
        let remaining = self.ends_at.since(now);
        Backoff { transfers: if remaining.is_zero() { 0 } else { self.transfers }, remaining }
    }

    fn pause(self, timeout: Duration) -> Duration {
        timeout.saturating_mul(FIRST_PAUSE_TIMEOUTS * PAUSE_GROWTH.pow(self.transfers.saturating_sub(1)))
    }

    fn is_paused(self, now: MonoTime, timeout: Duration) -> bool {
        self.ends_at.since(now) > self.pause(timeout).saturating_mul(SERIES_PAUSES - 1)
    }

    fn record_transfer(&mut self, now: MonoTime, timeout: Duration) {
        self.transfers = (self.backoff(now).transfers + 1).min(TRANSFERS_MAX);
        self.ends_at = now + self.pause(timeout).saturating_mul(SERIES_PAUSES);
    }
}

impl Placement {
    /// Returns true if the next check is due, and then starts the next interval.
    pub(super) fn is_due(&mut self, now: MonoTime, timing: &Timing) -> bool {
        let is_due = now.since(self.checked_at) >= timing.election_timeout / CHECKS_PER_TIMEOUT;
        if is_due {
            self.checked_at = now;
        }
        is_due
    }

    /// Forgets the candidates, so that their waits start again.
    pub(crate) fn forget_candidates(&mut self) {
        self.candidates.clear();
        self.commits.clear();
    }

    pub(super) fn candidates(&self) -> impl Iterator<Item = NodeId> {
        self.candidates.keys().copied()
    }

    /// Records the commit index at a check.
    pub(super) fn record_commit(&mut self, commit_index: LogIndex) {
        if self.commits.len() > CHECKS_PER_TIMEOUT as usize {
            self.commits.pop_front();
        }
        self.commits.push_back(commit_index);
    }

    /// Returns the commit index of about an election timeout ago.
    pub(super) fn earlier_commit(&self) -> LogIndex {
        self.commits.front().copied().unwrap_or_default()
    }

    pub(super) fn backoffs(&self, now: MonoTime) -> [Backoff; 3] {
        self.series.map(|series| series.backoff(now))
    }

    /// Adopts those of a peer's back-offs that are longer. They count from the request, so passing them on adds no time.
    pub(super) fn adopt(&mut self, backoffs: [Backoff; 3], requested_at: MonoTime, now: MonoTime) {
        for (own, other) in self.series.iter_mut().zip(backoffs).filter(|(_, other)| other.transfers > 0) {
            let other =
                Series { transfers: other.transfers.min(TRANSFERS_MAX), ends_at: requested_at + other.remaining };
            *own = other.max(Series { transfers: own.backoff(now).transfers, ..*own });
        }
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns the voters that this leader has a reason to prefer, whether or not they are healthy.
    pub(super) fn wanted_voters(&self, members: &Membership) -> Vec<NodeId> {
        members.voters.iter().copied().filter(|node| self.reason_for(*node, members).is_some()).collect()
    }

    /// Updates the candidates at one of the leader's checks. Returns the successor if the leader should transfer now.
    pub(super) fn observe_placement(&mut self, status: &EngineStatus) -> Option<BetterLeader> {
        let (me, members, timeout) = (self.config.node, &status.membership, self.config.timing.election_timeout);
        let waits =
            self.wanted_voters(members).into_iter().filter(|node| self.is_healthy(*node, members)).map(|node| {
                let step = if self.is_much_slower_than(node, members) { URGENT_FACTOR } else { 1 };
                let before = self.placement.candidates.get(&node);
                (
                    node,
                    before.map_or((0, self.disk.persisted()), |(checks, since)| (checks.saturating_add(step), *since)),
                )
            });
        self.placement.candidates = waits.collect();
        let best = self.best_of(self.placement.candidates(), status)?;
        let (reason, (checks, since)) = (self.reason_for(best, members)?, self.placement.candidates[&best]);
        // An idle leader keeps the latency of its last writes, which may have been a spike.
        let has_written = self.disk.persisted().0 >= since.0 + LATENCY_SAMPLES as u64;
        let peer = self.peer(best).filter(|peer| self.now.since(peer.arrived_at) < timeout / 2)?;
        if checks < WAIT_CHECKS || reason == Reason::SlowDisk && !has_written {
            return None;
        }
        let own = self.score_of(me, members);
        let commit_time = own.map_or(Duration::ZERO, |own| own.commit);
        let until = self.now + peer.round_trip().max(commit_time).saturating_mul(TRANSFER_ROUND_TRIPS);
        if reason == Reason::Latency && !self.test_uplink(best, members) {
            return None;
        }
        self.placement.series[reason as usize].record_transfer(self.now, timeout);
        self.placement.candidates.clear();
        if let (Reason::Latency, Some(own), Some(other)) = (reason, own, self.score_of(best, members)) {
            self.begin_trial(best, own, other, members);
        }
        Some((best, until))
    }

    /// Returns the first reason to prefer a voter, among those that are not paused.
    fn reason_for(&self, node: NodeId, members: &Membership) -> Option<Reason> {
        let applies = |reason: &Reason| match reason {
            _ if self.placement.series[*reason as usize].is_paused(self.now, self.config.timing.election_timeout) => {
                false
            }
            Reason::Priority => members.priority(node) > members.priority(self.config.node),
            Reason::SlowDisk => self.relieves_slow_disk(node, members),
            Reason::Latency => self.is_faster(node, members),
        };
        [Reason::Priority, Reason::SlowDisk, Reason::Latency].into_iter().find(applies)
    }

    fn relieves_slow_disk(&self, node: NodeId, members: &Membership) -> bool {
        let latencies = self.disk_latency_of(self.config.node).zip(self.disk_latency_of(node));
        latencies.is_some_and(|(own, other)| MUCH_SLOWER.is_exceeded(own, other))
            && self.has_slow_disk(self.config.node, members, &MUCH_SLOWER)
    }

    /// Returns whether puts would be clearly faster under a voter that may be chosen for that reason.
    pub(super) fn is_faster(&self, node: NodeId, members: &Membership) -> bool {
        let me = self.config.node;
        self.config.options.is_on(&REPLACE_SLOW_LEADER)
            && members.priority(node) == members.priority(me)
            && !self.trials.has_failed(node, self.now)
            && self
                .score_of(me, members)
                .zip(self.score_of(node, members))
                .is_some_and(|(own, other)| is_clear_gain(own.put, other.put))
    }

    fn is_much_slower_than(&self, node: NodeId, members: &Membership) -> bool {
        let scores = self.score_of(self.config.node, members).zip(self.score_of(node, members));
        self.relieves_slow_disk(node, members)
            || self.is_faster(node, members)
                && scores.is_some_and(|(own, other)| MUCH_SLOWER.is_exceeded(own.commit, other.commit))
    }

    pub(super) fn is_healthy(&self, node: NodeId, members: &Membership) -> bool {
        let Some(report) = self.peer(node).map(|peer| &peer.report) else { return false };
        report.keeps_up()
            && !self.has_slow_disk(node, members, &CLEARLY_SLOWER)
            && self.peers().all(|(voter, _)| voter == node || report.round_trips.contains_key(&voter))
            && self.reaches_quorum(node, report, members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_fourfold_up_to_2048_timeouts_and_is_reset_after_a_quiet_period() {
        let (mut series, mut now, timeout) =
            (Series::default(), MonoTime::default(), Timing::default().election_timeout);
        for (quiet_timeouts, expected) in [(0, 8), (0, 32), (0, 128), (0, 512), (0, 2048), (0, 2048), (7 * 2048, 8)] {
            now = now + timeout * quiet_timeouts;
            series.record_transfer(now, timeout);
            let pause = (0..10_000).find(|timeouts| !series.is_paused(now + timeout * *timeouts, timeout));
            assert_eq!(pause, Some(expected));
            now = now + timeout * expected;
        }
    }
}
