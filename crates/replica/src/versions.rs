//! Tracks the [versions](consensus_api::StateMachine::version) that the members report for their state machines.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Membership, MonoTime, NodeId};
use parking_lot::Mutex;

/// How long a report counts. A member that is silent for longer may be restarting with an earlier build.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// The version of this node, and the last report of each peer.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    own: u32,
    reports: Mutex<BTreeMap<NodeId, Report>>,
}

#[derive(Debug)]
struct Report {
    version: u32,
    /// `None` once the report no longer counts.
    received: Option<MonoTime>,
}

impl Versions {
    pub(crate) fn new(own: u32) -> Versions {
        Versions { own, reports: Mutex::default() }
    }

    pub(crate) fn on_report(&self, from: NodeId, version: u32, membership: &Membership, now: MonoTime) {
        let mut reports = self.reports.lock();
        // After an upgrade, the other members must report again. Otherwise, if node 1 goes back to the earlier build and
        // node 3 is upgraded before node 1 has reported that, all members seem to be upgraded, and node 1 must stop.
        // Removing node 3 instead has the same effect.
        let is_upgraded = reports.get(&from).is_some_and(|last| last.version < version);
        if is_upgraded || self.lowest_removed(&reports, membership) < self.own {
            reports.values_mut().for_each(|report| report.received = None);
        }
        reports.insert(from, Report { version, received: Some(now) });
        reports.retain(|node, _| membership.contains(*node));
    }

    /// Returns the lowest version of all members, or zero if the version of a member is unknown.
    pub(crate) fn lowest(&self, node: NodeId, membership: &Membership, now: impl Fn() -> MonoTime) -> u32 {
        if self.own == 0 {
            return 0;
        }
        let (reports, now) = (self.reports.lock(), now());
        let counts = |report: &&Report| report.received.is_some_and(|at| now.since(at) < REPORT_LIFETIME);
        let removed = self.lowest_removed(&reports, membership);
        let version_of = |peer| reports.get(&peer).filter(counts).map_or(0, |report| report.version.min(removed));
        membership.peers_of(node).map(version_of).fold(self.own, u32::min)
    }

    /// Returns the lowest version of this node and the members that were removed since the last report.
    fn lowest_removed(&self, reports: &BTreeMap<NodeId, Report>, membership: &Membership) -> u32 {
        let removed = reports.iter().filter(|(node, _)| !membership.contains(**node));
        removed.map(|(_, report)| report.version).fold(self.own, u32::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handle::test_harness::members;

    #[test]
    fn every_voter_and_learner_needs_a_recent_report() {
        let (versions, members) = (Versions::new(3), members(0, &[1, 2], &[3]));
        let at = |seconds: u64| MonoTime::from_micros(seconds * 1_000_000);
        let lowest = |seconds| versions.lowest(NodeId(1), &members, || at(seconds));
        versions.on_report(NodeId(2), 4, &members, at(1));
        assert_eq!(lowest(1), 0);
        versions.on_report(NodeId(3), 2, &members, at(2));
        assert_eq!(lowest(2), 2);
        versions.on_report(NodeId(3), 4, &members, at(3));
        versions.on_report(NodeId(2), 4, &members, at(4));
        assert_eq!([lowest(7), lowest(8)], [3, 0]);
    }

    #[test]
    fn a_report_from_before_the_upgrade_of_another_member_does_not_count() {
        let (versions, members) = (Versions::new(2), members(0, &[1, 2, 3], &[]));
        let now = MonoTime::from_micros(1);
        let lowest_after = |from, version| {
            versions.on_report(NodeId(from), version, &members, now);
            versions.lowest(NodeId(2), &members, || now)
        };
        assert_eq!([lowest_after(1, 2), lowest_after(3, 1)], [0, 1]);
        // Node 1 has gone back, and its first report arrives after that of the upgraded node 3.
        assert_eq!([lowest_after(3, 2), lowest_after(1, 1)], [0, 1]);
        assert_eq!([lowest_after(1, 2), lowest_after(3, 2)], [0, 2]);
    }

    #[test]
    fn a_report_from_before_the_removal_of_an_older_member_does_not_count() {
        let (before, after) = (members(0, &[1, 2, 3], &[]), members(1, &[1, 2], &[]));
        let (versions, now) = (Versions::new(2), MonoTime::from_micros(1));
        let lowest = |members: &Membership| versions.lowest(NodeId(2), members, || now);
        versions.on_report(NodeId(1), 2, &before, now);
        versions.on_report(NodeId(3), 1, &before, now);
        assert_eq!([lowest(&after), lowest(&members(2, &[2], &[]))], [1, 2]);
        versions.on_report(NodeId(3), 1, &after, now);
        assert_eq!(lowest(&after), 0);
        versions.on_report(NodeId(1), 2, &after, now);
        versions.on_report(NodeId(3), 1, &after, now);
        assert_eq!(lowest(&after), 2);
    }
}
