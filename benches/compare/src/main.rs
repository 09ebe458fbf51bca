//! Compares the engines as clusters of processes. `docs/comparison.md` describes the method.
//!
//! ```text
//!   plan (TOML) ──▶ round ──▶ cluster ─┬─ open_loop, event ─┬─▶ results.json ──▶ estimate, analysis ──▶ report
//!                                      ├─ batches           │
//!                                      ├─ failover          │
//!                                      └─ open_tail ────────┘
//! ```

mod analysis;
mod batches;
mod cluster;
mod estimate;
mod event;
mod failover;
mod figure;
mod metrics;
mod open_loop;
mod open_tail;
mod options;
mod plan;
mod report;
mod results;
mod round;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use benches::BoxError;
use benches::comparison::machine::MachineTime;
use benches::comparison::results::Conditions;
use clap::Parser;

use crate::plan::Plan;
use crate::results::Results;
use crate::round::Round;

/// The time over which the machine's load is measured before a round, and the longest wait for a quiet machine.
const QUIET_SPAN: Duration = Duration::from_millis(200);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(60);

/// Measures the rounds that are missing, and writes a report. Repeat the command to resume.
#[derive(Parser)]
struct Arguments {
    /// A plan, or a directory of plans
    #[arg(long, default_value = "benches/experiments")]
    plan: PathBuf,
    /// Measure only the case with this name; repeat the flag for each [default: all cases]
    #[arg(long = "case", value_name = "NAME")]
    cases: Vec<String>,
    /// The directory of results and report
    #[arg(long, default_value = "target/comparison")]
    out: PathBuf,
    /// Measure nothing; write the report again, with the present texts of the plans
    #[arg(long, conflicts_with = "fresh")]
    report: bool,
    /// Another results.json, to show side by side; a URL needs curl
    #[arg(long, value_name = "URL-or-FILE")]
    against: Option<String>,
    /// Delete earlier results of these plans first
    #[arg(long)]
    fresh: bool,
    /// The number of rounds [default: what each plan's power requires]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,
    /// Start no round after this time
    #[arg(long)]
    minutes: Option<u64>,
    /// One more engine to measure; repeat the flag for each
    #[arg(long = "engine", value_name = "NAME")]
    engines: Vec<String>,
    /// The program of the nodes [default: kv-engines, next to this program]
    #[arg(long)]
    program: Option<PathBuf>,
    /// A round waits until the machine is at most this busy; all cores are 1.0
    #[arg(long, value_name = "SHARE", default_value_t = 0.15)]
    busy_max: f64,
}

#[tokio::main]
async fn main() -> ExitCode {
    if let Err(error) = run(&Arguments::parse()).await {
        eprintln!("compare: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(arguments: &Arguments) -> Result<(), BoxError> {
    let other = arguments.against.as_deref().map(Results::fetch).transpose()?;
    let mut results = Results::open(&arguments.out)?;
    let mut names = Vec::new();
    for (name, mut plan) in Plan::select_cases(Plan::read_all(&arguments.plan)?, &arguments.cases)? {
        plan.engines.retain(|engine| !arguments.engines.contains(engine));
        plan.engines.extend_from_slice(&arguments.engines);
        results.set_plan(&name, plan, arguments.fresh)?;
        names.push(name);
    }
    let mut outcome = Ok(());
    if !arguments.report {
        outcome = tokio::select! {
            outcome = measure(arguments, &names, &mut results) => outcome,
            _ = tokio::signal::ctrl_c() => Err("interrupted; repeat the command to resume".into()),
        };
    }
    results.save(&arguments.out)?;
    report::write(&results, other.as_ref(), &arguments.out)?;
    let points = || results.experiments.values().flat_map(|experiment| experiment.points());
    let failed = points().filter(|point| point.error.is_some()).count();
    eprintln!("{} points, {failed} failed; open {}", points().count(), arguments.out.join("index.html").display());
    if points().any(|point| point.is_violation) {
        return Err("a cluster gave wrong answers; see the failed points, and report this bug".into());
    }
    outcome
}

/// All plans advance at the same pace, so that an interrupted run has the same share of each plan's rounds.
async fn measure(arguments: &Arguments, names: &[String], results: &mut Results) -> Result<(), BoxError> {
    let program = arguments.program.clone().unwrap_or(std::env::current_exe()?.with_file_name("kv-engines"));
    if !program.exists() {
        return Err(format!("{} does not exist; run: make build", program.display()).into());
    }
    for (name, experiment) in results.experiments.iter().filter(|(name, _)| names.contains(name)) {
        options::check(&program, &experiment.plan).map_err(|error| format!("{name}: {error}"))?;
    }
    let (began, conditions) = (Instant::now(), Conditions::find(&program, &arguments.out)?);
    let goal = |plan: &Plan| arguments.rounds.map_or_else(|| plan.rounds(), usize::from);
    while arguments.minutes.is_none_or(|minutes| began.elapsed().as_secs() / 60 < minutes) {
        let open = results
            .experiments
            .iter_mut()
            .filter(|(name, it)| names.contains(name) && it.rounds.len() < goal(&it.plan));
        let Some((name, experiment)) = open.min_by_key(|(_, it)| 1000 * it.rounds.len() / goal(&it.plan)) else {
            break;
        };
        experiment.set_conditions(&conditions)?;
        wait_quiet(arguments.busy_max).await?;
        let (since, plan, number) = (Instant::now(), &experiment.plan, experiment.rounds.len() + 1);
        experiment.rounds.push(Round { plan, number, program: &program, out: &arguments.out }.measure().await);
        eprintln!("{name}: round {number} of {} took {:.0?}", goal(plan), since.elapsed());
        results.save(&arguments.out)?;
    }
    Ok(())
}

async fn wait_quiet(busy_max: f64) -> Result<(), BoxError> {
    let since = Instant::now();
    while MachineTime::share_over(QUIET_SPAN).await? > busy_max {
        if since.elapsed() > QUIET_WAIT_MAX {
            return Err("the machine is busy; stop other programs or raise --busy-max, and repeat the command".into());
        }
    }
    Ok(())
}
