//! Membership changes, leader transfers and engine switches, and the configurations that limit which disks may be lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus_api::{EngineName, Era, Input, LogIndex, LogStore, Membership, NodeId, RequestId};

use crate::checks::{Identity, Violation, same_value};
use crate::disk::Disk;
use crate::protocol::{Families, Family};
use crate::trace::Event;
use crate::world::node::SimulatedNode;
use crate::world::{World, member};

impl World {
    /// Requests a membership change at a node. Returns `None` if the node is down or paused.
    pub fn change_membership(&mut self, node: NodeId, target: Membership) -> Result<Option<RequestId>, Violation> {
        let Some(id) = self.next_request(node) else { return Ok(None) };
        let target = Arc::new(target);
        self.requested_memberships.push(target.clone());
        let cause = Event::MembershipRequested(id, target.clone());
        self.request(id, cause, Input::ChangeMembership { id, target, is_forced: true })?;
        Ok(Some(id))
    }

    /// Works like [`World::change_membership`], but a leader proposes the change at once, without asking the voters.
    pub fn change_unconfirmed(&mut self, id: NodeId, target: Membership) -> Result<Option<RequestId>, Violation> {
        let Some(request) = self.next_request(id) else { return Ok(None) };
        let target = Arc::new(target);
        self.requested_memberships.push(target.clone());
        let cause = Event::MembershipRequested(request, target.clone());
        let Some(boot) = self.step(id, cause, Input::Tick) else { return Ok(None) };
        if let Some(node) = self.nodes.get_mut(&id) {
            let now = node.local(self.now);
            node.process.iter_mut().for_each(|process| process.core.change_unconfirmed(now, request, target.clone()));
        }
        self.dispatch_soon(id, boot).map(|()| Some(request))
    }

    /// Requests a leader transfer at a node. Returns `None` if the node is down or paused.
    pub fn transfer_leadership(&mut self, node: NodeId, to: Option<NodeId>) -> Result<Option<RequestId>, Violation> {
        let Some(id) = self.next_request(node) else { return Ok(None) };
        self.request(id, Event::TransferRequested(id, to), Input::TransferLeadership { id, to })?;
        Ok(Some(id))
    }

    /// Requests an engine switch at a node. Returns `None` if the node is down or paused.
    pub fn switch_engine(&mut self, node: NodeId, to: EngineName) -> Result<Option<RequestId>, Violation> {
        let Some(id) = self.next_request(node) else { return Ok(None) };
        self.request(id, Event::SwitchRequested(id, to), Input::SwitchEngine { id, to })?;
        Ok(Some(id))
    }

    /// Returns the era that follows the last chosen StopSign.
    pub fn era(&self) -> Era {
        self.checks.configurations().era_at(LogIndex(u64::MAX))
    }

