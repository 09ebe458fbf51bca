//! One run of the program: reads the plans, connects to the hosts, measures the missing rounds, and writes the report.

mod in_pods;
mod shard_job;
mod sharded;
mod simulated;

use std::collections::BTreeMap;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::ArgPredicate;
use compare::BoxError;
use shards::Shard;

use self::sharded::Measured;
use crate::hosts::{Hosts, HostsFile, check_namespace, stop_requested};
use crate::measure::{PausedClusters, Round};
use crate::plan::{Case, Plan, Subject};
use crate::pods::{NOT_IN_PODS, PodFlags};
use crate::programs::Programs;
use crate::results::{self, Conditions, Experiment, Results};
use crate::{fit, report};

/// The time over which the load of the machines is measured before a round, and the longest wait until they are quiet.
const QUIET_SPAN: Duration = Duration::from_millis(200);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(60);
/// The flags that exclude `--simulated`. With one of them, clap would waive the requirement for `--simulated`.
const NOT_SIMULATED: [&str; 2] = ["hosts", "fit"];

#[derive(Args, Clone)]
#[group(skip)]
pub(crate) struct Arguments {
    /// A plan, or a directory of plans; repeat the flag for each
    #[arg(long = "plan", value_name = "PATH", default_value = "benches/experiments/0-quick.toml")]
    plans: Vec<PathBuf>,
    /// Measure only the case with this name; repeat the flag for each [default: all cases]
    #[arg(long = "case", value_name = "NAME")]
    cases: Vec<String>,
    /// Run the nodes and the load on the hosts that this TOML file lists, through ssh [default: this machine]
    #[arg(long, value_name = "FILE")]
    hosts: Option<PathBuf>,
    /// Run the plans in virtual time, with the number of each round as its seed; see docs/simulation.md
    #[arg(long, conflicts_with = "hosts")]
    simulated: bool,
    /// With --simulated: the cost model, as --fit writes it [default: the project's]
    #[arg(long, value_name = "FILE", requires = "simulated", conflicts_with_all = NOT_SIMULATED)]
    model: Option<PathBuf>,
    /// With --simulated: run only part I of N, from 0/N, and write one file for --merge; see docs/shards.md
    #[arg(long, value_name = "I/N", requires = "simulated", conflicts_with_all = NOT_SIMULATED)]
    #[arg(conflicts_with_all = ["report", "against", "minutes", "keep_going"])]
    shard: Option<Shard>,
    /// With --shard: the plans as --kubernetes gives them to a pod, in place of --plan
    #[arg(long, hide = true, requires = "shard")]
    prepared_plans: Option<PathBuf>,
    /// With --simulated and --kubernetes: the number of shards, each of which gets a pod
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1000))]
    #[arg(requires = "simulated", requires = "kubernetes", conflicts_with_all = NOT_IN_PODS)]
    shards: u16,
    /// With --simulated: the number of points that run at the same time [default: one for each core]
    #[arg(long, value_name = "N", requires = "simulated", conflicts_with_all = NOT_SIMULATED)]
    cores: Option<NonZero<usize>>,
    /// Measure nothing; write the results and the report from the files of all shards, or from their directory
    #[arg(long, value_name = "FILE-or-DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["plans", "cases", "engines", "rounds", "minutes", "program", "model"])]
    #[arg(conflicts_with_all = ["hosts", "shard", "fit", "report"])]
    merge: Vec<PathBuf>,
    /// Measure this machine, and write its cost model to model.toml in the directory of the results
    #[arg(long, conflicts_with_all = ["simulated", "plans", "cases", "engines", "hosts", "report", "minutes"])]
    fit: bool,
    /// The directory of results and report; without --hosts also of the nodes' data
    #[arg(long, value_name = "DIR", default_value = "target/comparison")]
    #[arg(default_value_ifs = [("simulated", "true", "target/simulation"), ("fit", "true", "target/fit")])]
    #[arg(default_value_if("merge", ArgPredicate::IsPresent, "target/simulation"))]
    out: PathBuf,
    /// Measure nothing; write the report again, with the current texts of the plans
    #[arg(long, conflicts_with = "fresh")]
    report: bool,
    /// With --report: read no plan files, and use the plans that the results record
    #[arg(long, requires = "report", conflicts_with_all = ["plans", "cases", "engines"])]
    recorded_plans: bool,
    /// Another results.json, to show side by side; a URL needs curl
    #[arg(long, value_name = "URL-or-FILE")]
    against: Option<String>,
    /// Delete earlier results of these plans first
    #[arg(long)]
    fresh: bool,
    /// The number of rounds [default: each plan's own]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,
    /// Start no round after this time
    #[arg(long)]
    minutes: Option<u64>,
    /// Go on after a point has failed; the exit status still reports the failure
    #[arg(long)]
    keep_going: bool,
    /// One more engine to measure; repeat the flag for each
    #[arg(long = "engine", value_name = "NAME")]
    engines: Vec<String>,
    /// The program of the load generator, and of subjects that name none [default: kv-engines, next to this program]
    #[arg(long)]
    program: Option<PathBuf>,
    /// Measure a program even if it is a development build, for example to try a plan
    #[arg(long)]
    allow_development_build: bool,
    /// A round waits until every machine is at most this busy; all cores are 1.0
    #[arg(long, value_name = "SHARE", default_value_t = 0.15)]
    busy_max: f64,
    #[command(flatten)]
    pods: PodFlags,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<(), BoxError> {
    if let Some(shard) = arguments.shard {
        return sharded::write_shard(arguments, shard).await;
    }
    let other = arguments.against.as_deref().map(Results::fetch).transpose()?;
    let hosts_file = arguments.hosts.as_deref().map(HostsFile::read).transpose()?;
    let shards = (!arguments.merge.is_empty()).then(|| Measured::read_all(&arguments.merge)).transpose()?;
    let plans = match &shards {
        Some(shards) => shards.plans(),
        None if arguments.recorded_plans => BTreeMap::new(),
        None => read_plans(arguments)?,
    };
    let names: Vec<String> = plans.keys().cloned().collect();
    let mut results = Results::open(&arguments.out)?;
    for (name, plan) in plans {
        results.set_plan(&name, plan, arguments.fresh)?;
    }
    let failed_before = results.failures().count();
    let outcome = match shards {
        Some(shards) => shards.add_to(arguments, &mut results).await,
        None if arguments.report => Ok(()),
        None if arguments.simulated && arguments.pods.kubernetes => {
            shard_job::simulate(arguments, &names, &mut results).await
        }
        None if arguments.simulated => simulated::simulate(arguments, &names, &mut results).await,
        None => measure(arguments, hosts_file, &names, &mut results).await,
    };
    // A run that has not started must not save the deletions of --fresh.
    let is_empty = |experiment: &Experiment| experiment.rounds.is_empty() && experiment.failures.is_empty();
    if outcome.is_err() && names.iter().all(|name| is_empty(&results.experiments[name])) {
        return outcome;
    }
    results.save(&arguments.out)?;
    report::write(&results, other.as_ref(), &names, &arguments.out)?;
    let (points, failed) = (results.points().count(), results.failures().count());
    eprintln!("{points} points, {failed} failed; open {}", arguments.out.join("index.html").display());
    outcome?;
    if arguments.fit {
        write_model(arguments, &names, &results).await?;
    }
    if results.failures().any(|failure| failure.is_violation) {
        return Err("a cluster gave wrong responses; see the failed points, and report this bug".into());
    }
    match failed - failed_before {
        0 => Ok(()),
        count => Err(format!("{count} of this run's points failed; the reasons are above and on the page").into()),
    }
}

