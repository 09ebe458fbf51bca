//! Random schedules. Clients run throughout, while faults occur and are repaired.
//!
//! ```text
//!   calm ──▶ planned faults ──▶ a majority is repaired ──▶ everything is repaired ──▶ every key is read at every node
//!                                 new commands commit        all nodes apply             the history is linearizable
//! ```
//!
//! The seed draws the world's parameters ([`Knobs`]) and the faults ([`FaultPlan`]), both independent of the engine. A
//! run without faults or operations fails as vacuous.

mod availability;
mod convergence;
mod expiry;
mod explanation;
mod knobs;
mod latency;
mod leader_changes;
mod outcome;
mod recorded;
mod regional;
mod responses;
mod run;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::checks::panic_text;
use crate::faults::Profile;
use crate::faults::plan::FaultPlan;
use crate::protocol::{EngineKind, SimulatedEngine};
use crate::transcript;

pub use explanation::explain;
pub(crate) use explanation::explain_with;
pub use knobs::Knobs;
pub use outcome::{AvailabilityCounts, Failure, Operations, Report};
pub(crate) use recorded::record_case;
pub use regional::Regional;

use run::{Run, RunError};

const EVENTS_MAX: usize = 400;
const REPLAYED_EVENTS_MAX: usize = 5_000_000;

/// The parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    pub seed: u64,
    pub profile: Profile,
    /// The number of nodes. With `None`, the seed decides.
    pub nodes: Option<u64>,
    /// Removes the guards outside the engines: see [`WorldConfig::unguarded`](crate::WorldConfig::unguarded).
    pub unguarded: bool,
    /// An option for clusters across regions. No seed draws these by itself.
    pub with: Option<Regional>,
}

impl Case {
    /// Returns the case of a bare seed. All profiles except [`Profile::Service`] take turns.
    pub fn of_seed(seed: u64) -> Case {
        const TURNS: [Profile; 8] = [
            Profile::Swarm,
            Profile::Disk,
            Profile::Stall,
            Profile::Partition,
            Profile::Lease,
            Profile::Clock,
            Profile::Members,
            Profile::Calm,
        ];
        // `Quorum` takes every second turn of `Calm`, and `Failover` every fourth turn of `Calm`, `Swarm` and `Stall`.
        // `Steady` takes every eighth turn of `Partition` and `Clock`.
        let profile = match seed % 32 {
            15 | 31 => Profile::Quorum,
            23 | 24 | 26 => Profile::Failover,
            _ if matches!(seed % 64, 29 | 59) => Profile::Steady,
            _ => TURNS[(seed % 8) as usize],
        };
        Case { seed, profile, nodes: None, unguarded: false, with: None }
    }

    /// Draws the parameters and the faults of the run.
    pub fn draw<P: SimulatedEngine>(&self) -> (Knobs, FaultPlan) {
        self.draw_for(EngineKind::of::<P>())
    }

    pub(crate) fn draw_for(&self, engine: EngineKind) -> (Knobs, FaultPlan) {
        let knobs = Knobs::draw_for(engine, self);
        let plan = FaultPlan::draw(self.seed, self.profile, knobs.nodes + knobs.spare_nodes);
        (knobs, plan)
    }

    pub fn flags(&self) -> String {
        let nodes = self.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
        let unguarded = if self.unguarded { " --unguarded" } else { "" };
        let with = self.with.map(|option| format!(" --with {option}")).unwrap_or_default();
        format!("--profile {} --seed {}{nodes}{unguarded}{with}", self.profile, self.seed)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {} ({})", self.seed, self.profile)
    }
}

pub fn run_case<P: SimulatedEngine>(case: &Case) -> Result<Report, Box<Failure>> {
    run_case_with(EngineKind::of::<P>(), case)
}

pub(crate) fn run_case_with(engine: EngineKind, case: &Case) -> Result<Report, Box<Failure>> {
    run_with_trace(engine, case, EVENTS_MAX).0
}

/// Runs a case with these parameters and faults, instead of those that its seed draws.
pub fn run_plan<P: SimulatedEngine>(case: &Case, knobs: &Knobs, plan: &FaultPlan) -> Result<Report, Box<Failure>> {
    run_plan_with_trace(EngineKind::of::<P>(), case, knobs, plan, EVENTS_MAX).0
}

/// Runs a case without the invariants, and checks only that the clients' history is linearizable. Returns a
/// counterexample.
pub(crate) fn check_clients_only(engine: EngineKind, case: &Case) -> Option<String> {
    let (knobs, plan) = case.draw_for(engine);
    let mut run = Run::new(engine, case, &knobs, &plan, EVENTS_MAX).ok()?;
    run.world.checks.mute();
    // A run that ends early, by a panic or without progress, still has a history.
    match catch_unwind(AssertUnwindSafe(|| run.execute())) {
        Ok(Ok(_)) => None,
        Ok(Err(RunError::NotLinearizable(counterexample))) => Some(counterexample),
        _ => match run.check_history() {
            Err(error @ RunError::NotLinearizable(_)) => Some(error.to_string()),
            _ => None,
        },
    }
}

/// Runs a case and returns all events.
pub fn replay<P: SimulatedEngine>(case: &Case) -> (Result<Report, Box<Failure>>, Vec<String>) {
    replay_with(EngineKind::of::<P>(), case)
}

pub(crate) fn replay_with(engine: EngineKind, case: &Case) -> (Result<Report, Box<Failure>>, Vec<String>) {
    let (outcome, events) = run_with_trace(engine, case, REPLAYED_EVENTS_MAX);
    let events = match &outcome {
        Ok(_) => events,
        Err(failure) => failure.events.clone(),
    };
    (outcome, events)
}

fn run_with_trace(engine: EngineKind, case: &Case, events_max: usize) -> (Result<Report, Box<Failure>>, Vec<String>) {
    let (knobs, plan) = case.draw_for(engine);
    run_plan_with_trace(engine, case, &knobs, &plan, events_max)
}

fn run_plan_with_trace(
    engine: EngineKind,
    case: &Case,
    knobs: &Knobs,
    plan: &FaultPlan,
    events_max: usize,
) -> (Result<Report, Box<Failure>>, Vec<String>) {
    let failure = |what, events, history| {
        Box::new(Failure {
            engine: engine.label,
            case: case.clone(),
            what,
            slot: None,
            command: format!("cargo run --bin simulator -- --engine {}", engine.label),
            knobs: Box::new(knobs.clone()),
            plan: plan.clone(),
            events,
            history,
        })
    };
    let mut run = match Run::new(engine, case, knobs, plan, events_max) {
        Ok(run) => run,
        Err(violation) => return (Err(failure(violation.to_string(), Vec::new(), Vec::new())), Vec::new()),
    };
    // A failed assertion of an engine is a failure of the run.
    let what = match catch_unwind(AssertUnwindSafe(|| run.execute())) {
        Ok(Ok(ending)) => {
            let report = run.report(case, ending);
            return (Ok(report), transcript::timed_lines(&run.world.trace().take()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(panic) => panic_text(&*panic),
    };
    let events = transcript::timed_lines(&run.world.trace().take());
    let mut failure = failure(what, events, run.clients.history().to_vec());
    failure.slot = run.world.checks.violated_slot;
    (Err(failure), Vec::new())
}
