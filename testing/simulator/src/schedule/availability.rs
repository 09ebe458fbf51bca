//! Checks the service during the faults, not only after the repair. Once per election timeout, it decides which nodes
//! [must serve](crate::world::health), and counts an [exemption](crate::exemptions) for each other node.
//!
//! ```text
//!   each node that must serve ──▶ responses: every request gets one in time
//!                             └─▶ latency: the median follows the node's quorum
//!   the cluster ────────────────▶ the leader changes are bounded, and a leader with a hung disk hands over
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Ballot, MonoTime, NodeId, ReadMode, Role};

use super::AvailabilityCounts;
use super::latency::LatencyWindow;
use super::leader_changes::SteadyPeriod;
use super::responses::Obligation;
use super::run::{Run, RunError, ScheduledAction};
use crate::world::request_log::RequestKind;

/// A node must serve a request within this many election timeouts and syncs, plus the time for the backlog. An election
/// on slow disks takes several syncs, and may need several tries.
const TIMEOUTS_MAX: u32 = 20;
const SYNCS_MAX: u32 = 12;
/// A node is far behind if it lacks committed entries of this size.
const FAR_BEHIND_BYTES: usize = 3 << 20;
/// For this many election timeouts after the loss of a leader, only nodes that are not far behind may campaign.
const PREFERENCE_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Availability {
    pub(super) counts: AvailabilityCounts,
    /// When a planned fault last began, worsened or ended.
    pub(super) faults_changed_at: MonoTime,
    /// When the faults were frozen for a late request, while they are, and when they last continued.
    pub(super) frozen_at: Option<MonoTime>,
    pub(super) thawed_at: MonoTime,
    pub(super) obligations: BTreeMap<(NodeId, RequestKind), Obligation>,
    pub(super) windows: BTreeMap<(NodeId, RequestKind), LatencyWindow>,
    pub(super) steady_period: Option<SteadyPeriod>,
    sitting_leader: Option<SittingLeader>,
    /// A leader that should transfer leadership because its disk hangs, and the time when this began.
    hung_leader: Option<(NodeId, MonoTime)>,
    /// A leader that should transfer leadership because its links are slow, and the time when this began.
    pub(super) slow_leader: Option<(NodeId, MonoTime)>,
    /// The ballot of the last leader that was seen working, and when it was seen.
    last_leader: Option<(Ballot, MonoTime)>,
}

/// A node that has led while too few nodes ran for an election.
#[derive(Clone, Copy, Debug)]
struct SittingLeader {
    leader: (NodeId, Ballot),
    /// The number of restarts in the run. After another restart, an election may have been possible.
    restarts: u64,
    /// Whether the node still led an election timeout later, when the votes of the stopped nodes had arrived.
    is_irreplaceable: bool,
}

impl Run {
    pub(super) fn check_availability(&mut self) -> Result<(), RunError> {
        self.schedule(self.election_timeout(), ScheduledAction::CheckAvailability);
        self.world.update_atlas();
        let leader = self.irreplaceable_leader();
        let mut is_late = false;
        for node in self.world.ids() {
            for kind in self.request_kinds() {
                is_late |= self.check_node((node, kind), leader)?;
            }
        }
        if is_late {
            self.availability.frozen_at.get_or_insert(self.world.now());
            self.postpone_faults(self.election_timeout());
        } else if self.availability.frozen_at.take().is_some() {
            self.availability.thawed_at = self.world.now();
        }
        let is_in_force = self.availability.obligations.keys().any(|(_, kind)| *kind == RequestKind::Write);
        let (counts, is_faulty) = (&mut self.availability.counts, self.world.faults.is_any_active());
        counts.checks += 1;
        counts.checks_during_faults += u64::from(is_faulty);
        counts.in_force += u64::from(is_in_force);
        counts.in_force_during_faults += u64::from(is_in_force && is_faulty);
        counts.without_election_quorum += u64::from(is_in_force && leader.is_some());
        counts.frozen += u64::from(is_late);
        self.check_leader_changes()?;
        self.check_slow_leader()?;
        self.check_hung_leader()
    }

    fn request_kinds(&self) -> impl Iterator<Item = RequestKind> + use<> {
        let quorum_reads =
            self.world.engine.engines.first().reads.contains(&ReadMode::Quorum).then_some(RequestKind::QuorumRead);
        [RequestKind::Write, RequestKind::Read].into_iter().chain(quorum_reads)
    }

    /// Checks one kind of requests at one node, unless the node is exempt. Returns whether a request is late.
    fn check_node(
        &mut self,
        (node, kind): (NodeId, RequestKind),
        irreplaceable_leader: Option<NodeId>,
    ) -> Result<bool, RunError> {
        let latencies = std::mem::take(&mut self.world.request_log.of(node, kind).latencies);
        let is_member = self.world.chosen_membership().contains(node);
        match is_member.then(|| self.world.serving_quorum(node, kind, irreplaceable_leader)) {
            Some(Ok(quorum)) => {
                self.availability.counts.obligations += 1;
                self.check_latency((node, kind), &quorum, latencies)?;
                return self.check_responses((node, kind), &quorum);
            }
            Some(Err(exemption)) => self.world.checks.exemptions.count(exemption),
            None => {}
        }
        self.availability.obligations.remove(&(node, kind));
        self.availability.windows.remove(&(node, kind));
        Ok(false)
    }