fn read_plans(arguments: &Arguments) -> Result<BTreeMap<String, Plan>, BoxError> {
    let mut plans = BTreeMap::new();
    if arguments.fit {
        return Ok([(fit::PLAN_NAME.to_owned(), fit::plan()?)].into());
    }
    for path in &arguments.plans {
        plans.extend(Plan::read_all(path, &arguments.engines)?);
    }
    let mut plans = Plan::select_cases(plans, &arguments.cases)?;
    for (name, plan) in &mut plans {
        if arguments.simulated {
            for figure in plan.prepare_simulation().map_err(|remedy| format!("{name}: {remedy}"))? {
                eprintln!("{name}: the figure {figure} is left out, because a simulation does not have it");
            }
            continue;
        }
        if arguments.is_remote() && plan.subjects.iter().any(|subject| subject.is_zookeeper()) {
            eprintln!("{name} is left out, because ZooKeeper is measured only on this machine");
            plan.cases.clear();
        }
        plan.cases.retain(|case| {
            let report = |reason: &BoxError| eprintln!("{name}: \"{}\" is left out, because {reason}", case.name);
            check_hosts(arguments, case).inspect_err(report).is_ok()
        });
    }
    plans.retain(|_, plan| !plan.cases.is_empty());
    if plans.is_empty() {
        return Err("there is no case to measure; choose another --plan, use this machine, or add --simulated".into());
    }
    Ok(plans)
}

