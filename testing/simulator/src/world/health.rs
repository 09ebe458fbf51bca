//! Decides which nodes must serve, and names the [exemption](crate::exemptions) of every other node.
//!
//! A node is *healthy* if it runs at its normal speed on a working disk. Two nodes are *linked* if the links between them
//! are not cut, clogged or worse than the other links, and no delayed packet blocks an ordered lane for longer than an
//! election timeout. A healthy node must serve if it reaches a quorum of healthy nodes in one of these ways:
//!
//! | | Raft, Multi-Paxos | QuePaxa |
//! | --- | --- | --- |
//! | through the leader | the leader is linked with the node and with the quorum | the same |
//! | directly | no leader can stay, and the node and the quorum are all linked | the node is linked with the quorum |
//!
//! The quorum is an election quorum and a write quorum of every active configuration. A write quorum suffices if it
//! contains a leader that nobody can have replaced.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::{Ballot, NodeId};
use engine_core::REPLACE_SLOW_LEADER;

use crate::exemptions::Exemption;
use crate::world::World;
use crate::world::request_log::RequestKind;

const LOSS_PERMILLE_MAX: u64 = 50;
const SLOW_LEADER_DELAY: Duration = Duration::from_millis(50);

type Nodes = BTreeSet<NodeId>;

impl World {
    /// Returns the node and a quorum with which it must serve this kind of requests, or the reason why it need not.
    pub(crate) fn serving_quorum(
        &self,
        id: NodeId,
        kind: RequestKind,
        irreplaceable_leader: Option<NodeId>,
    ) -> Result<Nodes, Exemption> {
        if !self.is_healthy(id) {
            return Err(Exemption::FaultyNode);
        }
        if self.needs_leader() && !self.are_links_timely() {
            return Err(Exemption::UntimelyLinks);
        }
        // A quorum read asks an election quorum, even under a leader that cannot be replaced.
        let irreplaceable_leader = irreplaceable_leader.filter(|_| kind != RequestKind::QuorumRead);
        let committing = self.committing_quorum(id, irreplaceable_leader);
        let Err(exemption) = committing else { return committing };
        // A quorum read needs no link to the leader, but it waits until the leader has committed the reported entries.
        let asked = self.quorum_around(id, None).filter(|_| kind == RequestKind::QuorumRead).ok_or(exemption)?;
        let leader = self.sitting_leader().filter(|leader| self.is_healthy(*leader)).ok_or(exemption)?;
        let committing = self.committing_quorum(leader, irreplaceable_leader).or(Err(exemption))?;
        let knows =
            |other: &NodeId| self.status(id).is_some_and(|it| it.membership.all_voters().any(|it| it == *other));
        let knows_a_peer = asked.len() == 1 || asked.iter().any(|other| *other != id && knows(other));
        if knows_a_peer { Ok(&asked | &committing) } else { Err(Exemption::UnknownVoters) }
    }

    /// Returns the reason if the leader may keep changing under the current faults.
    pub(crate) fn must_keep_leader(&self) -> Result<(), Exemption> {
        let links = self.network.faults();
        let may_miss_heartbeats =
            links.loss_permille > LOSS_PERMILLE_MAX || links.spike_max() > self.config.timing.election_timeout;
        if may_miss_heartbeats || !self.are_links_timely() {
            return Err(Exemption::MissedHeartbeats);
        }
        let mut quorums = self.ids().into_iter().filter_map(|id| self.quorum_around(id, None));
        let quorum = quorums.next().ok_or(Exemption::NoQuorum)?;
        if self.needs_leader() && self.may_be_disturbed(&quorum) { Err(Exemption::DisruptiveNode) } else { Ok(()) }
    }

