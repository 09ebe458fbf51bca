//! Moves the leadership to a voter under which puts would be faster: away from slow or cut links, and towards the clients.
//!
//! A voter is a *candidate* while
//!
//! - it has the leader's priority, and its [score](super::score) is both 15 % and 5 ms lower;
//! - it has applied the entries that were committed about an election timeout ago;
//! - its disk is not clearly slower than the leader's disk;
//! - it reaches an election quorum, and every voter that the leader reaches;
//! - it has not failed a [trial](super::trial) recently.
//!
//! The waits are those of [placement](super::placement): short if the leader's commits are much slower than the candidate's
//! would be, and otherwise long.
//!
//! **Why leadership does not oscillate.** Under fixed conditions each transfer lowers the score. But the load may move, and a
//! delay may follow the leadership, as the queue of a full uplink does. So each transfer starts a pause, which is four times
//! as long as the previous pause. The voters share this [`Backoff`]; otherwise each would begin with the shortest pause.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{EngineOption, Membership, MonoTime, NodeId, Protocol};

use super::measurements::NEGLIGIBLE;
use super::placement::{CLEARLY_SLOWER, LONG_WAIT_TIMEOUTS, MUCH_SLOWER, SHORT_WAIT_TIMEOUTS};
use super::score::{Score, Workload};
use crate::ProtocolEngine;
use crate::probe::{Backoff, Measurement};

/// The option that every [`ProtocolEngine`] declares. If it is off, a leader ignores round trips.
pub const REPLACE_SLOW_LEADER: EngineOption = EngineOption::optimisation(
    "replace-slow-leader",
    "A leader transfers its leadership to a voter under which puts would be faster, or which reaches more voters.",
);

const GAIN_PERCENT_MIN: u32 = 15;
/// The pause after a first transfer, in election timeouts, and the factor by which each further transfer lengthens it.
const FIRST_PAUSE_TIMEOUTS: u32 = 8;
const PAUSE_GROWTH: u32 = 4;
/// The pause grows up to this transfer, to 2,048 election timeouts.
const TRANSFERS_MAX: u32 = 5;
pub(super) const PAUSE_TIMEOUTS_MAX: u32 = FIRST_PAUSE_TIMEOUTS * PAUSE_GROWTH.pow(TRANSFERS_MAX - 1);
/// A series of transfers has ended once no transfer has followed for this many times the last pause.
const SERIES_PAUSES: u32 = 8;
/// Multi-Paxos needs three round trips for a transfer: for its open slots, to confirm them, and for `TimeoutNow`.
const TRANSFER_ROUND_TRIPS: u32 = 3;
/// A voter that does not reach the leader counts like a voter at a round trip of this many election timeouts.
const UNREACHABLE_TIMEOUTS: u32 = 8;

/// A node's candidates while it leads, and the last transfer by this rule that it knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SlowLeader {
    // How much of its wait each candidate has completed. The wait is `LONG_WAIT_TIMEOUTS` election timeouts.
    candidates: BTreeMap<NodeId, Duration>,
    transfers: u32,
    series_ends_at: MonoTime,
}

/// A voter that should lead, and until when the transfer to it may continue.
pub(super) type FasterLeader = (NodeId, MonoTime);

impl SlowLeader {
    pub(crate) fn forget_candidates(&mut self) {
        self.candidates.clear();
    }

    pub(super) fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    pub(super) fn backoff(&self, now: MonoTime) -> Backoff {
        let remaining = self.series_ends_at.since(now);
        Backoff { transfers: if remaining.is_zero() { 0 } else { self.transfers }, remaining }
    }

    /// Adopts a peer's back-off if it is longer. It counts from the request, so passing it back and forth adds no time.
    pub(super) fn adopt(&mut self, other: Backoff, requested_at: MonoTime, now: MonoTime) {
        let other = (other.transfers.min(TRANSFERS_MAX), requested_at + other.remaining);
        (self.transfers, self.series_ends_at) = other.max((self.backoff(now).transfers, self.series_ends_at));
    }

    fn pause(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(FIRST_PAUSE_TIMEOUTS * PAUSE_GROWTH.pow(self.transfers.saturating_sub(1)))
    }

