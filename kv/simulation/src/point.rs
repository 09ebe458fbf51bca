//! The course of one point, which is that of a real run.
//!
//! ```text
//!   election │ learners │ links │ backlog │ warm-up │ window ── steps ── │ heal │ the last responses
//!                                                   ▲ counts             ▲ counts
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Role};
use kv_relay::Faults;
use scenario::{Action, Backlog, Change, Changes, Counts, Failure, Outcome, Route, Scenario, Step};
use simulator::world::measured::NodeCounts;

use crate::clients::Clients;
use crate::simulation::{Simulated, Simulation, Stop, unfit};
use crate::steps::put_entry;

/// The time limit for each part of the preparation.
pub(crate) const PREPARATION_MAX: Duration = Duration::from_secs(180);
/// The time between the first election and the choice of the first leader.
const SETTLING: Duration = Duration::from_secs(1);
/// The interval between the first two campaigns.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(200);
/// The longest time by which the seed shifts the load against the heartbeats.
const SHIFT_US_MAX: u64 = 100_000;

pub(crate) fn measure(scenario: &Scenario) -> Result<Outcome, Failure> {
    let run = || {
        let mut simulation = Simulation::new(scenario)?;
        simulation.prepare()?;
        match &scenario.open_tail {
            Some(tail) => simulation.measure_open_tail(tail),
            None => simulation.measure_load(),
        }
    };
    run().map_err(|Stop(failure)| failure)
}

