//! The event loop. It interleaves the events of the clients and the front ends with those of the simulator's world.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, RequestId};
use kv_relay::Faults;
use kv_service::ReplicaSettings;
use scenario::{Failure, Link, Scenario};
use simulator::world::measured::{Costs, NodeSettings, Path};
use simulator::{Violation, World, WorldConfig};

use crate::clients::{Attempt, Clients};
use crate::front_end::{FrontEnd, Kind, Request};

/// How often a condition is checked while the simulation waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The result of a part of a simulation.
pub(crate) type Simulated<T = ()> = Result<T, Stop>;

/// Why a simulation ends early.
pub(crate) struct Stop(pub(crate) Failure);

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Stop {
        Stop(Failure::Violation(violation.to_string()))
    }
}

pub(crate) fn invalid(error: impl ToString) -> Stop {
    Stop(Failure::Invalid(error.to_string()))
}

pub(crate) fn unfit<T>(problem: &str) -> Simulated<T> {
    Err(Stop(Failure::Unfit(problem.to_owned())))
}

/// An event of the clients or of a front end. A number is the position of a load.
pub(crate) enum Event {
    /// The next operation of an open loop is due.
    Due(usize),
    /// A worker is free again after a failure.
    Free(usize),
    /// The oldest operation may have timed out.
    Timeout(usize),
    /// The clients check whether they should use another node.
    Review(usize),
    Send(Attempt),
    /// A node has read a request.
    Arrive(NodeId, Attempt),
    /// A client gets a response. `true` is a success.
    Respond(Attempt, bool),
    /// The requests that wait at a node may start.
    StartBatch(NodeId, Kind),
    /// A node repeats its requests that had no leader.
    Retry(NodeId),
    /// A node repeats the reads from before this time, at which its leader has changed.
    RepeatReads(NodeId, MonoTime),
}

pub(crate) struct Simulation<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) world: World,
    /// The node that leads when the load begins.
    pub(crate) leader: NodeId,
    pub(crate) front_ends: BTreeMap<NodeId, FrontEnd>,
    /// The entries and barriers that an engine has not answered yet.
    pub(crate) requests: BTreeMap<RequestId, Request>,
    /// The requests that the scenario itself has made, and whether each has succeeded.
    pub(crate) answers: BTreeMap<RequestId, Option<bool>>,
    pub(crate) loads: Vec<Clients>,
    /// The nodes that were killed since the start of the warm-up.
    pub(crate) killed: BTreeSet<NodeId>,
    /// The start of the warm-up.
    pub(crate) began: MonoTime,
    events: BTreeMap<(MonoTime, u64), Event>,
    scheduled: u64,
}

