//! An operator that constantly changes members, priorities and leaders, and replaces disks.
//!
//! ```text
//!          ┌───────────────────── think ◀──────────────────────┐
//!          ▼                                                   │ reached · given up
//!   draw a goal ──▶ read a node's configuration ──▶ request the next step
//!                          ▲                                   │
//!                          └── done · rejected · no response ◀─┘
//! ```
//!
//! The operator requests only configurations that have a quorum of intact disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::membership_change::next_step;
use consensus_api::{Membership, MonoTime, NodeId, RequestId, SeededRandom};

use crate::checks::Violation;
use crate::trace::Event;
use crate::world::{Survivors, World};

/// The maximum number of attempts before the operator abandons a goal.
const TRIES_MAX: u32 = 25;
const LEARNERS_MAX: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorWorkload {
    /// The average pause between two goals.
    pub think: Duration,
    pub timeout: Duration,
    pub replaces_disks: bool,
}

#[derive(Clone, Debug)]
enum Goal {
    Members(BTreeSet<NodeId>, BTreeSet<NodeId>),
    Leader(Option<NodeId>, Option<NodeId>),
}

#[derive(Debug)]
pub struct Operator {
    workload: OperatorWorkload,
    random: SeededRandom,
    goal: Option<Goal>,
    next: Vec<Goal>,
    /// The leader priorities that the next membership change sets.
    priorities: BTreeMap<NodeId, u8>,
    tries: u32,
    awaited: Option<(RequestId, MonoTime)>,
    wakes_at: MonoTime,
}

impl Operator {
    pub fn new(workload: OperatorWorkload, now: MonoTime, seed: u64) -> Operator {
        let random = SeededRandom::new(seed);
        Operator {
            workload,
            random,
            goal: None,
            next: vec![Goal::Leader(None, None)],
            priorities: BTreeMap::new(),
            tries: 0,
            awaited: None,
            wakes_at: now,
        }
    }

    pub fn wakes_at(&self) -> MonoTime {
        self.wakes_at
    }

    /// Stops the operator. A change in progress stays as it is.
    pub fn stop(&mut self) {
        self.wakes_at = MonoTime::NEVER;
    }

    pub fn wake(&mut self, world: &mut World) -> Result<(), Violation> {
        let now = world.now();
        if self.wakes_at > now {
            return Ok(());
        }
        self.wakes_at = now + Duration::from_micros(2_000 + self.random.below(20_000));
        if let Some((id, until)) = self.awaited {
            if world.acknowledged_at(id).is_none()
                && !world.is_rejected(id)
                && now < until
                && !self.is_transferred(world)
            {
                return Ok(());
            }
            self.awaited = None;
        }
        if self.goal.is_none() {
            self.tries = 0;
            self.goal = if self.next.is_empty() { self.draw(world)? } else { Some(self.next.remove(0)) };
            if let Some(Goal::Leader(_, before)) = &mut self.goal {
                *before = world.leader();
            }
        }
        let Some(goal) = self.goal.clone() else {
            self.think(now);
            return Ok(());
        };
        self.tries += 1;
        let is_over = match &goal {
            Goal::Members(voters, learners) => self.change(world, voters, learners)?,
            Goal::Leader(to, _) => self.transfer(world, *to)?,
        };
        if is_over || self.tries >= TRIES_MAX {
            self.goal = None;
            self.stop_removed_nodes(world)?;
            self.think(now);
        }
        Ok(())
    }

    fn think(&mut self, now: MonoTime) {
        let average_us = u64::try_from(self.workload.think.as_micros()).unwrap_or(u64::MAX / 4);
        self.wakes_at = now + Duration::from_micros(self.random.below(2 * average_us + 1));
    }

    fn one_of(&mut self, nodes: &[NodeId]) -> Option<NodeId> {
        let index = self.random.next_u64().checked_rem(nodes.len() as u64)?;
        nodes.get(index as usize).copied()
    }

    /// Picks the leader, or sometimes any running node.
    fn pick_node(&mut self, world: &World) -> Option<NodeId> {
        let up: Vec<NodeId> = world.ids().into_iter().filter(|node| world.is_up(*node)).collect();
        world.leader().filter(|_| self.random.below(3) > 0).or_else(|| self.one_of(&up))
    }
}

impl Operator {
    /// Returns true if the goal is reached or has become impossible.
    fn change(
        &mut self,
        world: &mut World,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) -> Result<bool, Violation> {
        let Some(node) = self.pick_node(world) else { return Ok(false) };
        let Some(status) = world.status(node) else { return Ok(false) };
        let current = status.membership;
        let mut target = world.members(current.version, voters.iter().copied(), learners.iter().copied());
        for (node, member) in &mut target.members {
            member.priority = self.priorities.get(node).copied().unwrap_or_default();
        }
        // A voter whose disk was replaced must leave before it can return.
        let has_another_disk = |node: &NodeId| {
            let store = |members: &Membership| members.members.get(node).map(|member| member.store);
            current.is_voter(*node) && store(&target).is_some_and(|disk| store(&current) != Some(disk))
        };
        let leave: BTreeSet<NodeId> = voters.union(learners).copied().filter(has_another_disk).collect();
        if !leave.is_empty() {
            target = (*current).clone();
            target.outgoing.clear();
            target.voters.retain(|node| !leave.contains(node));
            target.members.retain(|node, _| !leave.contains(node));
        }
        let Some(mut step) = next_step(&current, &target) else { return Ok(!status.is_changing) };
        if !has_intact_quorum(world, &step) {
            return Ok(true);
        }
        // Simulates an operator with an outdated view.
        if self.random.below(12) == 0 {
            step.version = step.version.saturating_sub(1);
        }
        self.await_response(world.change_membership(node, step)?, world.now());
        Ok(false)
    }