    /// Returns a healthy node and a quorum that can commit its writes.
    fn committing_quorum(&self, id: NodeId, irreplaceable_leader: Option<NodeId>) -> Result<Nodes, Exemption> {
        let leader = self.sitting_leader();
        let through_leader = leader
            .filter(|leader| self.are_linked(id, *leader))
            .and_then(|leader| Some(&self.quorum_around(leader, irreplaceable_leader)? | &Nodes::from([id])));
        let direct = self.quorum_around(id, None);
        if !self.needs_leader() {
            return through_leader.or(direct).ok_or(Exemption::NoQuorum);
        }
        // A leader whose disk fails must hand over.
        let is_leaving = |leader| !self.is_healthy(leader) && !self.is_slowed(leader) && self.are_linked(id, leader);
        let quorum = match (through_leader, leader) {
            (Some(quorum), _) => Ok(quorum),
            (None, Some(leader)) if !self.can_talk(id, leader) => Err(Exemption::UnreachableLeader),
            (None, Some(leader)) if !is_leaving(leader) => Err(Exemption::SlowLeader),
            (None, _) => self.connected_quorum(id, irreplaceable_leader).ok_or(Exemption::NoConnectedQuorum),
        };
        let quorum = quorum.map_err(|exemption| direct.map_or(Exemption::NoQuorum, |_| exemption))?;
        if self.may_be_disturbed(&quorum) { Err(Exemption::DisruptiveNode) } else { Ok(quorum) }
    }

    /// Whether only a leader proposes in the current era, or a node that is up has not entered that era.
    fn needs_leader(&self) -> bool {
        let mut statuses = self.ids().into_iter().filter(|id| self.is_up(*id)).filter_map(|id| self.status(id));
        !self.engine.families.is_leaderless(self.era()) || statuses.any(|status| status.ballot.era() != self.era())
    }

    /// Whether the node runs at its normal speed on a working disk. Clock drift, blocked log output, and disks that are
    /// slow at all nodes are no faults of a node.
    pub(crate) fn is_healthy(&self, id: NodeId) -> bool {
        self.is_up(id) && !self.atlas.is_lost(id) && !self.faults.has_failing_disk(id) && !self.is_slowed(id)
    }

