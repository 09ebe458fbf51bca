//! Decides when a working leader transfers its leadership: to a voter with a higher priority, or away from a slow disk.
//!
//! While a leader has a possible reason, it [probes](crate::probe) the voters. A voter is a *candidate* while
//!
//! - it has a higher priority than the leader, or the leader's disk is much slower than this voter's disk and than the
//!   disks of a write quorum of followers;
//! - its own disk is not clearly slower than the disks of a write quorum of the other voters;
//! - it has applied the entries that were committed about an election timeout ago;
//! - it reaches every voter that the leader reaches, and these voters are an election quorum.
//!
//! The leader transfers its leadership to a voter that has been a candidate without interruption for some election
//! timeouts.
//!
//! **Why leadership does not oscillate.** A transfer by priority raises the leader's priority, so only a slow disk or a
//! failure can undo it. A disk that is slow enough to lose the leadership is far too slow to receive it, because the
//! two thresholds differ by a factor of two. The disks are compared with each other, so equally slow disks cause no
//! transfer. Latencies are medians, and the leader must have written during the wait, so a spike causes none either.
//! For all remaining cases, such as a preferred node that keeps failing, each transfer doubles the wait of the node
//! that started it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{EngineConfig, EngineOption, LogIndex, Membership, MonoTime, NodeId, Timing, WriteId};

use crate::detector::LATENCY_SAMPLES;
use crate::probe::Reports;

/// The option that every [`ProtocolEngine`](crate::ProtocolEngine) declares. If it is off, a leader ignores disk
/// latencies.
pub const SLOW_DISK_HANDOVER: EngineOption = EngineOption::optimisation(
    "slow-disk-handover",
    "A leader whose disk stays much slower than the disks of a quorum of its followers transfers its leadership.",
);

/// A leader whose disk is slower by this threshold gives up its leadership.
pub(super) const MUCH_SLOWER: Threshold = Threshold { factor: 4, difference: Duration::from_millis(10) };
/// A voter whose disk is slower by this threshold is not a candidate.
pub(super) const CLEARLY_SLOWER: Threshold = Threshold { factor: 2, difference: Duration::from_millis(5) };

/// How long a voter must be a candidate before the first transfer, in election timeouts. The short wait applies to a
/// leader that is much slower.
pub(super) const SHORT_WAIT_TIMEOUTS: u32 = 2;
pub(super) const LONG_WAIT_TIMEOUTS: u32 = 10;
const DOUBLINGS_MAX: u32 = 7;
/// The doublings are forgotten after this many election timeouts without a transfer: twice the maximum wait.
const FORGET_AFTER_TIMEOUTS: u32 = (2 * LONG_WAIT_TIMEOUTS) << DOUBLINGS_MAX;

pub(super) const CHECKS_PER_TIMEOUT: u32 = 4;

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

/// What a leader knows at one check.
pub(crate) struct ClusterView<'a> {
    pub(crate) config: &'a EngineConfig,
    pub(crate) members: &'a Membership,
    pub(crate) reports: &'a Reports,

    pub(crate) disk_latency: Duration,
    pub(crate) persisted: WriteId,
}

impl ClusterView<'_> {
    /// Returns whether the leader needs reports. A leader with a fast disk and the highest priority sends no probes.
    pub(crate) fn needs_reports(&self) -> bool {
        self.latency_of(self.config.node).is_some_and(|own| own >= MUCH_SLOWER.difference)
            || self.members.voters.iter().any(|node| self.is_preferred(*node))
    }

    /// Returns whether the leader has a reason to transfer its leadership to this voter, provided the voter is healthy.
    pub(crate) fn is_wanted(&self, node: NodeId) -> bool {
        self.is_preferred(node) || self.relieves_slow_disk(node)
    }

    fn is_preferred(&self, node: NodeId) -> bool {
        self.members.priority(node) > self.members.priority(self.config.node)
    }

    fn relieves_slow_disk(&self, node: NodeId) -> bool {
        let me = self.config.node;
        let latencies = self.latency_of(me).zip(self.latency_of(node));
        latencies.is_some_and(|(own, other)| MUCH_SLOWER.is_exceeded(own, other)) && self.is_slow(me, &MUCH_SLOWER)
    }

    fn latency_of(&self, node: NodeId) -> Option<Duration> {
        let reported = || self.reports.get(node).map(|report| report.disk_latency);
        let latency = if node == self.config.node { Some(self.disk_latency) } else { reported() };
        latency.filter(|_| self.config.options.is_on(&SLOW_DISK_HANDOVER))
    }

    /// Returns whether the node's disk is slower than the disks of a write quorum of the other voters.
    fn is_slow(&self, node: NodeId, threshold: &Threshold) -> bool {
        let Some(latency) = self.latency_of(node) else { return false };
        let is_faster = |other| self.latency_of(other).is_some_and(|other| threshold.is_exceeded(latency, other));
        self.members.quorums().for_writes(self.config.write_quorum).reached(is_faster)
    }

    fn is_healthy(&self, node: NodeId, must_have_applied: LogIndex) -> bool {
        let Some(report) = self.reports.get(node) else { return false };
        let is_reached = |voter| voter == self.config.node || self.reports.get(voter).is_some();
        let mut others = self.members.all_voters().filter(|voter| *voter != node && is_reached(*voter));
        report.applied >= must_have_applied
            && !self.is_slow(node, &CLEARLY_SLOWER)
            && others.all(|voter| report.reached.contains(&voter))
            && self.members.quorums().for_elections(self.config.write_quorum).reached(is_reached)
    }
}

