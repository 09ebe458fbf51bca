//! Executes one run, phase by phase.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{Data, LogIndex, MonoTime, NodeId, ReadMode, RequestId, SeededRandom};
use engine_core::detector::LATENCY_SAMPLES;
use kv_machine::mvcc::LEASE_TTL_S_MIN;
use kv_machine::{Command, Expect};
use linearizability::{CheckResult, Model, Outcome, UnknownReason};

use super::availability::Availability;
use super::{Case, Knobs, Operations, Report};
use crate::checks::Violation;
use crate::clients::operator::Operator;
use crate::clients::{ClientError, Clients};
use crate::faults::Profile;
use crate::faults::plan::{FaultPlan, PlannedFault, RequiredFault};
use crate::protocol::EngineKind;
use crate::trace::Counts;
use crate::world::{LinkFaults, SpanUs, World};

/// The phase without faults is repeated until a write and a read have succeeded.
const HEALTHY_PHASE: Duration = Duration::from_millis(1000);
const HEALTHY_PHASES_MAX: u32 = 30;
/// A repaired majority may go this many election timeouts without progress.
const RECOVERY_TIMEOUTS_MAX: u32 = 30;
/// The number of operations that clients may begin in each turn.
const OPERATIONS_PER_TURN: usize = 25;
pub(super) const TURN: Duration = Duration::from_millis(100);
/// The maximum number of turns spent retrying required events that did not occur.
const RETRY_TURNS_MAX: u32 = 100;
/// The maximum number of attempts to let a session expire.
const EXPIRY_ATTEMPTS_MAX: u32 = 5;
/// In a healthy cluster no election may happen for this many election timeouts.
const QUIET_TIMEOUTS: u32 = 8;
/// The maximum number of states for each key in the first search for a linearizable order.
const STATES_MAX: usize = 200_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error("liveness: {0}")]
    NotLive(String),
    #[error("availability: {0}")]
    Unavailable(String),
    #[error("latency: {0}")]
    Slow(String),
    #[error("leader changes: {0}")]
    Unsettled(String),
    #[error("vacuous: the run had no {0}, which its profile requires")]
    Vacuous(String),
    #[error("linearizability: {0}")]
    NotLinearizable(String),
    #[error("undecided history: {0}")]
    Undecided(UnknownReason),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("cannot encode a probe: {0}")]
    Wire(#[from] consensus_api::codec::CodecError),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RunSummary {
    recovered_in: Option<Duration>,
    was_searched: bool,
}

/// A scheduled action of the run.
#[derive(Clone, Debug)]
pub(super) enum ScheduledAction {
    InjectFault(PlannedFault),
    WorsenFault(PlannedFault),
    RemoveFault(PlannedFault),
    Maintain,
    AllowOperations,
    SendSteadyLoad(Duration),
    CheckAvailability,
    CheckCandidates,
    SwitchEngine,
}

impl ScheduledAction {
    fn changes_faults(&self) -> bool {
        matches!(self, Self::InjectFault(_) | Self::WorsenFault(_) | Self::RemoveFault(_))
    }
}

pub(super) struct Run {
    pub(super) world: World,
    pub(super) clients: Clients,
    operator: Option<Operator>,
    random: SeededRandom,
    pub(super) knobs: Knobs,
    pub(super) plan: FaultPlan,
    /// When the last planned fault ends.
    faults_end_at: MonoTime,
    actions: BTreeMap<(MonoTime, u64), ScheduledAction>,
    scheduled: u64,
    probes: u64,
    pub(super) operations_per_turn: usize,
    pub(super) availability: Availability,
    /// The counts before the first fault.
    before_faults: Counts,
}

impl Run {
    pub(super) fn new(
        engine: EngineKind,
        case: &Case,
        knobs: &Knobs,
        plan: &FaultPlan,
        events_max: usize,
    ) -> Result<Run, Violation> {
        let mut world = World::of(engine, knobs.world(case.seed, events_max))?;
        world.checks.skip(engine.skipped_checks);
        world.record_responses();
        let nodes = knobs.nodes + knobs.spare_nodes;
        let mut clients = Clients::new(knobs.workload.clone(), nodes, case.seed ^ 0xc11e_4715);
        clients.keep_session_alive();
        if knobs.has_service_workload {
            clients.add_service_client();
        }
        Ok(Run {
            world,
            clients,
            operator: None,
            random: SeededRandom::new(case.seed ^ 0x5eed_cafe),
            knobs: knobs.clone(),
            plan: plan.clone(),
            faults_end_at: MonoTime::default(),
            actions: BTreeMap::new(),
            scheduled: 0,
            probes: 0,
            operations_per_turn: OPERATIONS_PER_TURN,
            availability: Availability::default(),
            before_faults: Counts::default(),
        })
    }