    fn is_slowed(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.slowness.sync > 1) || !self.faults.degraded_sync(id).is_zero()
    }

    /// Whether messages pass in both directions, however slowly.
    fn can_talk(&self, one: NodeId, other: NodeId) -> bool {
        let works = |from, to| {
            !self.network.is_cut(from, to) && !self.network.is_clogged(from, to) && self.is_connected(from, to)
        };
        one == other || (works(one, other) && works(other, one))
    }

    fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let is_timely = |from, to| {
            let is_blocked = self.network.blocked_for(from, to, self.now) > self.config.timing.election_timeout;
            !is_blocked && !self.network.is_slow(from, to)
        };
        one == other || (self.can_talk(one, other) && is_timely(one, other) && is_timely(other, one))
    }

    /// Whether the faults that all links share leave a leader enough time to hear from its followers.
    fn are_links_timely(&self) -> bool {
        let links = self.network.faults();
        let round_trip_us = 2 * (links.delay.most_us + links.tail_mean_us) + self.config.sync.most_us;
        Duration::from_micros(round_trip_us) <= self.config.timing.election_timeout
    }

    fn is_linked_with_all(&self, id: NodeId, nodes: &Nodes) -> bool {
        nodes.iter().all(|other| self.are_linked(id, *other))
    }

    /// Returns the leader if a write quorum can respond to it, however slowly. No timeout replaces such a leader.
    fn sitting_leader(&self) -> Option<NodeId> {
        let leader = self.leader().filter(|leader| self.is_up(*leader))?;
        let responds = |id| self.is_up(id) && !self.faults.is_disk_hung(id) && self.can_talk(leader, id);
        let members = self.status(leader)?.membership;
        members.quorums().for_writes(self.config.write_quorum).reached(responds).then_some(leader)
    }

    /// Whether a node may keep deposing leaders, because it is faulty or does not reach all of these nodes.
    fn may_be_disturbed(&self, nodes: &Nodes) -> bool {
        let is_harmless =
            |id| self.chosen_membership().contains(id) && self.is_healthy(id) && self.is_linked_with_all(id, nodes);
        !self.tolerates_disruptive_nodes() && self.ids().into_iter().any(|id| self.is_up(id) && !is_harmless(id))
    }

    fn is_quorum(&self, nodes: &Nodes, irreplaceable_leader: Option<NodeId>) -> bool {
        self.atlas.is_quorum(nodes)
            || irreplaceable_leader.is_some_and(|leader| nodes.contains(&leader) && self.atlas.is_write_quorum(nodes))
    }

    /// Returns the healthy nodes that are linked with this node. The most up-to-date nodes come first, so that a lagging
    /// node extends a time limit only if a quorum needs it.
    fn healthy_peers(&self, id: NodeId) -> Vec<NodeId> {
        let mut peers = self.ids();
        peers.retain(|peer| *peer != id && self.is_healthy(*peer) && self.are_linked(id, *peer));
        peers.sort_by_key(|peer| Reverse(self.applied(*peer)));
        peers
    }

    /// Returns a quorum of healthy nodes that contains this node, and in which this node is linked with each other node.
    fn quorum_around(&self, id: NodeId, irreplaceable_leader: Option<NodeId>) -> Option<Nodes> {
        let mut nodes = self.is_healthy(id).then(|| Nodes::from([id]))?;
        let mut peers = self.healthy_peers(id).into_iter();
        while !self.is_quorum(&nodes, irreplaceable_leader) {
            nodes.insert(peers.next()?);
        }
        Some(nodes)
    }

    /// Returns a quorum of healthy nodes that contains this node, and in which all nodes are linked with each other.
    fn connected_quorum(&self, id: NodeId, irreplaceable_leader: Option<NodeId>) -> Option<Nodes> {
        let peers = self.is_healthy(id).then(|| self.healthy_peers(id))?;
        let grown_from = |skipped| {
            let mut nodes = Nodes::from([id]);
            for peer in peers.iter().skip(skipped) {
                if !self.is_quorum(&nodes, irreplaceable_leader) && self.is_linked_with_all(*peer, &nodes) {
                    nodes.insert(*peer);
                }
            }
            nodes
        };
        (0..=peers.len()).map(grown_from).find(|nodes| self.is_quorum(nodes, irreplaceable_leader))
    }

    /// Returns the leader and its ballot if too few nodes are running to elect another leader, and no running node has
    /// a higher ballot.
    pub(crate) fn leader_without_election_quorum(&self) -> Option<(NodeId, Ballot)> {
        let running: BTreeSet<NodeId> = self.ids().into_iter().filter(|id| self.is_running(*id)).collect();
        let leader = self.leader().filter(|_| !self.atlas.is_quorum(&running))?;
        let ballot = self.status(leader)?.ballot;
        let is_highest = running.iter().filter_map(|id| self.status(*id)).all(|status| status.ballot <= ballot);
        is_highest.then_some((leader, ballot))
    }

    /// Returns the leader if it waits for a hung disk and reaches a working quorum that could continue without it.
    pub(crate) fn replaceable_hung_leader(&self) -> Option<NodeId> {
        let waits = |id: &NodeId| self.status(*id).is_some_and(|status| self.applied(*id) < Some(status.commit_index));
        let leader = self.leader().filter(|id| self.is_up(*id) && self.faults.is_disk_hung(*id) && waits(id))?;
        let mut quorums = self.ids().into_iter().filter_map(|id| self.connected_quorum(id, None));
        (self.are_links_timely() && quorums.any(|nodes| self.is_linked_with_all(leader, &nodes))).then_some(leader)
    }

    /// Returns the leader if its only fault is a long delay to all other voters, and these are healthy and could replace it.
    pub(crate) fn replaceable_slow_leader(&self) -> Option<NodeId> {
        let is_on = self.config.options.is_on(&REPLACE_SLOW_LEADER);
        let leader = self.leader().filter(|id| is_on && self.is_healthy(*id) && self.are_links_timely())?;
        let members = self.status(leader)?.membership;
        let others: Nodes = members.all_voters().filter(|id| *id != leader).collect();
        let could_replace = |id: &NodeId| {
            self.is_healthy(*id)
                && self.is_linked_with_all(*id, &others)
                && self.can_talk(leader, *id)
                && members.priority(*id) == members.priority(leader)
                && self.network.delay_min(leader, *id) >= SLOW_LEADER_DELAY
        };
        (self.atlas.is_quorum(&others) && others.iter().all(could_replace)).then_some(leader)
    }

    /// Returns the minimum duration of a sync, which applies to every node.
    pub(crate) fn sync_min(&self) -> Duration {
        self.faults.sync_min()
    }
}
