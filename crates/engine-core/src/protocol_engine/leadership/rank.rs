//! Ranks the voters as leaders. Every successor that a node chooses has the highest rank among its choices.
//!
//! A voter that would work well comes first, whatever its priority. Then the priority decides, and then the expected latency
//! of a put, which is the voter's [score](super::score).

use std::cmp::Reverse;
use std::time::Duration;

use consensus_api::{EngineOption, EngineStatus, LogIndex, Membership, NodeId, Protocol};

use super::health::NEGLIGIBLE;
use super::score::{Score, Workload};
use crate::ProtocolEngine;
use crate::probe::Report;

/// The option that every [`ProtocolEngine`] declares. If it is off, a leader ignores disk latencies.
pub const SLOW_DISK_HANDOVER: EngineOption = EngineOption::optimisation(
    "slow-disk-handover",
    "A leader whose disk stays much slower than the disks of a quorum of its followers transfers its leadership.",
);

/// The option that every [`ProtocolEngine`] declares. If it is off, a leader ignores round trips.
pub const REPLACE_SLOW_LEADER: EngineOption = EngineOption::optimisation(
    "replace-slow-leader",
    "A leader transfers its leadership to a voter under which puts would be faster, or which reaches more voters.",
);

/// A leader that is slower by this threshold soon gives up its leadership.
pub(super) const MUCH_SLOWER: Threshold = Threshold { factor: 4, difference: Duration::from_millis(10) };
/// A voter that is slower by this threshold should not lead. It is half of the other threshold, so a disk that has lost the
/// leadership is far too slow to receive it.
pub(super) const CLEARLY_SLOWER: Threshold = Threshold { factor: 2, difference: NEGLIGIBLE };
/// A voter that does not reach the leader counts like a voter at a round trip of this many election timeouts.
const UNREACHABLE_TIMEOUTS: u32 = 8;

/// A latency exceeds another latency if it does so both by the factor and by the difference.
pub(super) struct Threshold {
    factor: u32,
    difference: Duration,
}

impl Threshold {
    pub(super) fn is_exceeded(&self, latency: Duration, other: Duration) -> bool {
        latency >= other.saturating_mul(self.factor).max(other.saturating_add(self.difference))
    }
}

/// How well a voter would lead. The first field that differs decides, and more is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_not_failed: bool,
    may_win: bool,
    keeps_up: bool,
    has_fast_disk: bool,
    priority: u8,
    // In steps of `NEGLIGIBLE`, or `None` if the voter's links are unknown.
    latency: Option<Reverse<u128>>,
    // A voter with a longer log takes over sooner.
    progress: Option<LogIndex>,
    id: Reverse<NodeId>,
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns the voter with the highest rank.
    pub(super) fn best_of(&self, voters: impl Iterator<Item = NodeId>, status: &EngineStatus) -> Option<NodeId> {
        let members = &status.membership;
        voters.max_by_key(|node| {
            let (progress, report) = (status.progress.get(node).copied(), self.peer(*node).map(|peer| &peer.report));
            let score = self.score_of(*node, members).filter(|_| self.config.options.is_on(&REPLACE_SLOW_LEADER));
            Rank {
                has_not_failed: self.transfers.failed != Some(*node) && !self.trials.has_failed(*node, self.now),
                // A voter that was not asked to probe the others reports no round trips.
                may_win: report.is_none_or(|it| it.round_trips.is_empty() || self.reaches_quorum(*node, it, members)),
                keeps_up: progress >= Some(self.placement.earlier_commit()) && report.is_none_or(Report::keeps_up),
                has_fast_disk: !self.has_slow_disk(*node, members, &CLEARLY_SLOWER),
                priority: members.priority(*node),
                latency: score.map(|score| Reverse(score.put.as_micros() / NEGLIGIBLE.as_micros())),
                progress,
                id: Reverse(*node),
            }
        })
    }

    /// Returns whether the voter with this report reaches an election quorum.
    pub(super) fn reaches_quorum(&self, node: NodeId, report: &Report, members: &Membership) -> bool {
        let reaches = |voter| voter == node || voter == self.config.node || report.round_trips.contains_key(&voter);
        members.quorums().for_elections(self.config.write_quorum).reached(reaches)
    }

    /// Returns a voter's latencies as the leader, or `None` unless it has measured all links that this node has measured. A
    /// faster disk does not improve the score, because that is the matter of another option.
    pub(super) fn score_of(&self, node: NodeId, members: &Membership) -> Option<Score> {
        let (me, own_sync) = (self.config.node, self.disk.median_latency());
        if node == me {
            return self.workload(members).score(me, &self.round_trips(), own_sync);
        }
        let peer = self.peer(node)?;
        let mut round_trips = peer.report.round_trips.clone();
        // The scores of both nodes use one value for the link between them, also while it changes.
        round_trips.insert(me, peer.round_trip());
        let is_complete = self.peers().all(|(other, _)| other == node || round_trips.contains_key(&other));
        is_complete.then(|| self.workload(members).score(node, &round_trips, own_sync.max(peer.report.disk_latency)))?
    }

    fn workload<'a>(&self, members: &'a Membership) -> Workload<'a> {
        let rate = |node: NodeId| match self.peer(node) {
            _ if node == self.config.node => Some(self.health.request_rate),
            Some(peer) => Some(peer.report.request_rate),
            None => self.peers().any(|(_, peer)| peer.report.round_trips.contains_key(&node)).then_some(0),
        };
        Workload {
            rates: members.all_voters().filter_map(|node| Some((node, rate(node)?))).collect(),
            write_quorums: members.quorums().for_writes(self.config.write_quorum),
            unreachable: self.config.timing.election_timeout.saturating_mul(UNREACHABLE_TIMEOUTS),
        }
    }

    /// Returns the median duration of a voter's writes, unless disks must be ignored.
    pub(super) fn disk_latency_of(&self, node: NodeId) -> Option<Duration> {
        let reported = || self.peer(node).map(|peer| peer.report.disk_latency);
        let latency = if node == self.config.node { Some(self.disk.median_latency()) } else { reported() };
        latency.filter(|_| self.config.options.is_on(&SLOW_DISK_HANDOVER))
    }

    /// Returns whether the node's disk is slower than the disks of a write quorum of the other voters.
    pub(super) fn has_slow_disk(&self, node: NodeId, members: &Membership, threshold: &Threshold) -> bool {
        let Some(latency) = self.disk_latency_of(node) else { return false };
        let is_faster = |other| self.disk_latency_of(other).is_some_and(|other| threshold.is_exceeded(latency, other));
        members.quorums().for_writes(self.config.write_quorum).reached(is_faster)
    }
}