    pub(super) fn execute(&mut self) -> Result<RunSummary, RunError> {
        self.schedule(Duration::ZERO, ScheduledAction::Maintain);
        self.schedule(Duration::ZERO, ScheduledAction::AllowOperations);
        self.run_without_faults()?;
        self.run_with_faults()?;
        let mut recovered_in = None;
        // Without a quorum there is no progress, but the history must still be linearizable.
        if let Some(operator) = &mut self.operator {
            operator.stop();
        }
        if let Some(majority) = self.world.majority_to_repair(self.random.next_u64()) {
            recovered_in = Some(self.recover(&majority)?);
            // QuePaxa writes no ballot, so a node without a working quorum may have no sync that could fail.
            self.repeat_missing_faults()?;
            self.converge()?;
            self.check_expiry_under_load()?;
            self.converge_over_slow_links()?;
        }
        self.world.checks.check_copies()?;
        self.check_not_vacuous(recovered_in.is_some())?;
        let was_searched = self.check_history()?;
        Ok(RunSummary { recovered_in, was_searched })
    }

    pub(super) fn report(&mut self, case: &Case, summary: RunSummary) -> Report {
        let mut operations = Operations::default();
        for operation in self.clients.history() {
            match operation.outcome {
                Outcome::Ok => operations.done += 1,
                Outcome::Fail => operations.failed += 1,
                Outcome::Unknown => operations.unknown += 1,
            }
        }
        Report {
            engine: self.world.engine.label,
            case: case.clone(),
            counts: self.world.counts(),
            operations,
            availability: self.availability.counts,
            exemptions: self.world.checks.exemptions.clone(),
            recovered_in: summary.recovered_in,
            virtual_time: self.world.now().since(MonoTime::default()),
            was_searched: summary.was_searched,
            fingerprint: self.world.trace().fingerprint(),
        }
    }

    /// Runs a phase in which packets are lost, duplicated and delayed, but no other faults occur. The cluster must make
    /// progress.
    fn run_without_faults(&mut self) -> Result<(), RunError> {
        for _ in 0..HEALTHY_PHASES_MAX {
            self.run_until(self.world.now() + HEALTHY_PHASE)?;
            let counts = self.world.counts();
            if counts.acknowledged > 0 && counts.reads_served > 0 {
                return Ok(());
            }
            if counts.acknowledged > 0 {
                // Every client may be waiting for a write in a long queue, and then no client sends a read.
                for node in self.world.ids() {
                    self.world.read_key(node, b"probe".to_vec(), ReadMode::default())?;
                }
            }
        }
        Err(RunError::NotLive(format!(
            "no write and read succeeded in {HEALTHY_PHASES_MAX} phases of {HEALTHY_PHASE:?} without faults"
        )))
    }

    fn run_with_faults(&mut self) -> Result<(), RunError> {
        let began = self.world.now();
        self.before_faults = self.world.counts();
        let workload = self.knobs.operator.clone();
        self.operator = workload.map(|workload| Operator::new(workload, began, self.random.next_u64()));
        for planned in self.plan.faults.clone() {
            self.schedule(planned.at, ScheduledAction::InjectFault(planned));
        }
        self.schedule(Duration::ZERO, ScheduledAction::CheckAvailability);
        if let Some(interval) = self.knobs.steady_load_interval {
            self.schedule(interval, ScheduledAction::SendSteadyLoad(interval));
        }
        if self.world.engine.engines.can_switch() {
            self.schedule(Duration::ZERO, ScheduledAction::SwitchEngine);
        } else if self.plan.profile == Profile::Failover {
            self.schedule(Duration::ZERO, ScheduledAction::CheckCandidates);
        }
        self.faults_end_at = began + self.plan.duration;
        while self.world.now() < self.faults_end_at {
            self.run_until(self.faults_end_at)?;
        }
        self.repeat_missing()
    }

