//! Checks that a [healthy quorum](crate::world::health) serves during the faults, not only after the repair, and whatever the
//! other nodes do.
//!
//! ```text
//!   every election timeout: was a write acknowledged since the last check? ──no──▶ is there a healthy quorum?
//!                                                                                     ├─▶ the faults stay as they are
//!                                                                                     └─▶ it gets writes of its own
//! ```
//!
//! Most faults are shorter than the time limit, and their end would hide an outage. So no fault begins or ends while a
//! healthy quorum is idle for long.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId, ReadMode, RequestId, Role};

use super::AvailabilityCounts;
use super::run::{Run, RunError, ScheduledAction};
use crate::faults::Profile;
use crate::faults::plan::FaultKind;
use crate::protocol::Protocol;

/// A healthy quorum must serve a write within this many election timeouts and syncs, plus the time that it needs to catch
/// up. An election on slow disks takes several syncs, and may need several tries.
const TIMEOUTS_MAX: u32 = 20;
const SYNCS_MAX: u32 = 25;
/// After this many idle election timeouts plus the catch-up time, the faults are frozen.
const FROZEN_AFTER_TIMEOUTS: u32 = 3;
/// After this many idle election timeouts, the check sends its own writes. Earlier writes would keep an idle cluster
/// from ticking.
const IDLE_TIMEOUTS: u32 = 5;
/// A node is far behind if it lacks committed entries of this size.
const FAR_BEHIND_BYTES: usize = 3 << 20;
/// For this many election timeouts after the loss of a leader, only nodes that are not far behind may campaign.
const PREFERENCE_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Availability {
    pub(super) counts: AvailabilityCounts,
    /// The number of acknowledged writes and of bursts at the last check. A burst adds work, so it restarts the time limit.
    seen: (u64, u64),
    idle: Option<IdleQuorum>,
    sitting_leader: Option<SittingLeader>,
    /// The time since which each quorum read has waited in a healthy quorum, and the read's time limit.
    reads: BTreeMap<RequestId, (MonoTime, Duration)>,
    /// A leader that should transfer leadership because its disk hangs, and the time when this began.
    hung_leader: Option<(NodeId, MonoTime)>,
    /// The ballot of the last leader that was seen working, and when it was seen.
    last_leader: Option<(Ballot, MonoTime)>,
}

/// A healthy quorum that has served no write since it was found.
#[derive(Debug)]
struct IdleQuorum {
    nodes: BTreeSet<NodeId>,
    since: MonoTime,
    /// The time to catch up with the entries that existed when the quorum was found. Later entries do not count;
    /// otherwise the time limit of a stalled cluster would grow forever.
    catch_up_time: Duration,
    /// The last index in any log when the quorum was found.
    last_index: LogIndex,
    /// The longest time limit so far: a slow sync may outlast its fault.
    limit: Duration,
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

impl<P: Protocol> Run<P> {
    pub(super) fn check_availability(&mut self) -> Result<(), RunError> {
        self.world.update_atlas();
        self.check_writes()?;
        // Only the faults of this profile outlast the time limits of the other checks.
        if self.plan.profile == Profile::Stall {
            self.check_hung_leader()?;
            self.check_quorum_reads()?;
        }
        self.schedule(self.election_timeout(), ScheduledAction::CheckAvailability);
        Ok(())
    }

    fn check_writes(&mut self) -> Result<(), RunError> {
        let (now, timeout, leader) = (self.world.now(), self.election_timeout(), self.irreplaceable_leader());
        let counts = self.world.trace().counts();
        let seen = (counts.acknowledged, counts.of(FaultKind::Burst));
        let is_idle = std::mem::replace(&mut self.availability.seen, seen) == seen;
        let idle = self.availability.idle.take();
        let idle = idle.filter(|idle| is_idle && self.world.is_healthy_quorum(&idle.nodes, leader)).or_else(|| {
            let nodes = self.world.best_healthy_quorum(leader)?;
            let catch_up_time = self.world.catch_up_time(&Vec::from_iter(nodes.iter().copied()));
            Some(IdleQuorum {
                nodes,
                since: now,
                catch_up_time,
                last_index: self.world.last_logged(),
                limit: Duration::ZERO,
            })
        });
        let is_faulty = self.world.faults.is_any_active();
        self.availability.counts.checks += 1;
        self.availability.counts.checks_during_faults += u64::from(is_faulty);
        let Some(mut idle) = idle else { return Ok(()) };
        self.availability.counts.in_force += 1;
        self.availability.counts.in_force_during_faults += u64::from(is_faulty);
        self.availability.counts.without_election_quorum += u64::from(leader.is_some());
        idle.limit = idle.limit.max(self.patience() + idle.catch_up_time);
        let idle_for = now.since(idle.since);
        let late_bursts = || self.world.late_burst_time(&Vec::from_iter(idle.nodes.iter().copied()), idle.last_index);
        if idle_for >= idle.limit && idle_for >= idle.limit + late_bursts() {
            // The time limit does not include a snapshot transfer, so it starts again.
            if idle.nodes.iter().any(|node| self.world.needs_snapshot_of_later_era(*node)) {
                return Ok(());
            }
            return Err(RunError::NotLive(format!(
                "nodes {:?} form a healthy quorum, but have served no write for {idle_for:?}",
                idle.nodes
            )));
        }
        let frozen_after = timeout * FROZEN_AFTER_TIMEOUTS + idle.catch_up_time;
        if idle_for >= frozen_after {
            self.availability.counts.frozen += u64::from(idle_for < frozen_after + timeout);
            self.postpone_faults(timeout);
        }
        if idle_for >= timeout * IDLE_TIMEOUTS {
            for node in &idle.nodes {
                self.probe(*node)?;
            }
        }
        self.availability.idle = Some(idle);
        Ok(())
    }