    fn transfer(&mut self, world: &mut World, to: Option<NodeId>) -> Result<bool, Violation> {
        if self.is_transferred(world) && self.tries > 1 {
            world.record(Event::Transferred(world.leader().unwrap_or(NodeId::NONE)));
            return Ok(true);
        }
        // Transfers may fail, so the operator gives up early.
        if self.tries > 3 {
            return Ok(true);
        }
        let Some(node) = self.pick_node(world) else { return Ok(true) };
        self.await_response(world.transfer_leadership(node, to)?, world.now());
        Ok(false)
    }

    fn await_response(&mut self, node: Option<RequestId>, now: MonoTime) {
        self.awaited = node.map(|id| (id, now + self.workload.timeout));
    }

    fn is_transferred(&self, world: &World) -> bool {
        match &self.goal {
            Some(Goal::Leader(Some(to), _)) => world.leader() == Some(*to),
            Some(Goal::Leader(None, before)) => world.leader().is_some_and(|leader| Some(leader) != *before),
            _ => false,
        }
    }
}

/// Whether a quorum of this configuration has intact disks.
fn has_intact_quorum(world: &World, members: &Membership) -> bool {
    members.quorums().for_progress(world.config.write_quorum).reached(|node| {
        let store = members.members.get(&node).map(|member| member.store);
        world.store(node) == store && !world.atlas().is_lost(node)
    })
}

impl Operator {
    fn draw(&mut self, world: &mut World) -> Result<Option<Goal>, Violation> {
        world.update_atlas();
        let current = world.chosen_membership();
        let intact: Vec<NodeId> = world.ids().into_iter().filter(|node| !world.atlas().is_lost(*node)).collect();
        let voters: Vec<NodeId> = current.voters.iter().copied().collect();
        let learners: Vec<NodeId> = current.learners.iter().copied().collect();
        let others: Vec<NodeId> = intact.iter().copied().filter(|node| !current.contains(*node)).collect();
        let mut goal = (current.voters.clone(), current.learners.clone());
        match self.random.below(10) {
            0 | 1 => goal = self.random_members(&intact),
            2 => goal.1.extend(self.one_of(&others).filter(|_| learners.len() < LEARNERS_MAX)),
            3 => {
                let promoted = self.one_of(&learners).or_else(|| self.one_of(&others));
                goal.1.retain(|node| Some(*node) != promoted);
                goal.0.extend(promoted);
            }
            4 => {
                let all: Vec<NodeId> = current.members.keys().copied().collect();
                let removed = self.one_of(&all);
                goal.0.retain(|node| Some(*node) != removed);
                goal.1.retain(|node| Some(*node) != removed);
            }
            5 => {
                if let Some((out, new)) = self.one_of(&voters).zip(self.one_of(&others)) {
                    goal.0.remove(&out);
                    goal.0.insert(new);
                }
            }
            6 if self.workload.replaces_disks => return self.replace_disk(world, &voters),
            7 => self.priorities = world.ids().into_iter().map(|node| (node, self.random.below(3) as u8)).collect(),
            _ => {
                let any = self.one_of(&intact);
                let to = if self.random.below(3) == 0 { None } else { self.one_of(&voters).or(any) };
                return Ok(Some(Goal::Leader(to, world.leader())));
            }
        }
        // New members must run, with their old disk or an empty one.
        for node in goal.0.iter().chain(&goal.1).copied().collect::<Vec<_>>() {
            self.prepare_member(world, node, current.contains(node))?;
        }
        Ok((!goal.0.is_empty()).then_some(Goal::Members(goal.0, goal.1)))
    }

    fn random_members(&mut self, intact: &[NodeId]) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let mut left = intact.to_vec();
        let size = 1 + self.random.below(left.len().max(1) as u64);
        let mut voters = BTreeSet::new();
        for _ in 0..size.min(left.len() as u64) {
            voters.insert(left.swap_remove(self.random.below(left.len() as u64) as usize));
        }
        let learners = if self.random.below(3) == 0 { left.into_iter().take(1).collect() } else { BTreeSet::new() };
        (voters, learners)
    }

    /// Replaces a voter's disk: the node leaves the configuration, and returns with the new one.
    fn replace_disk(&mut self, world: &mut World, voters: &[NodeId]) -> Result<Option<Goal>, Violation> {
        let Some(node) = self.one_of(voters).filter(|node| world.atlas().can_lose(*node)) else {
            return Ok(None);
        };
        let current = world.chosen_membership();
        if current.voters.len() < 2 {
            return Ok(None);
        }
        world.replace_disk(node)?;
        let without: BTreeSet<NodeId> = current.voters.iter().copied().filter(|voter| *voter != node).collect();
        self.next = vec![Goal::Members(current.voters.clone(), current.learners.clone())];
        Ok(Some(Goal::Members(without, current.learners.clone())))
    }

    fn prepare_member(&mut self, world: &mut World, node: NodeId, is_member: bool) -> Result<(), Violation> {
        let is_used = world
            .disk(node)
            .is_some_and(|disk| disk.durable_hard_state().is_some() || !disk.durable_entries().is_empty());
        if !is_member
            && is_used
            && self.workload.replaces_disks
            && self.random.below(3) == 0
            && world.is_expendable(node)
        {
            return world.replace_disk(node);
        }
        if !is_member && !world.is_running(node) { world.restart(node) } else { Ok(()) }
    }

    fn stop_removed_nodes(&mut self, world: &mut World) -> Result<(), Violation> {
        let current = world.chosen_membership();
        for node in world.ids() {
            let is_out = !current.contains(node) && world.is_running(node) && world.is_expendable(node);
            if is_out && self.random.below(3) == 0 {
                world.crash(node, Survivors::default())?;
            }
        }
        Ok(())
    }
}