/// A node's candidates while it leads, and the transfers that it has started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Placement {
    checked_at: MonoTime,
    // Since when each voter has been a candidate, and the leader's last durable write at that time.
    candidates: BTreeMap<NodeId, (MonoTime, WriteId)>,
    // The commit index at the checks of the last election timeout.
    commits: VecDeque<LogIndex>,
    // These two fields are kept when the node stops leading.
    doublings: u32,
    transferred_at: MonoTime,
}

impl Placement {
    /// Returns true if the next check is due, and then starts the next interval.
    pub(crate) fn is_due(&mut self, now: MonoTime, timing: &Timing) -> bool {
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

    /// Updates the candidates. Returns the successor if the leader should transfer its leadership now.
    pub(crate) fn check(&mut self, view: &ClusterView<'_>, now: MonoTime) -> Option<NodeId> {
        if !view.needs_reports() {
            self.candidates.clear();
            return None;
        }
        self.update_candidates(view, now);
        let timeout = view.config.timing.election_timeout;
        if now.since(self.transferred_at) >= timeout.saturating_mul(FORGET_AFTER_TIMEOUTS) {
            self.doublings = 0;
        }
        let rank = |node: &NodeId| (view.members.priority(*node), Reverse(view.latency_of(*node)), Reverse(*node));
        let successor =
            self.candidates.keys().copied().filter(|node| self.has_waited(*node, view, now)).max_by_key(rank)?;
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        self.transferred_at = now;
        self.forget_candidates();
        Some(successor)
    }

    fn update_candidates(&mut self, view: &ClusterView<'_>, now: MonoTime) {
        let must_have_applied = self.earlier_commit();
        let is_candidate = |node: &NodeId| view.is_wanted(*node) && view.is_healthy(*node, must_have_applied);
        let since = |node| (node, self.candidates.get(&node).copied().unwrap_or((now, view.persisted)));
        self.candidates = view.members.voters.iter().copied().filter(is_candidate).map(since).collect();
    }

    fn has_waited(&self, node: NodeId, view: &ClusterView<'_>, now: MonoTime) -> bool {
        let Some((since, persisted)) = self.candidates.get(&node) else { return false };
        let timeout = view.config.timing.election_timeout;
        let has_passed = |timeouts: u32| now.since(*since) >= timeout.saturating_mul(timeouts << self.doublings);
        // An idle leader keeps the latency of its last writes, which may have been a spike.
        let has_written = view.persisted.0 >= persisted.0 + LATENCY_SAMPLES as u64;
        view.is_preferred(node) && has_passed(LONG_WAIT_TIMEOUTS)
            || view.relieves_slow_disk(node) && has_written && has_passed(SHORT_WAIT_TIMEOUTS)
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Ballot, Limits, Member, StoreId, WriteQuorum};

    use super::*;
    use crate::probe::Report;

    /// Checks once per election timeout. Returns the number of timeouts until the next transfer.
    fn wait_for_transfer(placement: &mut Placement, view: &ClusterView<'_>, now: &mut MonoTime) -> Option<u32> {
        (0..10_000).find(|_| {
            *now = *now + view.config.timing.election_timeout;
            placement.check(view, *now).is_some()
        })
    }

    #[test]
    fn the_wait_doubles_up_to_128_times_the_first_wait_and_is_reset_after_2560_timeouts() {
        let config = EngineConfig {
            node: NodeId(1),
            store: None,
            boot: 1,
            seed: 0,
            timing: Timing::default(),
            limits: Limits::default(),
            write_quorum: WriteQuorum::Majority,
            options: Default::default(),
            first_engine: None,
        };
        let member = |id: u8| {
            (NodeId(id.into()), Member { address: format!("node{id}:7000"), store: StoreId(id.into()), priority: id })
        };
        let members = Membership::of_voters([1, 2].map(member));
        let (applied, disk_latency, reached) = (LogIndex::ZERO, Duration::ZERO, [NodeId(1)].into());
        let report = Report { requested_at_micros: 0, ballot: Ballot::ZERO, applied, disk_latency, reached };
        let (mut placement, mut reports, mut now) = (Placement::default(), Reports::default(), MonoTime::default());
        reports.record(NodeId(2), report, now);
        let view =
            ClusterView { config: &config, members: &members, reports: &reports, disk_latency, persisted: WriteId(0) };

        for expected in [10, 20, 40, 80, 160, 320, 640, 1280, 1280] {
            assert_eq!(wait_for_transfer(&mut placement, &view, &mut now), Some(expected));
        }
        now = now + 2560 * config.timing.election_timeout;
        assert_eq!(wait_for_transfer(&mut placement, &view, &mut now), Some(10));
    }
}
