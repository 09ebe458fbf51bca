//! Checks that every node that [reaches a working quorum](crate::world::health) serves writes and reads, during the faults
//! and under the clients' load.
//!
//! Two things must happen within the time limit at such a node: each single request is completed or rejected, and a
//! series of rejections ends with a success. That includes requests that arrived before the node reached the quorum. The
//! check sends requests of its own to a node that rejects requests or has no clients.
//!
//! Most faults are shorter than the time limit, and their end would hide an outage. So no fault begins or ends while a
//! request is late.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, ReadMode, Rejection};

use super::run::{Run, RunError};
use crate::world::request_log::RequestKind;

/// A request is late after this many election timeouts, plus the time for the backlog.
const LATE_AFTER_TIMEOUTS: u32 = 3;
/// The check sends requests to nodes without clients in one of this many checks. More requests would keep an idle cluster
/// from ticking.
const PROBE_EVERY: u32 = 5;

/// A period in which a node must serve one kind of requests.
#[derive(Debug, Default)]
pub(super) struct Obligation {
    since: MonoTime,
    /// The time that the backlog needed, at each check since requests began to wait.
    backlogs: Vec<(MonoTime, Duration)>,
    /// When the backlog is done that existed when a node first needed a snapshot. A node that lacks a single entry needs one
    /// as soon as the others have trimmed that entry, which can be after the first estimate.
    snapshot_done_at: Option<MonoTime>,
    /// The time that the writes of crashed processes needed when requests began to wait. The writes may precede them at the leader.
    orphans_time: Option<Duration>,
    /// The number of leaders in the run at the last check.
    leaders: u64,
}

impl Obligation {
    /// Returns when the backlog that existed at this time is done. Later entries do not count; otherwise the time limit
    /// of a stalled cluster would grow forever.
    fn backlog_done_at(&self, time: MonoTime) -> MonoTime {
        let known = self.backlogs.partition_point(|(at, _)| *at < time) + 1;
        self.backlogs.iter().take(known).map(|(at, needed)| *at + *needed).fold(time, MonoTime::max)
    }
}

impl Run {
    /// Checks the requests of one kind at a node that this quorum can serve. Returns whether a request is late.
    pub(super) fn check_responses(
        &mut self,
        (node, kind): (NodeId, RequestKind),
        quorum: &BTreeSet<NodeId>,
    ) -> Result<bool, RunError> {
        let (now, timeout) = (self.world.now(), self.election_timeout());
        let obligation = self.availability.obligations.remove(&(node, kind));
        let mut obligation = obligation.unwrap_or(Obligation { since: now, ..Obligation::default() });
        let has_new_leader =
            std::mem::replace(&mut obligation.leaders, self.world.checks.leaders()) < obligation.leaders;
        let since = self.waits_since(node, kind).map_or(now, |since| since.max(obligation.since));
        let mut is_late = false;
        if now.since(since) < timeout {
            obligation.backlogs.clear();
            (obligation.snapshot_done_at, obligation.orphans_time) = (None, None);
        } else {
            let nodes = Vec::from_iter(quorum.iter().copied());
            let needed = self.world.backlog_time(&nodes);
            if !self.world.snapshot_time(&nodes).is_zero() {
                obligation.snapshot_done_at.get_or_insert(now + needed);
            }
            obligation.backlogs.push((now, needed + self.slow_disks_time()));
            // A new leader gets the waiting commands node by node, so any of them may now precede the oldest.
            if has_new_leader {
                obligation.backlogs[0].1 = obligation.backlogs[0].1.max(needed);
            }
            // A new fault may add work, or slow it down.
            let work_since = since.max(self.availability.faults_changed_at).max(self.busy_since(node, kind));
            let orphans_time = *obligation.orphans_time.get_or_insert_with(|| self.world.orphans_time(&nodes));
            let done_at = obligation.backlog_done_at(work_since + timeout) + orphans_time;
            if now >= done_at.max(obligation.snapshot_done_at.unwrap_or_default()) + self.patience() {
                return Err(self.unavailable(node, kind, quorum, now.since(since)));
            }
            let late_at = obligation.backlog_done_at(since.max(self.availability.thawed_at) + timeout)
                + timeout * (LATE_AFTER_TIMEOUTS - 1);
            // If later requests kept the faults frozen, a cluster whose requests are all late would never get past them.
            is_late = now + self.slow_disks_time() >= late_at
                && self.availability.frozen_at.is_none_or(|frozen_at| since < frozen_at);
        }
        self.availability.obligations.insert((node, kind), obligation);
        let is_due = self.availability.counts.checks.is_multiple_of(PROBE_EVERY.into());
        let requests = self.world.request_log.of(node, kind);
        let is_idle = requests.oldest().is_none() && now.since(requests.served_at) >= timeout * (PROBE_EVERY - 1);
        if requests.rejected.is_some() || (is_due && is_idle) {
            self.send_request(node, kind)?;
        }
        Ok(is_late)
    }

    /// Returns since when a request has been open at this node, or since when the node has only rejected requests.
    pub(super) fn waits_since(&mut self, node: NodeId, kind: RequestKind) -> Option<MonoTime> {
        let requests = self.world.request_log.of(node, kind);
        let rejects_since = requests.rejected.as_ref().map(|(since, _)| *since);
        requests.oldest().map(|(_, at)| at).into_iter().chain(rejects_since).min()
    }

    /// Returns when the oldest open request arrived, if the node rejects further requests as busy. These rejections end
    /// only when such a request completes, even if they continue a series that began for another reason.
    fn busy_since(&mut self, node: NodeId, kind: RequestKind) -> MonoTime {
        let requests = self.world.request_log.of(node, kind);
        let is_busy = matches!(requests.rejected, Some((_, Rejection::Busy)));
        requests.oldest().filter(|_| is_busy).map_or(MonoTime::default(), |(_, at)| at)
    }

    pub(super) fn send_request(&mut self, node: NodeId, kind: RequestKind) -> Result<(), RunError> {
        match kind {
            RequestKind::Write => self.probe(node)?,
            RequestKind::Read => self.world.read(node, ReadMode::Index)?,
            RequestKind::QuorumRead => self.world.read(node, ReadMode::Quorum)?,
        };
        Ok(())
    }

    fn unavailable(&mut self, node: NodeId, kind: RequestKind, quorum: &BTreeSet<NodeId>, waits: Duration) -> RunError {
        let since = self.waits_since(node, kind);
        let requests = self.world.request_log.of(node, kind);
        let what = match (requests.oldest().filter(|(_, at)| Some(*at) == since), &requests.rejected) {
            (Some((id, at)), _) => format!("its {kind} {id} of {at} has had no response for {waits:?}"),
            (None, Some((_, reason))) => format!("it has rejected every {kind} for {waits:?}: {reason}"),
            (None, None) => unreachable!("a request waits"),
        };
        let quorum = Vec::from_iter(quorum.iter().map(|node| node.0));
        RunError::Unavailable(format!("node {node} reaches the working quorum {quorum:?}, but {what}"))
    }
}