    /// Delays the beginning, the steps and the end of all planned faults.
    pub(super) fn postpone_faults(&mut self, by: Duration) {
        self.faults_end_at = self.faults_end_at + by;
        let postponed = |((due, number), action): (_, ScheduledAction)| {
            ((if action.changes_faults() { due + by } else { due }, number), action)
        };
        self.actions = std::mem::take(&mut self.actions).into_iter().map(postponed).collect();
    }

    /// Repeats required events and faults that did not occur, for example because all synced records were trimmed.
    fn repeat_missing(&mut self) -> Result<(), RunError> {
        if self.knobs.takes_snapshots && self.world.counts().snapshots_taken == 0 {
            self.world.ids().into_iter().for_each(|node| self.world.request_snapshot(node));
            self.run_until(self.world.now() + TURN)?;
        }
        for _ in 0..RETRY_TURNS_MAX {
            if self.needs_expired_session() || !self.lacks_event() {
                break;
            }
            self.run_until(self.world.now() + TURN)?;
        }
        // All clients are idle until their sessions expire, which takes ticks.
        for _ in 0..EXPIRY_ATTEMPTS_MAX {
            let Some(sessions) = self.knobs.workload.sessions.clone().filter(|_| self.needs_expired_session()) else {
                break;
            };
            self.clients.sleep_until_sessions_expire(self.world.now());
            self.run_until(self.world.now() + sessions.ttl * 2)?;
        }
        self.repeat_missing_faults()
    }

    fn repeat_missing_faults(&mut self) -> Result<(), RunError> {
        for _ in 0..RETRY_TURNS_MAX {
            let Some(missing) = self.missing_fault() else { break };
            let is_missing = |planned: &&PlannedFault| planned.required && missing.0.contains(&planned.fault.kind());
            let again: Vec<PlannedFault> = self.plan.faults.iter().filter(is_missing).copied().collect();
            for planned in again {
                // An active fault that has not occurred is forced again.
                self.perform(ScheduledAction::RemoveFault(planned))?;
                if self.missing_fault() == Some(missing) {
                    self.perform(ScheduledAction::InjectFault(planned))?;
                }
            }
            self.run_until(self.world.now() + TURN)?;
        }
        Ok(())
    }

    fn missing_fault(&self) -> Option<RequiredFault> {
        let counts = self.world.counts();
        self.plan.required_faults().into_iter().find(|required| counts.of_required(*required) == 0)
    }

    /// Whether the run must still have a tick or an expired session.
    fn needs_expired_session(&self) -> bool {
        let (counts, sessions) = (self.world.counts(), &self.knobs.workload.sessions);
        let expires = sessions.as_ref().is_some_and(|sessions| sessions.sleeps_permille > 0);
        expires && (counts.ticks == 0 || counts.sessions_expired == 0)
    }

    /// Returns whether an event that the knobs ask for has not occurred. Some events are too rare to require in every
    /// run, so a missing event only makes the run longer. The tests require each event across all their runs.
    fn lacks_event(&self) -> bool {
        let counts = self.world.counts();
        let wanted_events =
            self.knobs.wanted_events(self.world.engine.engines.first().reads.contains(&ReadMode::Quorum));
        wanted_events.into_iter().any(|count| count(&counts) == 0)
    }

    /// Repairs a majority and waits until it commits a new command, and until each node that must serve has served.
    /// Returns the time until that first command.
    fn recover(&mut self, majority: &BTreeSet<NodeId>) -> Result<Duration, RunError> {
        use ScheduledAction::{AllowOperations, CheckAvailability, Maintain};
        self.actions.retain(|_, action| matches!(action, Maintain | AllowOperations | CheckAvailability));
        // A slow link acts until its queued packets have arrived, even if their sender is down by then.
        self.availability.faults_changed_at = self.world.network.last_arrival.max(self.world.now());
        self.world.repair(majority)?;
        self.world.set_links(LinkFaults { delay: SpanUs::new(100, 1000), ..LinkFaults::default() });
        let repaired_at = self.world.now();
        let mut probes = Vec::new();
        self.wait("a repaired majority does not commit a new command", |run| {
            for node in majority {
                probes.extend(run.probe(*node)?);
            }
            Ok(probes.iter().any(|id| run.world.acknowledged_at(*id).is_some()))
        })?;
        let recovered_in = self.world.now().since(repaired_at);
        self.wait_for_responses()?;
        Ok(recovered_in)
    }