    /// Sends each kind of request to every node, and runs until the nodes that must serve have served all their requests.
    pub(super) fn wait_for_responses(&mut self) -> Result<(), RunError> {
        let began = self.world.now();
        for node in self.world.ids() {
            self.request_kinds().try_for_each(|kind| self.send_request(node, kind))?;
        }
        // This ends, because the check fails when a request exceeds its time limit.
        loop {
            self.run_until(self.world.now() + self.election_timeout())?;
            let obliged: Vec<_> = self.availability.obligations.keys().copied().collect();
            if obliged.into_iter().all(|(node, kind)| self.waits_since(node, kind).is_none_or(|since| since > began)) {
                return Ok(());
            }
        }
    }

    /// Returns the node that must keep leading, even after a pause or a forced campaign, because no other node can be
    /// elected.
    ///
    /// A campaign without a pre-vote raises the ballot and so ends the leadership, whether or not it can succeed. Leader
    /// transfers and engine switches are such campaigns, so runs that have them are exempt.
    fn irreplaceable_leader(&mut self) -> Option<NodeId> {
        if !self.world.tolerates_disruptive_nodes()
            || self.knobs.operator.is_some()
            || self.world.engine.engines.can_switch()
        {
            return None;
        }
        let (restarts, current) = (self.world.trace().counts().restarts, self.world.leader_without_election_quorum());
        let sitting = match self.availability.sitting_leader.filter(|sitting| sitting.restarts == restarts) {
            Some(sitting) if sitting.is_irreplaceable || Some(sitting.leader) == current => {
                Some(SittingLeader { is_irreplaceable: true, ..sitting })
            }
            _ => current.map(|leader| SittingLeader { leader, restarts, is_irreplaceable: false }),
        };
        self.availability.sitting_leader = sitting;
        sitting.filter(|sitting| sitting.is_irreplaceable).map(|sitting| sitting.leader.0)
    }

    /// Checks for a leader whose disk hangs. Writes at other nodes succeed under such a leader, but its own clients get
    /// no responses.
    fn check_hung_leader(&mut self) -> Result<(), RunError> {
        let (now, before) = (self.world.now(), self.availability.hung_leader.take());
        let Some(leader) = self.world.replaceable_hung_leader() else { return Ok(()) };
        let since = before.filter(|(node, _)| *node == leader).map_or(now, |(_, since)| since);
        let hangs = now.since(since);
        if hangs >= self.patience() + self.slow_disks_time() {
            return Err(RunError::NotLive(format!(
                "node {leader} reaches a working quorum, but has led with a hung disk for {hangs:?}"
            )));
        }
        self.availability.hung_leader = Some((leader, since));
        Ok(())
    }

    /// Checks that a node that is far behind does not pass the pre-vote before the other nodes have had their turn. Its
    /// campaign stops writes until it has caught up or another node replaces it. That outage is too short for the write
    /// time limit to detect.
    pub(super) fn check_candidates(&mut self) -> Result<(), RunError> {
        let (now, interval) = (self.world.now(), self.world.config.timing.heartbeat_interval);
        self.schedule(interval, ScheduledAction::CheckCandidates);
        if let Some((ballot, seen_at)) = self.availability.last_leader {
            // The voters may have fast clocks, and their last heartbeat may predate the time when the leader was last
            // seen.
            let turn = self.election_timeout() * PREFERENCE_TIMEOUTS;
            let drift = turn * u32::try_from(self.knobs.drift_ppm_max).unwrap_or(u32::MAX) / 1_000_000;
            let leaderless = now.since(seen_at);
            let campaigns = |id: &NodeId| {
                let status = self.world.status(*id).filter(|status| status.role == Role::Candidate);
                status.is_some_and(|status| status.ballot.node == *id && status.ballot.round > ballot.round)
            };
            let is_early = leaderless + drift + interval * 2 < turn;
            for id in self.world.ids().into_iter().filter(|id| is_early && campaigns(id)) {
                let bytes = self.world.missing_committed_bytes(id);
                if bytes >= FAR_BEHIND_BYTES {
                    return Err(RunError::NotLive(format!(
                        "node {id} lacks {bytes} committed bytes, but campaigns {leaderless:?} after the loss of the leader"
                    )));
                }
            }
        }
        // A leader that is paused, or has just resumed, still reports its role.
        let leader = self.world.leader().filter(|leader| {
            let follows = |id: &NodeId| self.world.status(*id).is_some_and(|status| status.leader == Some(*leader));
            let followers = self.world.ids().into_iter().filter(follows).collect();
            self.world.is_healthy(*leader) && self.world.atlas.is_quorum(&followers)
        });
        if let Some(status) = leader.and_then(|id| self.world.status(id)) {
            self.availability.last_leader = Some((status.ballot, now));
        }
        Ok(())
    }

    /// Returns the time limit for nodes that have no backlog and fast disks.
    pub(super) fn patience(&self) -> Duration {
        self.election_timeout() * TIMEOUTS_MAX * self.disturbance()
    }

    /// Returns the time that is added to the limits while the disks of all nodes are slow.
    pub(super) fn slow_disks_time(&self) -> Duration {
        self.world.sync_min() * SYNCS_MAX
    }
}