    fn is_paused(&self, now: MonoTime, timeout: Duration) -> bool {
        self.backoff(now).remaining > self.pause(timeout).saturating_mul(SERIES_PAUSES - 1)
    }

    fn record_transfer(&mut self, now: MonoTime, timeout: Duration) {
        self.transfers = (self.backoff(now).transfers + 1).min(TRANSFERS_MAX);
        self.series_ends_at = now + self.pause(timeout).saturating_mul(SERIES_PAUSES);
        self.forget_candidates();
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Updates the candidates at one of the leader's checks, which follow each other at `interval`. Returns the successor
    /// if the leader should transfer its leadership now.
    pub(super) fn observe_slow_leader(&mut self, members: &Membership, interval: Duration) -> Option<FasterLeader> {
        let (now, timeout) = (self.now, self.config.timing.election_timeout);
        let before = std::mem::take(&mut self.slow_leader.candidates);
        if !self.config.options.is_on(&REPLACE_SLOW_LEADER) || self.slow_leader.is_paused(now, timeout) {
            return None;
        }
        let (own, candidates) = self.score_candidates(members)?;
        for (score, node) in &candidates {
            let is_urgent = MUCH_SLOWER.is_exceeded(own.commit, score.commit);
            let progress = if is_urgent { interval * LONG_WAIT_TIMEOUTS / SHORT_WAIT_TIMEOUTS } else { interval };
            let waited = before.get(node).map_or(Duration::ZERO, |waited| *waited + progress);
            self.slow_leader.candidates.insert(*node, waited);
        }
        let (_, best) = candidates.into_iter().min()?;
        let peer = &self.measurements.peers[&best];
        if self.slow_leader.candidates[&best] < timeout * LONG_WAIT_TIMEOUTS
            || now.since(peer.arrived_at) >= timeout / 2
        {
            return None;
        }
        let until = now + peer.round_trip().max(own.commit).saturating_mul(TRANSFER_ROUND_TRIPS);
        self.slow_leader.record_transfer(now, timeout);
        self.begin_trial(best, own.commit);
        Some((best, until))
    }

    /// Returns the leader's score, and the candidates with their scores.
    pub(super) fn score_candidates(&self, members: &Membership) -> Option<(Score, Vec<(Score, NodeId)>)> {
        let (me, workload) = (self.config.node, self.workload(members));
        let own = workload.score(me, &self.measurements.round_trips())?;
        let gain_min = (own.put / 100 * GAIN_PERCENT_MIN).max(NEGLIGIBLE);
        let candidates = self.measurements.peers.iter().filter_map(|(node, peer)| {
            let score = workload.score(*node, &peer.round_trips_with(me))?;
            let is_faster = own.put.saturating_sub(score.put) >= gain_min;
            (is_faster && self.may_succeed(*node, &peer.last, members)).then_some((score, *node))
        });
        Some((own, candidates.collect()))
    }

    pub(super) fn workload<'a>(&self, members: &'a Membership) -> Workload<'a> {
        let peers = &self.measurements.peers;
        let rate = |node: NodeId| match peers.get(&node) {
            _ if node == self.config.node => Some(self.measurements.request_rate),
            Some(peer) => Some(peer.last.request_rate),
            None => peers.values().any(|peer| peer.last.round_trips.contains_key(&node)).then_some(0),
        };
        Workload {
            rates: members.all_voters().filter_map(|node| Some((node, rate(node)?))).collect(),
            write_quorums: members.quorums().for_writes(self.config.write_quorum),
            sync: self.disk.median_latency(),
            unreachable: self.config.timing.election_timeout.saturating_mul(UNREACHABLE_TIMEOUTS),
        }
    }

    fn may_succeed(&self, node: NodeId, state: &Measurement, members: &Membership) -> bool {
        let me = self.config.node;
        let reaches = |voter| voter == node || voter == me || state.round_trips.contains_key(&voter);
        members.is_voter(node)
            && !self.trials.has_failed(node, self.now)
            && members.priority(node) == members.priority(me)
            && state.applied >= state.request.must_have_applied
            && !CLEARLY_SLOWER.is_exceeded(state.disk_latency, self.disk.median_latency())
            && self.measurements.peers.keys().copied().all(reaches)
            && members.quorums().for_elections(self.config.write_quorum).reached(reaches)
    }
}