    /// Repairs everything. Then all nodes must apply all committed entries, and every key is read at each node.
    fn converge(&mut self) -> Result<(), RunError> {
        self.world.repair_all()?;
        self.converge_under_load()?;
        self.actions.retain(|_, action| matches!(action, ScheduledAction::Maintain));
        self.clients.stop();
        loop {
            self.wait("a membership change does not complete", |run| Ok(run.world.is_membership_stable()))?;
            self.wait_for_lease_expiry()?;
            // A change that was open at the repair may have added a node that was stopped as a non-member.
            let nodes = self.world.start_members()?;
            let outcome = self.check_members_converge(&nodes);
            // A delayed request may still remove a node, which then cannot serve. The remaining members must.
            let was_removed = nodes.iter().any(|node| !self.world.chosen_membership().contains(*node));
            if !(was_removed && matches!(outcome, Err(RunError::NotLive(_)))) {
                return outcome;
            }
        }
    }

    fn check_members_converge(&mut self, nodes: &[NodeId]) -> Result<(), RunError> {
        let mut probes = Vec::new();
        self.wait("not all nodes apply the committed entries", |run| {
            // A new command tells all nodes the commit index.
            if probes.is_empty() {
                probes.extend(run.probe(nodes[0])?);
            }
            Ok(run.all_have_applied_everything(nodes))
        })?;
        self.clients.read_all_keys(nodes, self.world.now());
        self.wait("not every key can be read at every node", |run| Ok(run.clients.are_done()))?;
        self.check_no_elections(nodes[0])?;
        for node in nodes {
            self.world.compare_digest(*node)?;
        }
        Ok(())
    }

    /// Checks that all etcd leases expire in an idle cluster, where only ticks advance the log time.
    fn wait_for_lease_expiry(&mut self) -> Result<(), RunError> {
        if self.world.checks.has_etcd_leases() {
            // The service client requests no longer time to live than the minimum.
            self.run_until(self.world.now() + Duration::from_secs(LEASE_TTL_S_MIN))?;
        }
        self.wait("an etcd lease does not expire", |run| Ok(!run.world.checks.has_etcd_leases()))
    }

    /// Checks that a healthy cluster has no elections, even if removed nodes still run. Elections that raise the
    /// leader's priority are allowed.
    fn check_no_elections(&mut self, member: NodeId) -> Result<(), RunError> {
        if self.knobs.operator.is_none() || !self.world.tolerates_disruptive_nodes() {
            return Ok(());
        }
        // A request for a transfer may still be delayed by a spike from before the repair, and its election is wanted.
        self.run_until(self.world.network.last_arrival.max(self.world.now()))?;
        self.refresh_disk_latencies(member)?;
        let priority = |world: &World| world.leader().map_or(0, |leader| world.chosen_membership().priority(leader));
        let (before, priority_before) = (self.world.counts().elections, priority(&self.world));
        self.run_until(self.world.now() + self.election_timeout() * QUIET_TIMEOUTS)?;
        let transfers_max = u64::from(priority(&self.world).saturating_sub(priority_before));
        match (self.world.counts().elections - before).saturating_sub(transfers_max) {
            0 => Ok(()),
            times => Err(RunError::NotLive(format!("{times} elections in a healthy cluster"))),
        }
    }

    /// Commits commands one by one until the nodes have measured their repaired disks. Before that, a leader whose disk was
    /// slow cannot know about the repair, and is right to transfer its leadership.
    fn refresh_disk_latencies(&mut self, member: NodeId) -> Result<(), RunError> {
        (0..LATENCY_SAMPLES).try_for_each(|_| self.commit_probe(member))
    }

    /// Proposes commands at a member of the repaired cluster, until one is acknowledged.
    pub(super) fn commit_probe(&mut self, member: NodeId) -> Result<(), RunError> {
        let mut probes = Vec::new();
        self.wait("a repaired cluster does not commit a new command", |run| {
            if probes.iter().any(|id| run.world.acknowledged_at(*id).is_some()) {
                return Ok(true);
            }
            probes.extend(run.probe(member)?);
            Ok(false)
        })
    }