    /// Returns the node that must keep leading, even after a pause or a forced campaign, because no other node can be
    /// elected.
    ///
    /// A campaign without a pre-vote raises the ballot and so ends the leadership, whether or not it can succeed. Leader
    /// transfers and engine switches are such campaigns, so runs that have them are exempt.
    fn irreplaceable_leader(&mut self) -> Option<NodeId> {
        if !self.world.tolerates_disruptive_nodes() || self.knobs.operator.is_some() || P::can_switch() {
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

    /// Checks that quorum reads, which need no leader, are served at every node that reaches a quorum.
    fn check_quorum_reads(&mut self) -> Result<(), RunError> {
        if !P::READS.contains(&ReadMode::Quorum) {
            return Ok(());
        }
        // On slow links, a read waits for entries that compete with all later ones.
        if self.world.network.faults().bytes_per_second.is_some() {
            self.availability.reads.clear();
            return Ok(());
        }
        let (now, ids) = (self.world.now(), self.world.ids());
        let reachable: BTreeSet<NodeId> =
            ids.into_iter().filter(|id| self.world.healthy_quorum_with(*id).is_some()).collect();
        let mut waiting = BTreeMap::new();
        for read in self.world.waiting_quorum_reads().filter(|read| reachable.contains(&read.origin)) {
            // The read waits until the reported entries are committed, so the fastest quorum must catch up, too.
            let needed = || {
                let quorum = Vec::from_iter(self.world.best_healthy_quorum(None).unwrap_or_default());
                let commit = if quorum.is_empty() { Duration::ZERO } else { self.world.catch_up_time(&quorum) };
                self.patience() + self.world.catch_up_time(&[read.origin]).max(commit)
            };
            let (since, limit) = self.availability.reads.get(&read).copied().unwrap_or_else(|| (now, needed()));
            let waits = now.since(since);
            let limit = limit.max(self.patience());
            if waits >= limit {
                return Err(RunError::NotLive(format!(
                    "node {} reaches a quorum, but its quorum read {read} has waited for {waits:?}",
                    read.origin
                )));
            }
            waiting.insert(read, (since, limit));
        }
        // Clients may use other modes or other nodes.
        for id in reachable.into_iter().filter(|id| !waiting.keys().any(|read| read.origin == *id)) {
            self.world.read(id, ReadMode::Quorum)?;
        }
        self.availability.reads = waiting;
        Ok(())
    }

    /// Checks for a leader whose disk hangs. Writes at other nodes succeed under such a leader, but its own clients get
    /// no responses.
    fn check_hung_leader(&mut self) -> Result<(), RunError> {
        let (now, before) = (self.world.now(), self.availability.hung_leader.take());
        let Some(leader) = self.world.replaceable_hung_leader() else { return Ok(()) };
        let since = before.filter(|(node, _)| *node == leader).map_or(now, |(_, since)| since);
        let hangs = now.since(since);
        if hangs >= self.patience() {
            return Err(RunError::NotLive(format!(
                "node {leader} reaches a healthy quorum, but has led with a hung disk for {hangs:?}"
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
            !self.world.faults.excuse(*leader) && self.world.atlas.is_quorum(&followers)
        });
        if let Some(status) = leader.and_then(|id| self.world.status(id)) {
            self.availability.last_leader = Some((status.ballot, now));
        }
        Ok(())
    }

    /// Returns the time limit for nodes that lack no entries.
    fn patience(&self) -> Duration {
        self.election_timeout() * TIMEOUTS_MAX * self.disturbance() + self.world.sync_min() * SYNCS_MAX
    }
}