impl Simulation<'_> {
    fn prepare(&mut self) -> Simulated {
        let (Scenario { voters, nodes, links, seed, .. }, limit) = (self.scenario, self.now() + PREPARATION_MAX);
        self.elect(limit)?;
        for learner in voters + 1..=nodes.len() as u64 {
            if !self.change_member(NodeId(learner), Some(Role::Learner), limit)? {
                return unfit("a learner cannot join; leave out this engine");
            }
        }
        self.wait_in_sync()?;
        self.set_links(links);
        self.run_until(self.now() + Duration::from_micros(consensus_api::SeededRandom::new(*seed).below(SHIFT_US_MAX)))
    }

    /// Elects the first leader. The cluster gets time to settle, because OmniPaxos, for one, replaces a leader that was
    /// elected before its first heartbeats.
    fn elect(&mut self, limit: MonoTime) -> Simulated {
        let (leader, mut interval) = (self.leader, CAMPAIGN_INTERVAL);
        while self.world.leader_of(leader).is_none() && self.now() < limit {
            self.world.campaign(leader)?;
            self.wait(self.now() + interval, |it| Ok(it.world.leader_of(leader).is_some()))?;
            // With slow disks, an election takes longer than the first interval.
            interval *= 2;
        }
        self.run_until(self.now() + SETTLING)?;
        self.wait_in_sync()?;
        if self.scenario.leader.is_none() {
            self.leader = self.world.leader().unwrap_or(leader);
        } else if !self.change(&Change::Transfer(leader.0), limit)? {
            return unfit("the wanted node does not become the leader; leave out leader");
        }
        Ok(())
    }

    /// Waits until all running members follow one leader, and have applied everything that it has committed.
    pub(crate) fn wait_in_sync(&mut self) -> Simulated {
        let is_in_sync = self.wait(self.now() + PREPARATION_MAX, |Simulation { world, .. }| {
            let Some(leader) = world.leader().and_then(|leader| world.status(leader)) else { return Ok(false) };
            let follows =
                |node| world.leader_of(node) == leader.leader && world.applied(node) >= Some(leader.commit_index);
            // A future learner runs from the start, but hears nothing until it is added.
            let members = world.ids().into_iter().filter(|node| leader.membership.contains(*node));
            Ok(members.filter(|node| world.is_running(*node)).all(follows))
        })?;
        if is_in_sync { Ok(()) } else { unfit("the nodes do not catch up with a leader; raise the election timeout") }
    }

    fn write_backlog(&mut self, Backlog { puts, value_bytes, absent, partitioned }: Backlog) -> Simulated {
        let (leader, limit) = (self.leader, self.now() + PREPARATION_MAX);
        let absent = absent.map(|number| self.id(number));
        absent.map_or(Ok(()), |node| self.kill(node))?;
        self.change_links(&Faults { cut: true, ..Faults::default() }, |from, to| {
            [Some(from), Some(to)].contains(&partitioned)
        });
        let (mut open, mut sent, mut done) = (Vec::new(), 0, 0);
        let is_written = self.wait(limit, |it| {
            done += open.iter().filter(|id| it.answers[*id] == Some(true)).count();
            open.retain(|id| it.answers[id].is_none());
            for _ in open.len()..Backlog::IN_FLIGHT {
                sent += 1;
                open.extend(it.propose(leader, put_entry(&format!("backlog-{sent}"), value_bytes)?)?);
            }
            Ok(done >= puts)
        })?;
        absent.map_or(Ok(()), |node| self.world.restart(node))?;
        let has_returned = self.wait(limit, |it| Ok(absent.is_none_or(|node| it.world.leader_of(node).is_some())))?;
        if is_written && has_returned { Ok(()) } else { unfit("the backlog cannot be written; lower its puts") }
    }

    fn measure_load(mut self) -> Simulated<Outcome> {
        let Scenario { loads, backlog, warmup_ms, window_ms, .. } = self.scenario;
        backlog.map_or(Ok(()), |backlog| self.write_backlog(backlog))?;
        let node = |route| if let Route::Node(number) = route { self.id(number) } else { self.leader };
        self.loads = loads.iter().map(|load| Clients::new(load, node(load.route))).collect::<Simulated<_>>()?;
        self.began = self.now();
        self.killed.clear();
        (0..loads.len()).for_each(|load| self.begin_load(load));
        let mut changes = Changes::default();
        self.run_steps(0, *warmup_ms, &mut changes)?;
        let before = self.node_counts();
        self.run_steps(*warmup_ms, warmup_ms + window_ms, &mut changes)?;
        if self.scenario.leader_stays_ms == Some(warmup_ms + window_ms) {
            self.check_leader()?;
        }
        let counts = self.counts_since(&before, |counts| counts.sent_bytes);
        self.end_faults();
        // Every operation ends by its timeout.
        self.wait(MonoTime::NEVER, |it| Ok(it.loads.iter().all(Clients::is_idle)))?;
        let reports = self.loads.into_iter().map(Clients::report).collect();
        Ok(Outcome { reports, counts, has_killed: !self.killed.is_empty(), changes, first_put_us: None })
    }

    /// Runs the time between these two times since the start of the warm-up, with its steps.
    fn run_steps(&mut self, from_ms: u64, to_ms: u64, changes: &mut Changes) -> Simulated {
        let (Scenario { steps, leader_stays_ms, .. }, began) = (self.scenario, self.began);
        let (time, mut must_check) = (|ms| began + Duration::from_millis(ms), *leader_stays_ms);
        for (position, step) in steps.iter().enumerate().filter(|(_, step)| (from_ms..to_ms).contains(&step.at_ms)) {
            self.run_until(time(step.at_ms))?;
            if must_check.take_if(|ms| *ms == step.at_ms).is_some() {
                self.check_leader()?;
            }
            let since = self.now();
            let is_complete = self.perform_action(&step.action, time(Step::limit_ms(steps, position, to_ms)))?;
            if matches!(step.action, Action::Change(_)) || !is_complete {
                changes.add(self.now().since(since), is_complete);
            }
        }
        self.run_until(time(to_ms))
    }

    fn check_leader(&self) -> Simulated {
        let leads = self.holds_at(self.leader, |status| status.role == Role::Leader);
        if leads { Ok(()) } else { Err(Stop(Failure::LeaderMoved)) }
    }

    fn end_faults(&mut self) {
        self.set_links(&self.scenario.links);
        self.world.ids().into_iter().for_each(|node| self.world.set_disk_delay(node, Some(Duration::ZERO)));
    }

    pub(crate) fn node_counts(&self) -> BTreeMap<NodeId, NodeCounts> {
        self.world.ids().into_iter().map(|node| (node, self.world.node_counts(node))).collect()
    }

    /// Returns what the nodes that were not killed have done since they had these counts.
    pub(crate) fn counts_since(&self, before: &BTreeMap<NodeId, NodeCounts>, bytes: fn(&NodeCounts) -> u64) -> Counts {
        let after = self.node_counts();
        let grown = |node: &NodeId, count: fn(&NodeCounts) -> u64| count(&after[node]) - count(&before[node]);
        let survivors = || after.keys().filter(|node| !self.killed.contains(node));
        let sum = |count| survivors().map(|node| grown(node, count)).sum();
        Counts {
            messages: sum(|it| it.sent_messages),
            bytes: sum(bytes),
            syncs: sum(|it| it.syncs),
            written_entries: sum(|it| it.written_entries),
            rewritten_entries: sum(|it| it.rewritten_entries),
            leaderships: sum(|it| it.leaderships),
            nodes_with_snapshot: survivors().filter(|node| grown(node, |it| it.snapshots) > 0).count() as u64,
            leader_busy_us: grown(&self.leader, |it| it.busy_ns) / 1000,
        }
    }
}