    /// Checks that the run is not vacuous, counting from the first fault. Without a repair, the faults may have
    /// prevented every command or every read.
    fn check_not_vacuous(&self, was_repaired: bool) -> Result<(), RunError> {
        let (counts, before) = (self.world.counts(), &self.before_faults);
        if was_repaired && counts.acknowledged == before.acknowledged {
            return Err(RunError::Vacuous("acknowledged command".to_owned()));
        }
        if was_repaired && counts.reads_served == before.reads_served {
            return Err(RunError::Vacuous("read".to_owned()));
        }
        match self.missing_fault() {
            Some(missing) => Err(RunError::Vacuous(missing.to_string())),
            None => Ok(()),
        }
    }

    /// Checks that the history is linearizable. Returns true if that took a search, because the order of the log is no
    /// witness.
    pub(super) fn check_history(&self) -> Result<bool, RunError> {
        let history = self.clients.history();
        if linearizability::is_witness(history, &self.clients.log_order(&self.world.request_log)) {
            return Ok(false);
        }
        let limits = linearizability::Limits { states_max: STATES_MAX, time_max: None };
        match linearizability::check_with_retry(history, Model::Kv, &limits) {
            CheckResult::Linearizable => Ok(true),
            CheckResult::Unknown(reason) => Err(RunError::Undecided(reason)),
            CheckResult::NotLinearizable(counterexample) => {
                Err(RunError::NotLinearizable(counterexample.describe(history)))
            }
        }
    }
}