/// Fails with the reason if the hosts of this run cannot measure the case.
fn check_hosts(arguments: &Arguments, case: &Case) -> Result<(), BoxError> {
    if case.needs_simulation() {
        return Err("more than 9 nodes, or a window of more than an hour, need --simulated".into());
    }
    if arguments.is_remote() && case.needs_one_machine() {
        return Err(
            "links, regions, mtu_bytes, faults of disks, ranges, kubernetes and features need one machine".into()
        );
    }
    case.mtu_bytes.map_or(Ok(()), check_namespace)
}

impl Arguments {
    fn find_programs(&self, names: &[String], results: &Results) -> Result<Programs, BoxError> {
        let default = self.program.clone().unwrap_or(std::env::current_exe()?.with_file_name("kv-engines"));
        let programs = Programs::find(default, names.iter().map(|name| (name, &results.experiments[name].plan)))?;
        if self.simulated || self.fit {
            names.iter().try_for_each(|name| programs.check_simulation(&results.experiments[name].plan))?;
        }
        // Virtual time does not depend on the speed of the program.
        if !self.simulated && !self.allow_development_build {
            programs.check_release_builds()?;
        }
        Ok(programs)
    }

    /// Returns whether the nodes run on other machines.
    fn is_remote(&self) -> bool {
        self.hosts.is_some() || self.pods.kubernetes
    }

    /// Returns the number of rounds that a plan is to have.
    fn goal(&self, plan: &Plan) -> usize {
        self.rounds.map_or_else(|| plan.rounds(), usize::from)
    }

    /// Returns the plan that gets the next round, if any. All plans advance at the same pace, so that an interrupted run
    /// has the same share of each plan's rounds.
    fn next_plan<'a>(
        &self,
        names: &[String],
        results: &'a mut Results,
        began: Instant,
    ) -> Option<(&'a String, &'a mut Experiment)> {
        let is_in_time = self.minutes.is_none_or(|minutes| began.elapsed().as_secs() / 60 < minutes);
        let open = results.experiments.iter_mut();
        let open =
            open.filter(|(name, it)| is_in_time && names.contains(name) && it.rounds.len() < self.goal(&it.plan));
        open.min_by_key(|(_, it)| 1000 * it.rounds.len() / self.goal(&it.plan))
    }
}