impl<'a> Simulation<'a> {
    /// Starts all nodes.
    pub(crate) fn new(scenario: &'a Scenario) -> Simulated<Simulation<'a>> {
        let Scenario { seed, model, nodes, voters, .. } = scenario;
        model.check().map_err(invalid)?;
        let settings = nodes.iter().map(|flags| ReplicaSettings::parse(flags).map_err(invalid));
        let settings: Vec<ReplicaSettings> = settings.collect::<Simulated<_>>()?;
        let snapshots = settings.first().ok_or_else(|| invalid("there is no node"))?.snapshots.clone();
        if settings.iter().any(|it| it.snapshots != snapshots) {
            return Err(invalid("a simulation needs the same flags for snapshots at all nodes; move them to flags"));
        }
        let spare_nodes = nodes.len() as u64 - voters;
        let config = WorldConfig { nodes: *voters, spare_nodes, seed: *seed, snapshots, ..WorldConfig::default() };
        let costs = Costs {
            message_ns: model.message_ns,
            message_kibibyte_ns: model.message_kibibyte_ns,
            write_ns: model.write_ns,
            record_ns: model.record_ns,
            change_ns: model.change_ns,
            sync_us: model.sync_us.clone(),
            sync_kibibyte_ns: model.sync_kibibyte_ns,
        };
        let world = World::measured(config, costs, settings.iter().map(node_settings).collect()).map_err(invalid)?;
        let mut simulation = Simulation {
            scenario,
            leader: NodeId(scenario.leader.unwrap_or(1)),
            front_ends: world.ids().into_iter().zip(settings.into_iter().map(FrontEnd::new)).collect(),
            world,
            requests: BTreeMap::new(),
            answers: BTreeMap::new(),
            loads: Vec::new(),
            killed: BTreeSet::new(),
            began: MonoTime::default(),
            events: BTreeMap::new(),
            scheduled: 0,
        };
        simulation.change_links(&Faults::default(), |_, _| true);
        Ok(simulation)
    }

    /// Returns the node that has this number in the scenario.
    pub(crate) fn id(&self, number: u64) -> NodeId {
        let Scenario { leader, voters, .. } = *self.scenario;
        NodeId(if leader.is_some() || number > voters { number } else { (number + self.leader.0 - 2) % voters + 1 })
    }

    pub(crate) fn now(&self) -> MonoTime {
        self.world.now()
    }

    pub(crate) fn schedule(&mut self, due: MonoTime, event: Event) {
        self.scheduled += 1;
        self.events.insert((due.max(self.now()), self.scheduled), event);
    }

    pub(crate) fn run_until(&mut self, until: MonoTime) -> Simulated {
        self.run_until_or(until, false)
    }

    /// Runs the events up to this time. With `stops_at_news` it returns after the first response or change of a role.
    fn run_until_or(&mut self, until: MonoTime, stops_at_news: bool) -> Simulated {
        loop {
            let next = self.events.first_key_value().map_or(until, |((due, _), _)| until.min(*due));
            self.world.run_until_news(next)?;
            let (responses, role_changes) = (self.world.take_responses(), self.world.take_role_changes());
            if !responses.is_empty() || !role_changes.is_empty() {
                responses.into_iter().try_for_each(|response| self.on_response(response))?;
                role_changes.into_iter().for_each(|node| self.on_role_change(node));
                if stops_at_news {
                    return Ok(());
                }
                continue;
            }
            match self.events.first_entry().filter(|first| first.key().0 <= until) {
                Some(first) => {
                    let event = first.remove();
                    self.perform(event)?;
                }
                None => return Ok(()),
            }
        }
    }

    fn perform(&mut self, event: Event) -> Simulated {
        match event {
            Event::Due(load) => self.on_due(load),
            Event::Free(load) => self.on_free(load),
            Event::Timeout(load) => self.on_timeout(load),
            Event::Review(load) => self.review(load),
            Event::Send(attempt) => self.send(attempt),
            Event::Respond(attempt, is_success) => self.on_client_response(attempt, is_success),
            Event::Arrive(node, attempt) => self.on_arrival(node, attempt)?,
            Event::StartBatch(node, kind) => self.start_batch(node, kind)?,
            Event::Retry(node) => self.retry(node)?,
            Event::RepeatReads(node, before) => self.repeat_reads(node, before)?,
        }
        Ok(())
    }

    /// Runs until `check` holds, and returns whether that was the case by `limit`. The check may make requests.
    pub(crate) fn wait(
        &mut self,
        limit: MonoTime,
        mut check: impl FnMut(&mut Self) -> Simulated<bool>,
    ) -> Simulated<bool> {
        while !check(self)? {
            if self.now() >= limit {
                return Ok(false);
            }
            self.run_until_or(limit.min(self.now() + POLL_INTERVAL), true)?;
        }
        Ok(true)
    }

    pub(crate) fn set_links(&mut self, links: &[Link]) {
        links.iter().for_each(|link| self.set_link(link.from, link.to, &link.faults));
    }

    /// Sets the faults of the selected directions.
    pub(crate) fn change_links(&mut self, faults: &Faults, select: impl Fn(u64, u64) -> bool) {
        let nodes = 1..=self.scenario.nodes.len() as u64;
        for (from, to) in nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to))) {
            if from != to && select(from, to) {
                self.set_link(from, to, faults);
            }
        }
    }

    fn set_link(&mut self, from: u64, to: u64, faults: &Faults) {
        let Scenario { model, links, .. } = self.scenario;
        // The transport removes duplicates, and its congestion control keeps the queue from overflowing.
        let Faults { delay_us, jitter_us, loss, reorder, rate_bytes_per_s, cut, duplicate: _, queue_bytes: _ } =
            *faults;
        let path = Path {
            delay_us: delay_us + if links.is_empty() { model.link_us } else { model.relayed_link_us },
            jitter_us,
            loss_permille: loss.permille().into(),
            reorder_permille: reorder.permille().into(),
            bytes_per_second: Some(rate_bytes_per_s).filter(|rate| *rate > 0),
            is_cut: cut,
        };
        self.world.set_path(self.id(from), self.id(to), path);
    }
}

fn node_settings(settings: &ReplicaSettings) -> NodeSettings {
    let ReplicaSettings { engine, timing, options, write_quorum, is_synced, log_delay, replication_streams, .. } =
        settings.clone();
    NodeSettings { engine, timing, options, write_quorum, is_synced, log_delay, replication_streams }
}