impl Run {
    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.knobs.election_timeout_ms)
    }

    pub(super) fn schedule(&mut self, after: Duration, action: ScheduledAction) {
        self.scheduled += 1;
        self.actions.insert((self.world.now() + after, self.scheduled), action);
    }

    pub(super) fn run_until(&mut self, until: MonoTime) -> Result<(), RunError> {
        loop {
            let action_due = self.actions.first_key_value().map_or(MonoTime::NEVER, |(key, _)| key.0);
            let operator_due = self.operator.as_ref().map_or(MonoTime::NEVER, Operator::wakes_at);
            let due = action_due.min(self.clients.wakes_at()).min(operator_due).min(until);
            self.world.run_until_response(due)?;
            self.clients.receive_responses(&mut self.world)?;
            let now = self.world.now();
            if now < due {
                continue;
            }
            while let Some(entry) = self.actions.first_entry().filter(|entry| entry.key().0 <= now) {
                let action = entry.remove();
                self.perform(action)?;
            }
            self.clients.wake(&mut self.world)?;
            if let Some(operator) = &mut self.operator {
                operator.wake(&mut self.world)?;
            }
            if now >= until {
                return Ok(());
            }
        }
    }

    fn perform(&mut self, action: ScheduledAction) -> Result<(), RunError> {
        if action.changes_faults() {
            self.availability.faults_changed_at = self.world.now();
        }
        match action {
            ScheduledAction::InjectFault(planned) => {
                if self.world.inject(&planned)? {
                    self.schedule(planned.duration, ScheduledAction::RemoveFault(planned));
                    self.schedule_next_step(planned);
                }
                Ok(())
            }
            ScheduledAction::WorsenFault(planned) => {
                if self.world.worsen(&planned) {
                    self.schedule_next_step(planned);
                }
                Ok(())
            }
            ScheduledAction::SendSteadyLoad(interval) => self.send_steady_load(interval),
            ScheduledAction::RemoveFault(planned) => Ok(self.world.remove_fault(&planned)?),
            ScheduledAction::SwitchEngine => self.switch_engine(),
            ScheduledAction::Maintain => self.maintain(),
            ScheduledAction::CheckAvailability => self.check_availability(),
            ScheduledAction::CheckCandidates => self.check_candidates(),
            ScheduledAction::AllowOperations => {
                self.clients.allow_operations(self.operations_per_turn, self.world.now());
                self.schedule(TURN, ScheduledAction::AllowOperations);
                Ok(())
            }
        }
    }

    fn schedule_next_step(&mut self, planned: PlannedFault) {
        if let Some(interval) = planned.step_interval() {
            self.schedule(interval, ScheduledAction::WorsenFault(planned));
        }
    }

    /// Asks any node to switch to another engine, or sometimes to the current engine. Half of the requests follow
    /// within milliseconds, and so overlap the previous switch.
    fn switch_engine(&mut self) -> Result<(), RunError> {
        let (ids, era) = (self.world.ids(), self.world.era());
        let node = ids[self.random.below(ids.len() as u64) as usize];
        let engines = self.world.engine.engines.names();
        let distance = if self.random.below(8) == 0 { 0 } else { 1 + self.random.below(engines.len() as u64 - 1) };
        let to = engines[(usize::from(era.position) + distance as usize) % engines.len()];
        self.world.switch_engine(node, to)?;
        let pause_max_ms = if self.random.below(2) == 0 { 20 } else { 6 * self.knobs.election_timeout_ms };
        let pause_us = self.random.below(1000 * pause_max_ms);
        self.schedule(Duration::from_micros(pause_us), ScheduledAction::SwitchEngine);
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), RunError> {
        for node in self.world.ids() {
            self.world.compare_digest(node)?;
            if self.random.below(2) == 0 {
                self.world.flush_tables(node)?;
            }
            if self.random.below(1000) < self.knobs.snapshot_requests_permille {
                self.world.request_snapshot(node);
            }
        }
        let after_us = self.random.below(2 * self.knobs.maintenance_interval_ms * 1000);
        self.schedule(Duration::from_micros(after_us), ScheduledAction::Maintain);
        Ok(())
    }

    pub(super) fn probe(&mut self, node: NodeId) -> Result<Option<RequestId>, RunError> {
        self.probes += 1;
        let (key, value) = (Data::from(b"probe".to_vec()), Data::from(self.probes.to_string().into_bytes()));
        let command = Command::Put { key, value, expect: Expect::Any };
        Ok(self.world.propose(node, command.encode()?)?)
    }

    fn all_have_applied_everything(&self, nodes: &[NodeId]) -> bool {
        let last = self.world.last_committed();
        nodes.iter().all(|node| self.world.applied(*node) == Some(last))
    }

    /// Runs until `done`, within a time limit, and as long as there is progress. Progress alone is not enough: a series
    /// of leaders would log something each time.
    pub(super) fn wait(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Run) -> Result<bool, RunError>,
    ) -> Result<(), RunError> {
        let timeout = self.election_timeout() * RECOVERY_TIMEOUTS_MAX * self.disturbance();
        // A slow link acts until its queued packets have arrived.
        let (began, members) = (self.world.now().max(self.availability.faults_changed_at), self.world.intact_members());
        let bound = timeout * 2 + self.world.backlog_time(&members);
        // A snapshot shows as progress only when it is installed.
        let timeout = timeout + self.world.snapshot_time(&members);
        let (mut progress, mut progressed_at) = (self.progress(), began);
        while !done(self)? {
            let now = self.world.now();
            if now.since(progressed_at) >= timeout || now.since(began) >= bound {
                return Err(RunError::NotLive(format!(
                    "{what}: {:?} after the repair, {:?} after the last progress; the limits are {bound:?} and {timeout:?}",
                    now.since(began),
                    now.since(progressed_at)
                )));
            }
            self.run_until(now + self.election_timeout() / 4)?;
            if self.progress() > progress {
                (progress, progressed_at) = (self.progress(), self.world.now().max(began));
            }
        }
        Ok(())
    }

    /// Returns the factor by which elections may take longer. Without pre-vote, candidates that cannot win keep
    /// disturbing a candidate that can, and sometimes only one candidate can win.
    pub(super) fn disturbance(&self) -> u32 {
        if self.knobs.pre_vote { 1 } else { 3 }
    }

    /// Returns a counter that grows with each entry that a node logs or applies. A Raft leader with a backlog applies
    /// nothing until its own first entry reaches a quorum, so applied entries alone do not show progress.
    fn progress(&self) -> u64 {
        let ids = self.world.ids();
        let applied = ids.iter().filter_map(|node| self.world.applied(*node));
        let logged = ids.iter().filter_map(|node| self.world.status(*node)).map(|status| status.last_index);
        applied.chain(logged).map(|index: LogIndex| index.0).sum()
    }
}