    /// Returns a configuration of these voters and learners, each with its current disk.
    pub fn members(
        &self,
        version: u64,
        voters: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Membership {
        let named = |node: NodeId| (node, member(node, self.store(node).unwrap_or_default()));
        let learners: Vec<NodeId> = learners.into_iter().collect();
        let mut members = Membership::of_voters(voters.into_iter().map(named));
        members.learners = learners.iter().copied().collect();
        members.members.extend(learners.into_iter().map(named));
        Membership { version, ..members }
    }

    /// Returns the latest chosen configuration.
    pub fn chosen_membership(&self) -> Arc<Membership> {
        self.checks.configurations().latest_chosen().1.clone()
    }

    pub fn chosen_version(&self) -> u64 {
        self.chosen_membership().version
    }

    /// Returns the configurations whose quorums matter, oldest first. A configuration matters if it may still decide an
    /// index, or if only its disks hold some decided entries. It drops out once a quorum of its successor holds
    /// everything that it decided.
    pub fn active_configurations(&self) -> Vec<Arc<Membership>> {
        let configurations = self.checks.configurations();
        let chain = configurations.chosen();
        let is_safe = |(since, members): &&(LogIndex, Arc<Membership>)| {
            let through = configurations.last_before(*since);
            members.quorums().for_writes(self.config.write_quorum).reached(|node| {
                let member = members.members.get(&node).map(|member| (node, member.store));
                member.is_some_and(|identity| self.keeps(identity, through))
            })
        };
        let first = chain.iter().enumerate().rev().find(|(_, it)| is_safe(it)).map_or(0, |(place, _)| place);
        let current = configurations.latest_chosen().1.version;
        let mut all: Vec<Arc<Membership>> = chain[first..].iter().map(|(_, members)| members.clone()).collect();
        all.extend(configurations.open().filter(|members| members.version > current).cloned());
        all.extend(self.requested_memberships.iter().filter(|target| target.version >= current).cloned());
        all
    }

    pub fn is_expendable(&mut self, node: NodeId) -> bool {
        self.update_atlas();
        self.atlas.can_lose(node) && !self.atlas.is_voter(node)
    }

    /// Whether the node's process exists, paused or not.
    pub fn is_running(&self, node: NodeId) -> bool {
        self.process(node).is_some()
    }

    /// Whether a membership change is open, joint, or chosen but not in force.
    pub fn is_change_under_way(&self) -> bool {
        self.ids().into_iter().any(|node| self.is_change_under_way_with(node))
    }

    pub(crate) fn is_change_under_way_with(&self, id: NodeId) -> bool {
        let configurations = self.checks.configurations();
        let (since, current) = configurations.latest_chosen();
        let is_on_its_way = current.is_joint() || self.last_committed() < configurations.last_before(*since);
        let takes_part = |members: &Membership| members.contains(id);
        configurations.open().any(|members| takes_part(members)) || (is_on_its_way && takes_part(current))
    }

    /// Whether the disk alone holds everything up to `through` durably.
    fn keeps(&self, (id, store): Identity, through: LogIndex) -> bool {
        let Some(node) = self.nodes.get(&id).filter(|node| node.store == store && !node.has_unusable_disk) else {
            return false;
        };
        let is_raft = self.engine.families == Families::always(Family::Raft);
        node.persisted() >= through || (is_raft && self.holds_chosen(&node.disk, through))
    }

    fn holds_chosen(&self, disk: &Disk, through: LogIndex) -> bool {
        let held = |index: u64| disk.durable_entry(LogIndex(index));
        let is_chosen = |index: u64| {
            let chosen = self.checks.chosen_at(LogIndex(index));
            chosen.zip(held(index)).is_some_and(|(chosen, held)| same_value(chosen, &held))
        };
        (disk.base().index.0 + 1..=through.0).all(is_chosen)
    }

    /// Returns a smallest set of recoverable nodes that contains a quorum of every active configuration, if there is
    /// such a set.
    pub fn majority_to_repair(&mut self, seed: u64) -> Option<BTreeSet<NodeId>> {
        self.update_atlas();
        self.atlas.majority_to_repair(seed)
    }

    /// Whether a voter leads and no membership change is in progress.
    pub fn is_membership_stable(&self) -> bool {
        let Some((leader, status)) = self.leader().and_then(|leader| Some((leader, self.status(leader)?))) else {
            return false;
        };
        let is_last = status.membership == self.chosen_membership();
        is_last && status.membership.voters.contains(&leader) && !status.membership.is_joint() && !status.is_changing
    }

    /// Updates the fault atlas. A node no longer counts as lost once no configuration names the disk that it lost.
    pub(crate) fn update_atlas(&mut self) {
        let current = self.chosen_membership().version;
        self.requested_memberships.retain(|target| target.version >= current);
        let all = self.active_configurations();
        let is_intact = |node: &SimulatedNode| {
            let knows_another =
                |members: &Arc<Membership>| members.members.get(&node.id).is_some_and(|it| it.store != node.store);
            !node.has_unusable_disk && !node.disk.is_damaged() && !all.iter().any(knows_another)
        };
        let intact: Vec<NodeId> = self.nodes.values().filter(|node| is_intact(node)).map(|node| node.id).collect();
        self.atlas.set_configurations(all, &intact);
    }
}
