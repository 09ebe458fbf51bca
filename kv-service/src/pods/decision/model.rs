//! Explores [`next_step`] with a model checker. The decisions are real; the nodes, Kubernetes and the operator are models.
//!
//! At each decision, the API server and DNS may fail, and the step may take effect much later. A cluster serves while
//! a majority of its members run. The operator causes a bounded number of events, and may follow any advice.

use consensus_api::StoreId;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::*;

/// The ordinal of each process. The last process is a replacement for pod 1 that starts beside it.
const ORDINALS: [usize; 4] = [0, 1, 2, 1];
const REPLACEMENT: usize = 3;
const NO_REVIVAL: &str = "a replaced cluster never serves again";
const NO_LOSS: &str = "no step and no advice deletes the volume of a member";
const SETTLES: &str = "once the faults end, the set serves or says what to do";

type Rule = fn(&Facts) -> Step;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Stopped,
    Starting,
    Decided(Step),
    Running,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Process {
    phase: Phase,
    volume: Option<Volume>,
    discarded: Option<Volume>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Restart(usize),
    RestartAll,
    Scale(usize),
    /// Exchanges the pod's volume with its spare volume, which is blank at first.
    SwapVolume(usize),
    Restore,
    Recover(usize),
    /// Stops all pods, and deletes the record.
    Reinstall,
    StartReplacement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Decide { at: usize, has_api: bool, has_dns: bool },
    Continue(usize),
    Operator(Event),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Set {
    size: usize,
    record: Record,
    processes: [Process; 4],
    spares: [Option<Volume>; 3],
    /// The position of a cluster is its id.
    clusters: Vec<Members>,
    /// The cluster of the last restore or recovery that was recorded, or else the first cluster.
    current: ClusterId,
    has_lost_data: bool,
    events_left: u8,
}

impl Set {
    /// Returns one running pod, which has bootstrapped the first cluster.
    fn new() -> Set {
        let (processes, spares, clusters, current) = Default::default();
        let mut set = Set {
            size: 1,
            record: Record::Names(current),
            processes,
            spares,
            clusters,
            current,
            has_lost_data: false,
            events_left: 0,
        };
        set.found(0, NodeId(1));
        set.take(0, Step::Join(NodeId(1)));
        set
    }

    fn found(&mut self, at: usize, node: NodeId) {
        let (cluster, store) = (ClusterId(self.clusters.len() as u128), StoreId(at as u128));
        self.clusters.push(Members { cluster, version: 0, is_confirmed: false, nodes: vec![(node, store, Some(at))] });
        self.processes[at].volume =
            Some(Volume { node, store, cluster: Some(cluster), is_successor: true, ..Volume::default() });
    }

    fn members(&self, cluster: ClusterId) -> &Members {
        &self.clusters[cluster.0 as usize]
    }

    fn is_member(&self, process: &Process, cluster: ClusterId) -> bool {
        process.volume.is_some_and(|it| it.cluster == Some(cluster) && self.members(cluster).lists(it.node, it.store))
    }

    fn has_majority(&self, cluster: ClusterId, counts: fn(Phase) -> bool) -> bool {
        let count = self.processes.iter().filter(|it| counts(it.phase) && self.is_member(it, cluster)).count();
        2 * count > self.members(cluster).nodes.len()
    }

    fn serves(&self, cluster: ClusterId) -> bool {
        self.has_majority(cluster, |phase| phase == Phase::Running)
    }

    fn state_of(&self, ordinal: usize) -> PodState {
        let is_replaced = ordinal == ORDINALS[REPLACEMENT] && self.processes[REPLACEMENT].phase != Phase::Stopped;
        let process = &self.processes[if is_replaced { REPLACEMENT } else { ordinal }];
        match (process.phase, process.volume.and_then(|volume| volume.cluster)) {
            (Phase::Stopped, _) => PodState::Silent,
            (Phase::Running, Some(cluster)) => {
                let is_confirmed = self.serves(cluster) && self.is_member(process, cluster);
                PodState::Runs(Members { is_confirmed, ..self.members(cluster).clone() })
            }
            _ => process.volume.map_or(PodState::Blank, Volume::state),
        }
    }

    fn facts(&self, at: usize, has_api: bool, has_dns: bool) -> Facts {
        let (Process { volume, discarded, .. }, ordinal) = (self.processes[at], ORDINALS[at]);
        let (size, record) =
            if has_api { (self.size, self.record) } else { (volume.map_or(0, |it| it.size), Record::Unknown) };
        let ask = |other| (other, if has_dns { self.state_of(other) } else { PodState::Silent });
        let survey = Survey((0..size).filter(|other| *other != ordinal).map(ask).collect());
        // The worst case is that each of two pods with one name reaches only itself.
        Facts { ordinal, volume, discarded, size, record, survey, is_name_taken: false }
    }

    /// Changes the members of the current cluster, if it serves.
    fn change_members(&mut self, change: impl FnOnce(&mut Vec<(NodeId, StoreId, Option<usize>)>)) {
        if self.serves(self.current) {
            let members = &mut self.clusters[self.current.0 as usize];
            let before = members.nodes.len();
            change(&mut members.nodes);
            members.nodes.sort();
            // The version stays constant, so that the number of states is finite.
            if members.nodes.len() != before {
                self.update_sizes();
            }
        }
    }

    fn update_sizes(&mut self) {
        for process in self.processes.iter_mut().filter(|process| process.phase == Phase::Running) {
            let Some(Volume { cluster: Some(cluster), size, .. }) = &mut process.volume else { continue };
            *size =
                self.clusters[cluster.0 as usize].nodes.iter().filter_map(|it| it.2).max().map_or(0, |last| last + 1);
        }
    }

    fn delete_volume(&mut self, at: usize) -> Option<Volume> {
        self.has_lost_data |= self.is_member(&self.processes[at], self.current);
        self.processes[at].volume.take()
    }

    fn take(&mut self, at: usize, step: Step) {
        self.processes[at].phase = Phase::Starting;
        match (step, &mut self.processes[at].volume) {
            (Step::Wait(Obstacle::Replaced), _) => drop(self.delete_volume(at)),
            (Step::Wait(_), _) => {}
            (Step::Discard, _) => self.processes[at].discarded = self.delete_volume(at),
            (Step::MarkReplaced, volume) => volume.iter_mut().for_each(|volume| volume.is_replaced = true),
            (Step::Remove { node, .. }, _) => self.change_members(|nodes| nodes.retain(|member| member.0 != node)),
            (Step::Record { cluster, expected }, volume) if expected == self.record => {
                self.record = Record::Names(cluster);
                if volume.is_some_and(|volume| volume.is_successor) {
                    self.current = cluster;
                }
            }
            (Step::Record { .. }, _) => {}
            // A bootstrap needs all pods, so it never completes beside a member.
            (Step::Bootstrap, volume) => {
                *volume =
                    Some(Volume { node: founder_id(ORDINALS[at]), store: StoreId(u128::MAX), ..Volume::default() });
            }
            (Step::BootstrapAlone(node), _) => self.found(at, node),
            (Step::Join(_), Some(Volume { cluster: Some(_), is_successor, .. })) => {
                *is_successor = false;
                self.processes[at] = Process { phase: Phase::Running, discarded: None, ..self.processes[at] };
                self.update_sizes();
            }
            (Step::Join(_), _) => self.join(at),
        }
    }

    fn join(&mut self, at: usize) {
        if self.serves(self.current) && self.members(self.current).at(ORDINALS[at]).is_none() {
            let volumes = || self.processes.iter().map(|process| process.volume).chain(self.spares).flatten();
            let mut ids = (0..).map(|generation| joiner_id(ORDINALS[at], generation, None));
            let node = ids.find(|id| volumes().all(|volume| volume.node != *id)).unwrap_or_default();
            let volume = Volume { node, cluster: Some(self.current), ..Volume::default() };
            self.change_members(|nodes| nodes.push((node, volume.store, Some(ORDINALS[at]))));
            self.processes[at].volume = Some(volume);
            self.take(at, Step::Join(node));
        }
    }

    /// Takes the decided step, or does what a running pod does.
    fn advance(&mut self, at: usize) {
        let process = self.processes[at];
        match (process.phase, process.volume.and_then(|volume| volume.cluster)) {
            (Phase::Decided(step), _) => self.take(at, step),
            (Phase::Running, Some(cluster))
                if self.record.names_other_than(cluster)
                    || (self.serves(cluster) && !self.is_member(&process, cluster)) =>
            {
                self.restart(at)
            }
            _ => {}
        }
    }

    fn restart(&mut self, at: usize) {
        let phase = if ORDINALS[at] < self.size { Phase::Starting } else { Phase::Stopped };
        self.processes[at] = Process { phase, discarded: None, ..self.processes[at] };
    }

    fn restart_all(&mut self) {
        if self.processes[REPLACEMENT].phase != Phase::Stopped {
            self.processes[ORDINALS[REPLACEMENT]] = std::mem::take(&mut self.processes[REPLACEMENT]);
        }
        (0..REPLACEMENT).for_each(|at| self.restart(at));
    }

    fn apply(&mut self, event: Event) {
        if matches!(event, Event::RestartAll | Event::Restore | Event::Recover(_) | Event::Reinstall) {
            self.restart_all();
        }
        match event {
            Event::Restart(at) => self.restart(at),
            Event::RestartAll => {}
            Event::Scale(size) => {
                if self.processes[0].phase == Phase::Running && self.is_member(&self.processes[0], self.current) {
                    self.change_members(|nodes| nodes.retain(|member| member.2 < Some(size)));
                }
                self.size = size;
                self.processes[REPLACEMENT] = Process::default();
                (1..REPLACEMENT).for_each(|at| self.restart(at));
            }
            Event::SwapVolume(at) => {
                std::mem::swap(&mut self.processes[at].volume, &mut self.spares[at]);
                self.restart(at);
            }
            Event::Restore => {
                self.spares[0] = self.processes[0].volume.replace(Volume {
                    node: NodeId(1),
                    is_successor: true,
                    ..Volume::default()
                });
            }
            Event::Recover(at) => {
                if let Some(Volume { node, cluster: Some(_), .. }) = self.processes[at].volume {
                    self.found(at, node);
                }
            }
            Event::Reinstall => self.record = Record::Absent,
            Event::StartReplacement => self.restart(REPLACEMENT),
        }
    }

    /// Runs all pods without faults, and returns the state in which nothing changes any more, if there is one.
    fn settled(&self, rule: Rule) -> Option<Set> {
        let mut set = self.clone();
        for _ in 0..20 {
            let mut has_changed = false;
            for at in (0..ORDINALS.len()).flat_map(|at| [at; 2]) {
                let before = set.clone();
                match set.processes[at].phase {
                    Phase::Starting => set.take(at, rule(&set.facts(at, true, true))),
                    _ => set.advance(at),
                }
                has_changed |= set != before;
            }
            if !has_changed {
                return Some(set);
            }
        }
        None
    }

    /// Returns whether each pod runs, or waits for something that only the operator can change.
    fn needs_only_operator(&self, rule: Rule) -> bool {
        let waiting = (0..ORDINALS.len()).filter(|at| self.processes[*at].phase == Phase::Starting);
        let steps = Vec::from_iter(waiting.map(|at| rule(&self.facts(at, true, true))));
        let has_conflict = steps.iter().any(|step| matches!(step, Step::Wait(Obstacle::OtherCluster(_))));
        let could_serve = !has_conflict && self.has_majority(self.current, |phase| phase != Phase::Stopped);
        let is_hidden = self.processes[REPLACEMENT].phase != Phase::Stopped;
        (self.serves(self.current) || !could_serve)
            && steps.iter().all(|step| match step {
                Step::Wait(Obstacle::OtherCluster(_) | Obstacle::Displaced) => true,
                Step::Wait(Obstacle::NoQuorum) => !could_serve || is_hidden,
                _ => false,
            })
    }

    /// Returns whether the volumes are as `docs/kubernetes.md` assumes.
    fn meets_assumptions(&self) -> bool {
        let holds = |ordinal: usize, cluster| match self.state_of(ordinal) {
            PodState::Holds(held) | PodState::Runs(Members { cluster: held, .. }) => held == cluster,
            _ => false,
        };
        let is_whole_former_cluster = |at: usize| {
            self.processes[at].volume.is_some_and(|volume| {
                let former = volume
                    .cluster
                    .filter(|cluster| *cluster != self.current && volume.state() == PodState::Holds(*cluster));
                former
                    .is_some_and(|cluster| (0..volume.size).all(|other| other == ORDINALS[at] || holds(other, cluster)))
            })
        };
        let is_known = self.record != Record::Absent || (0..self.size).any(|ordinal| holds(ordinal, self.current));
        is_known && !(0..ORDINALS.len()).any(is_whole_former_cluster)
    }
}

struct Pods {
    rule: Rule,
    events: u8,
}

impl Model for Pods {
    type State = Set;
    type Action = Action;

    /// The sets are healthy, restored without pods 1 and 2, and recovered with the old volumes kept as spares.
    fn init_states(&self) -> Vec<Set> {
        use Event::*;
        let histories: [&[Event]; 3] = [&[], &[Restore, Scale(1)], &[Recover(1), SwapVolume(0), SwapVolume(2)]];
        let after = |mut set: Set, events: &[Event]| {
            events.iter().for_each(|event| set.apply(*event));
            let Some(set) = set.settled(next_step).filter(|set| set.serves(set.current)) else { panic!("{events:?}") };
            Set { events_left: self.events, ..set }
        };
        histories.map(|events| after(after(Set::new(), &[Scale(3)]), events)).into()
    }

    fn actions(&self, set: &Set, actions: &mut Vec<Action>) {
        for (at, process) in set.processes.iter().enumerate() {
            let faults = [(true, true), (true, false), (false, true), (false, false)];
            match process.phase {
                Phase::Starting => {
                    actions.extend(faults.map(|(has_api, has_dns)| Action::Decide { at, has_api, has_dns }))
                }
                _ => actions.push(Action::Continue(at)),
            }
        }
        // The set does not change between a pod's survey and its write of the record, which time out within seconds.
        let is_recording = set.processes.iter().any(|it| matches!(it.phase, Phase::Decided(Step::Record { .. })));
        if set.events_left > 0 {
            let mut events = vec![Event::RestartAll, Event::Restore, Event::Reinstall];
            events.extend((0..set.size).flat_map(|at| [Event::Restart(at), Event::Recover(at)]));
            if !is_recording {
                events.extend((0..set.size).map(Event::SwapVolume).chain([Event::Scale(4 - set.size)]));
            }
            // A pod that has lost its name is not asked, so it must not outlive a restore or a recovery.
            let has_successor =
                set.processes.iter().map(|it| it.volume).chain(set.spares).flatten().any(|it| it.is_successor);
            events.extend(
                (!has_successor && set.processes[1].phase == Phase::Running).then_some(Event::StartReplacement),
            );
            actions.extend(events.into_iter().map(Action::Operator));
        }
    }

    fn next_state(&self, set: &Set, action: Action) -> Option<Set> {
        let mut next = set.clone();
        match action {
            Action::Decide { at, has_api, has_dns } => match (self.rule)(&set.facts(at, has_api, has_dns)) {
                step @ (Step::Join(_) | Step::Record { .. } | Step::Remove { .. }) => {
                    next.processes[at].phase = Phase::Decided(step)
                }
                step => next.take(at, step),
            },
            Action::Continue(at) => next.advance(at),
            Action::Operator(event) => {
                next.apply(event);
                next.events_left -= 1;
                return next.meets_assumptions().then_some(next);
            }
        }
        (next != *set).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Pods>> {
        vec![
            Property::always(NO_REVIVAL, |_, set: &Set| {
                set.clusters.iter().all(|it| it.cluster == set.current || !set.serves(it.cluster))
            }),
            Property::always(NO_LOSS, |_, set: &Set| !set.has_lost_data),
            Property::always(SETTLES, |pods: &Pods, set: &Set| {
                set.settled(pods.rule).is_some_and(|set| set.needs_only_operator(pods.rule))
            }),
        ]
    }
}

fn check(events: u8) {
    let checked = Pods { rule: next_step, events }.checker().finish_when(HasDiscoveries::Any).spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

fn assert_violates(property: &'static str, rule: Rule) {
    let checker = Pods { rule, events: 2 }.checker().finish_when(HasDiscoveries::AnyOf([property].into()));
    checker.spawn_bfs().join().assert_any_discovery(property);
}

#[test]
fn the_invariants_hold_after_any_three_events() {
    check(3);
}

mod long {
    #[test]
    #[ignore = "make test-long runs it"]
    fn the_invariants_hold_after_any_four_events() {
        super::check(4);
    }
}

#[test]
fn taking_an_unknown_record_for_no_record_revives_a_cluster() {
    assert_violates(NO_REVIVAL, |facts| match facts.volume {
        Some(Volume { node, cluster: Some(_), is_successor: false, .. }) if facts.record == Record::Unknown => {
            Step::Join(node)
        }
        _ => next_step(facts),
    });
}

#[test]
fn letting_any_single_founder_replace_the_record_loses_data() {
    assert_violates(NO_LOSS, |facts| match (next_step(facts), facts.volume) {
        (Step::MarkReplaced, Some(Volume { node: NodeId(1), cluster: Some(cluster), .. }))
            if facts.survey.running().count() == 0 =>
        {
            Step::Record { cluster, expected: facts.record }
        }
        (step, _) => step,
    });
}

#[test]
fn two_pods_of_one_name_never_settle_unless_the_displaced_pod_waits() {
    assert_violates(SETTLES, |facts| match next_step(&Facts { discarded: None, ..facts.clone() }) {
        Step::Wait(Obstacle::Displaced) => Step::Discard,
        step => step,
    });
}
