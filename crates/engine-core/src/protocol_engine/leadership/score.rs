//! Calculates how long a put would take if a given voter led.
//!
//! ```text
//!   origin ──round trip──▶ leader ──round trip to its nearest write quorum, and a sync──▶ committed
//! ```
//!
//! A voter's *score* is the mean of that time over all origins. With clients that stay at their nodes, it does not depend
//! on who leads, so transfers to lower scores end. Clients that follow the leader only favour the current leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{NodeId, Quorums};

use crate::probe::RoundTrips;

/// The voters share this part of the weight equally, and the rest by their rates of requests. With the rates alone, a leader
/// with slow links would stay while all clients follow it: their puts would seem to cross those links under any leader.
const EQUAL_WEIGHT: f64 = 0.25;

/// What the scores of all voters have in common.
pub(super) struct Workload<'a> {
    /// The rate of requests of each voter that some voter reaches, in any common unit.
    pub(super) rates: BTreeMap<NodeId, u32>,
    pub(super) write_quorums: Quorums<'a>,
    /// What a request costs whose origin does not reach the leader.
    pub(super) unreachable: Duration,
}

/// The latencies under one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Score {
    /// The mean latency of a put.
    pub(super) put: Duration,
    /// The latency of a put at the leader itself.
    pub(super) commit: Duration,
}

impl Workload<'_> {
    /// Returns the score of a voter with these round trips and this duration of a sync, or `None` if it reaches no write quorum.
    pub(super) fn score(&self, leader: NodeId, round_trips: &RoundTrips, sync: Duration) -> Option<Score> {
        let round_trip = |node| if node == leader { Some(Duration::ZERO) } else { round_trips.get(&node).copied() };
        let Reverse(to_quorum) = self.write_quorums.highest(|node| round_trip(node).map(Reverse))?;
        let (total, equal) = (self.rates.values().copied().map(f64::from).sum::<f64>(), 1.0 / self.rates.len() as f64);
        let to_leader = self.rates.iter().map(|(origin, rate)| {
            let share = if total > 0.0 { f64::from(*rate) / total } else { equal };
            let weight = EQUAL_WEIGHT * equal + (1.0 - EQUAL_WEIGHT) * share;
            round_trip(*origin).unwrap_or(Duration::MAX).min(self.unreachable).mul_f64(weight)
        });
        let commit = to_quorum.saturating_add(sync);
        Some(Score { put: to_leader.fold(commit, Duration::saturating_add), commit })
    }
}
