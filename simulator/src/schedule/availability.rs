//! During the faults, a healthy majority must serve: not only after the repair, and whatever the other nodes do.
//!
//! ```text
//!   every election timeout: was a write acknowledged since the last check? ──no──▶ is there a healthy quorum?
//!                                                                                     └─▶ it gets writes of its own
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, ReadMode, RequestId};

use super::run::{RECOVERY_PER_ENTRY, Run, RunError, ScheduledAction};
use crate::protocol::Protocol;

/// A healthy quorum must serve a write within this many election timeouts and syncs. An election on slow disks takes
/// several syncs, and may need several tries.
const TIMEOUTS_MAX: u32 = 20;
const SYNCS_MAX: u32 = 25;
/// After so many idle election timeouts, the check writes itself. Earlier writes would keep an idle cluster from ticking.
const IDLE_TIMEOUTS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Availability {
    acknowledged: u64,
    /// A healthy quorum, and since when it has served no write.
    idle: Option<(BTreeSet<NodeId>, MonoTime)>,
    /// Since when each quorum read has waited in a healthy quorum, and how many entries its node lacked then. Later entries
    /// do not count, or the time limit of a node that stands still would grow for ever. Also the longest limit so far.
    reads: BTreeMap<RequestId, (MonoTime, u32, Duration)>,
    /// A leader that should hand over because of its disk, and since when.
    hung_leader: Option<(NodeId, MonoTime)>,
}

impl<P: Protocol> Run<P> {
    /// Without pre-votes or check-quorum, a single faulty node may disturb the others all the time.
    pub(super) fn check_availability(&mut self) -> Result<(), RunError> {
        if self.world.tolerates_disruptive_nodes() {
            self.world.update_atlas();
            self.check_writes()?;
            self.check_hung_leader()?;
            self.check_quorum_reads()?;
        }
        self.schedule(self.election_timeout(), ScheduledAction::CheckAvailability);
        Ok(())
    }

    fn check_writes(&mut self) -> Result<(), RunError> {
        let (now, acknowledged) = (self.world.now(), self.world.trace().counts().acknowledged);
        let is_idle = std::mem::replace(&mut self.availability.acknowledged, acknowledged) == acknowledged;
        let idle = self.availability.idle.take().filter(|(nodes, _)| is_idle && self.world.is_healthy_quorum(nodes));
        let new = || self.world.ids().into_iter().find_map(|id| self.world.healthy_quorum_with(id));
        let Some((nodes, since)) = idle.or_else(|| Some((new()?, now))) else { return Ok(()) };
        if now.since(since) >= self.patience(self.backlog(&Vec::from_iter(nodes.iter().copied()))) {
            let idle_for = now.since(since);
            return Err(RunError::NotLive(format!(
                "nodes {nodes:?} are healthy and a quorum, but have served no write for {idle_for:?}"
            )));
        }
        if now.since(since) >= self.election_timeout() * IDLE_TIMEOUTS {
            for node in &nodes {
                self.probe(*node)?;
            }
        }
        self.availability.idle = Some((nodes, since));
        Ok(())
    }

    /// A quorum read needs no leader, so it must be served at every node that reaches a quorum.
    fn check_quorum_reads(&mut self) -> Result<(), RunError> {
        if !P::READS.contains(&ReadMode::Quorum) {
            return Ok(());
        }
        let (now, ids) = (self.world.now(), self.world.ids());
        let reachable: BTreeSet<NodeId> =
            ids.into_iter().filter(|id| self.world.healthy_quorum_with(*id).is_some()).collect();
        let mut waiting = BTreeMap::new();
        for read in self.world.waiting_quorum_reads().filter(|read| reachable.contains(&read.origin)) {
            let new = || (now, self.backlog(&[read.origin]), Duration::ZERO);
            let (since, backlog, limit) = self.availability.reads.get(&read).copied().unwrap_or_else(new);
            let waits = now.since(since);
            // With the smallest cache and messages, each entry waits for the running sync and then for its own.
            let limit = limit.max(self.patience(backlog) + self.world.sync_min() * 2 * backlog);
            if waits >= limit {
                return Err(RunError::NotLive(format!(
                    "node {} reaches a quorum, but its quorum read {read} has waited for {waits:?}",
                    read.origin
                )));
            }
            waiting.insert(read, (since, backlog, limit));
        }
        // Clients may use other modes or other nodes.
        for id in reachable.into_iter().filter(|id| !waiting.keys().any(|read| read.origin == *id)) {
            self.world.read(id, ReadMode::Quorum)?;
        }
        self.availability.reads = waiting;
        Ok(())
    }

    /// Writes at other nodes succeed under a leader whose disk hangs, but its own clients get no answers.
    fn check_hung_leader(&mut self) -> Result<(), RunError> {
        let (now, before) = (self.world.now(), self.availability.hung_leader.take());
        let Some(leader) = self.world.replaceable_hung_leader() else { return Ok(()) };
        let since = before.filter(|(node, _)| *node == leader).map_or(now, |(_, since)| since);
        let hangs = now.since(since);
        if hangs >= self.patience(0) {
            return Err(RunError::NotLive(format!(
                "node {leader} reaches a healthy quorum, but has led with a hung disk for {hangs:?}"
            )));
        }
        self.availability.hung_leader = Some((leader, since));
        Ok(())
    }

    /// The time limit for nodes that lack `backlog` entries.
    fn patience(&self, backlog: u32) -> Duration {
        self.election_timeout() * TIMEOUTS_MAX + self.world.sync_min() * SYNCS_MAX + RECOVERY_PER_ENTRY * backlog
    }
}