/// Records the conditions of the plans. A complete plan is checked too, since its report would pass for a measurement
/// of this build.
fn set_conditions(names: &[String], results: &mut Results, of: impl Fn(&Plan) -> Conditions) -> Result<(), BoxError> {
    for (name, experiment) in results.experiments.iter_mut().filter(|(name, _)| names.contains(name)) {
        experiment.set_conditions(of(&experiment.plan)).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

async fn write_model(arguments: &Arguments, names: &[String], results: &Results) -> Result<(), BoxError> {
    let (programs, path) = (arguments.find_programs(names, results)?, arguments.out.join("model.toml"));
    let model = fit::fit(&results.experiments[fit::PLAN_NAME], &programs, &arguments.out).await?;
    std::fs::write(&path, toml::to_string(&model)?)?;
    eprintln!("the cost model is written; use it with --simulated --model {}", path.display());
    Ok(())
}

/// Connects to the hosts and measures. When this function returns, no process that it has started still runs.
async fn measure(
    arguments: &Arguments,
    hosts_file: Option<HostsFile>,
    names: &[String],
    results: &mut Results,
) -> Result<(), BoxError> {
    let programs = arguments.find_programs(names, results)?;
    let cases = names.iter().flat_map(|name| &results.experiments[name].plan.cases);
    let mtus_bytes = cases.filter_map(|case| case.mtu_bytes).collect();
    let stop = stop_requested()?;
    let interrupted = async {
        stop.await;
        BoxError::from("interrupted; repeat the command to resume")
    };
    if arguments.pods.kubernetes {
        return in_pods::measure(arguments, &programs, names, results, interrupted).await;
    }
    tokio::pin!(interrupted);
    let hosts = tokio::select! {
        hosts = Hosts::connect(hosts_file, mtus_bytes, &programs, &arguments.out) => hosts?,
        error = &mut interrupted => return Err(error),
    };
    let outcome = tokio::select! {
        outcome = measure_rounds(arguments, &hosts, &programs, names, results, Instant::now()) => outcome,
        error = interrupted => Err(error),
        error = hosts.lost() => Err(error),
    };
    hosts.close().await;
    outcome
}

async fn measure_rounds(
    arguments: &Arguments,
    hosts: &Hosts,
    programs: &Programs,
    names: &[String],
    results: &mut Results,
    began: Instant,
) -> Result<(), BoxError> {
    let (out, machines) = (arguments.out.as_path(), hosts.describe().await?);
    set_conditions(names, results, |plan| Conditions::now(programs, plan, machines.clone(), hosts.placement.clone()))?;
    // Paused clusters refer to their cases and subjects while the results change, so they need a copy.
    let plans =
        results.experiments.iter().map(|(name, it)| (name.clone(), (it.plan.clone(), it.plan.subjects_and_control())));
    let plans: BTreeMap<String, (Plan, Vec<Subject>)> = plans.collect();
    let mut paused: BTreeMap<String, PausedClusters<'_>> = BTreeMap::new();
    while let Some((name, experiment)) = arguments.next_plan(names, results, began) {
        wait_quiet(hosts, arguments.busy_max).await?;
        let ((plan, subjects), number, keeps_going) = (&plans[name], experiment.rounds.len() + 1, arguments.keep_going);
        eprintln!("{name}: round {number} of {}", arguments.goal(plan));
        let round = Round {
            name: name.clone(),
            plan,
            subjects,
            number,
            is_last: number == arguments.goal(plan),
            hosts,
            programs,
            out,
            keeps_going,
        };
        let points = round.measure(paused.entry(name.clone()).or_default(), &mut experiment.failures).await?;
        results::save_histograms(out, name, number, &points)?;
        experiment.add_round(points);
        experiment.conditions.add_pods(number, &hosts.pods);
        results.save(out)?;
    }
    Ok(())
}

async fn wait_quiet(hosts: &Hosts, busy_max: f64) -> Result<(), BoxError> {
    let since = Instant::now();
    loop {
        let (name, busy) = hosts.busiest(QUIET_SPAN).await?;
        if busy <= busy_max {
            return Ok(());
        }
        if since.elapsed() > QUIET_WAIT_MAX {
            return Err(
                format!("{name} is busy; stop other programs or raise --busy-max, and repeat the command").into()
            );
        }
    }
}
