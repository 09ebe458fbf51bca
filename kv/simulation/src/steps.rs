//! Performs the faults and the changes of a scenario, and the requests that an operator would make for them.

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{EngineStatus, MonoTime, NodeId, RequestId, Role};
use kv_api::{Command, Expect};
use scenario::{Action, Change};
use simulator::Violation;
use simulator::world::Survivors;

use crate::clients::SILENCE;
use crate::simulation::{Simulated, Simulation, invalid};

/// The pauses before an operator repeats a request that was answered without the wanted effect, and one that was not
/// answered.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const ANSWER_WAIT: Duration = Duration::from_secs(2);

impl Simulation<'_> {
    /// Performs an action, and returns whether it was complete by `limit`.
    pub(crate) fn perform_action(&mut self, action: &Action, limit: MonoTime) -> Simulated<bool> {
        match action {
            Action::Kill(node) => self.kill(self.id(*node))?,
            Action::KillLeader => self.world.leader().map_or(Ok(()), |leader| self.kill(leader))?,
            Action::Start(node) => self.world.restart(self.id(*node))?,
            Action::Pause(node) => {
                self.world.pause(self.id(*node));
                self.schedule_reviews(SILENCE);
            }
            Action::Resume(node) => self.resume(self.id(*node))?,
            Action::Heal => {
                for node in self.world.ids() {
                    self.world.restart(node)?;
                    self.resume(node)?;
                }
            }
            Action::Links(links) => self.set_links(links),
            Action::SlowMinority(minority) => {
                let leads = |node: &u64| self.holds_at(self.id(*node), |status| status.role == Role::Leader);
                self.set_links(&minority.links_with((1..=minority.nodes).filter(leads).collect()));
            }
            Action::Disk { node, delay_ms } => {
                self.world.set_disk_delay(self.id(*node), delay_ms.map(Duration::from_millis))
            }
            Action::MissPut(node) => return self.miss_put(self.id(*node), limit),
            Action::Change(change) => return self.change(change, limit),
        }
        Ok(true)
    }

    /// Ends a process. The operating system keeps what the process has written, whether it was synced or not.
    pub(crate) fn kill(&mut self, node: NodeId) -> Simulated {
        let survivors = Survivors { batches: 0, ..self.world.unsynced_data(node) };
        self.world.crash(node, survivors)?;
        self.killed.insert(node);
        self.reset_front_end(node);
        self.disconnect(node);
        Ok(())
    }

    fn resume(&mut self, node: NodeId) -> Simulated {
        self.world.resume(node);
        self.schedule_reviews(SILENCE);
        self.retry(node)
    }

    /// Returns whether a node runs and its status has a property.
    pub(crate) fn holds_at(&self, node: NodeId, property: impl Fn(&EngineStatus) -> bool) -> bool {
        self.world.status(node).is_some_and(|status| property(&status))
    }

    /// Proposes an entry. [`Simulation::answers`] gets its outcome.
    pub(crate) fn propose(&mut self, node: NodeId, entry: Bytes) -> Simulated<Option<RequestId>> {
        let id = self.world.propose(node, entry)?;
        self.answers.extend(id.map(|id| (id, None)));
        Ok(id)
    }

    /// Writes a key at a node, and returns whether that has succeeded by `limit`.
    pub(crate) fn put(&mut self, node: NodeId, value_bytes: usize, limit: MonoTime) -> Simulated<bool> {
        let entry = put_entry("key", value_bytes)?;
        self.repeat_until(limit, |it| it.world.propose(node, entry.clone()), |_, answer| answer == Some(true))
    }

    /// Repeats a request until `is_done` holds, which also gets the answer to the last request. Returns whether that was
    /// the case by `limit`.
    pub(crate) fn repeat_until(
        &mut self,
        limit: MonoTime,
        request: impl Fn(&mut Self) -> Result<Option<RequestId>, Violation>,
        is_done: impl Fn(&Self, Option<bool>) -> bool,
    ) -> Simulated<bool> {
        let (mut last, mut again) = (None, self.now());
        self.wait(limit, |it| {
            let answer = last.and_then(|id| it.answers[&id]);
            if is_done(it, answer) {
                return Ok(true);
            }
            again = if answer == Some(false) || last.is_none() { again.min(it.now() + RETRY_PAUSE) } else { again };
            if it.now() >= again {
                (last, again) = (request(it)?, it.now() + ANSWER_WAIT);
                it.answers.extend(last.map(|id| (id, None)));
            }
            Ok(false)
        })
    }

    fn miss_put(&mut self, outdated: NodeId, limit: MonoTime) -> Simulated<bool> {
        if !self.put(self.leader, 0, limit)? {
            return Ok(false);
        }
        let last_index = self.world.status(outdated).map(|status| status.last_index);
        let is_ahead =
            |it: &Self, node| it.world.status(node).is_none_or(|status| Some(status.last_index) > last_index);
        self.wait(limit, |it| Ok(it.world.ids().into_iter().all(|node| node == outdated || is_ahead(it, node))))
    }

    /// Returns the node at which an operator makes requests and observes them.
    fn observer(&self) -> NodeId {
        self.loads.first().map_or(self.leader, |clients| clients.node())
    }

    pub(crate) fn change(&mut self, change: &Change, limit: MonoTime) -> Simulated<bool> {
        let seen = |it: &Self, property: &dyn Fn(&EngineStatus) -> bool| it.holds_at(it.observer(), property);
        match *change {
            Change::NewLeader => {
                let first = self.leader;
                self.wait(limit, |it| Ok(it.world.leader_of(it.observer()).is_some_and(|leader| leader != first)))
            }
            Change::Transfer(node) => self.repeat_until(
                limit,
                |it| it.world.transfer_leadership(it.observer(), Some(it.id(node))),
                |it, _| it.world.leader_of(it.observer()) == Some(it.id(node)),
            ),
            Change::Promote(node) => self.change_member(self.id(node), Some(Role::Follower), limit),
            Change::Remove(node) => self.change_member(self.id(node), None, limit),
            Change::Switch(ref name) => {
                let engines = self.front_ends[&self.observer()].engines().names();
                let missing = || invalid(format!("this engine cannot switch to {name}; leave it out of the case"));
                let engine = engines.into_iter().find(|engine| engine.as_str() == name).ok_or_else(missing)?;
                let era = self.world.status(self.observer()).map(|status| status.ballot.era());
                self.repeat_until(
                    limit,
                    |it| it.world.switch_engine(it.observer(), engine),
                    |it, _| seen(it, &|status| Some(status.ballot.era()) > era && status.leader.is_some()),
                )
            }
        }
    }

    /// Makes a node a learner or a voter, or removes it.
    pub(crate) fn change_member(&mut self, node: NodeId, role: Option<Role>, limit: MonoTime) -> Simulated<bool> {
        let (is_member, is_voter) = (role.is_some(), role.is_some_and(|role| role != Role::Learner));
        // A removed node may never learn of its removal.
        let observer =
            |it: &Self| if it.observer() == node { it.world.leader().unwrap_or(node) } else { it.observer() };
        let request = |it: &mut Self| {
            let Some(members) = it.world.status(observer(it)).map(|status| status.membership) else { return Ok(None) };
            let voters = members.voters.iter().copied().filter(|it| *it != node).chain(is_voter.then_some(node));
            let learners = members.learners.iter().copied().filter(|it| *it != node);
            let target =
                it.world.members(members.version, voters, learners.chain((is_member && !is_voter).then_some(node)));
            it.world.change_membership(observer(it), target)
        };
        self.repeat_until(limit, request, |it, _| {
            it.holds_at(observer(it), |EngineStatus { membership, is_changing, .. }| {
                let is_stable = !is_changing && !membership.is_joint();
                is_stable && (membership.contains(node), membership.is_voter(node)) == (is_member, is_voter)
            })
        })
    }
}

pub(crate) fn put_entry(key: &str, value_bytes: usize) -> Simulated<Bytes> {
    let (key, value) = (key.as_bytes().to_vec().into(), vec![b'v'; value_bytes].into());
    Command::Put { key, value, expect: Expect::Any }.encode().map_err(invalid)
}
