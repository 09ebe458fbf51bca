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
    reports: Mutex<BTreeMap<NodeId, (u32, MonoTime)>>,
}

impl Versions {
    pub(crate) fn new(own: u32) -> Versions {
        Versions { own, reports: Mutex::default() }
    }

    pub(crate) fn own(&self) -> u32 {
        self.own
    }

    pub(crate) fn on_report(&self, from: NodeId, version: u32, membership: &Membership, now: MonoTime) {
        let mut reports = self.reports.lock();
        reports.insert(from, (version, now));
        reports.retain(|node, _| membership.contains(*node));
    }

    /// Returns the lowest version of all members, or zero if the version of a member is unknown.
    pub(crate) fn lowest(&self, node: NodeId, membership: &Membership, now: impl Fn() -> MonoTime) -> u32 {
        if self.own == 0 {
            return 0;
        }
        let (reports, now) = (self.reports.lock(), now());
        let recent = |peer| reports.get(&peer).filter(|(_, at)| now.since(*at) < REPORT_LIFETIME);
        membership.peers_of(node).map(|peer| recent(peer).map_or(0, |(version, _)| *version)).fold(self.own, u32::min)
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
        assert_eq!([lowest(5), lowest(6)], [3, 0]);
    }
}
