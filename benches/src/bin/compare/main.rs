//! Measures a plan and writes a report, or writes the report of existing results again.
//!
//! ```text
//!   compare --plan benches/experiments/quick.toml          measures what is missing, then writes the report
//!   compare report target/comparison/quick/results.json    writes the report
//! ```

use std::path::PathBuf;
use std::process::ExitCode;

use benches::comparison::plan::Plan;
use benches::comparison::results::{History, Results};
use benches::comparison::{report, runner};
use benches::{BoxError, process_cluster};
use clap::{Parser, Subcommand};

/// Compares the engines side by side, by a plan.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    measuring: Measuring,
}

#[derive(Subcommand)]
enum Command {
    /// Write the report of existing results again
    Report {
        /// A results.json
        results: PathBuf,
        /// The results.json of an earlier run, to compare with
        #[arg(long)]
        against: Option<PathBuf>,
        /// The directory of the report [default: that of the results]
        #[arg(long)]
        out: Option<PathBuf>,
    },
}

#[derive(clap::Args)]
struct Measuring {
    /// The plan, a TOML file as in benches/experiments
    #[arg(long, default_value = "benches/experiments/quick.toml")]
    plan: PathBuf,
    /// The directory of the results; points of the same plan in it are not measured again [default: target/comparison/<plan>]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Continue an interrupted run; this is the default
    #[arg(long, conflicts_with = "fresh")]
    resume: bool,
    /// Delete earlier results first
    #[arg(long)]
    fresh: bool,
    /// Only this subject of the plan, or this engine; may be given several times
    #[arg(long = "subject", value_name = "NAME")]
    subjects: Vec<String>,
    /// Only this experiment
    #[arg(long, value_name = "EXPERIMENT")]
    only: Option<String>,
    /// The number of rounds [default: the plan's]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// The kv-service to measure [default: the plan's, next to this program]
    #[arg(long)]
    program: Option<PathBuf>,
    /// The results.json of an earlier run, to compare with
    #[arg(long)]
    against: Option<PathBuf>,
    /// The busy share of the machine up to which a point is valid; all cores are 1.0
    #[arg(long, value_name = "SHARE", default_value_t = 0.15)]
    busy_max: f64,
    /// Print how many points there are, and how long they take
    #[arg(long)]
    dry_run: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match arguments.command {
        Some(Command::Report { results, against, out }) => write_again(&results, against, out),
        None => measure(arguments.measuring),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write_again(results: &std::path::Path, against: Option<PathBuf>, out: Option<PathBuf>) -> Result<(), BoxError> {
    let directory = out.unwrap_or_else(|| results.parent().map(PathBuf::from).unwrap_or_default());
    let earlier = against.as_deref().map(Results::read).transpose()?;
    report::write(&Results::read(results)?, earlier.as_ref(), &directory)?;
    eprintln!("the report is in {}", directory.display());
    Ok(())
}

#[tokio::main]
async fn measure(measuring: Measuring) -> Result<(), BoxError> {
    let mut plan = Plan::read(&measuring.plan)?;
    plan.rounds = measuring.rounds.unwrap_or(plan.rounds);
    plan.add_subjects(&measuring.subjects);
    let service = process_cluster::program()?;
    let program = measuring.program.or_else(|| plan.program.as_ref().map(|name| service.with_file_name(name)));
    plan.check(program.is_none().then_some(kv_service::engines::NAMES))?;
    let earlier = measuring.against.as_deref().map(Results::read).transpose()?;
    let name = measuring.plan.file_stem().unwrap_or_default();
    let out = measuring.out.unwrap_or_else(|| PathBuf::from("target/comparison").join(name));
    let options = runner::Options {
        out,
        fresh: measuring.fresh,
        program: program.unwrap_or(service),
        source: measuring.plan,
        subjects: measuring.subjects,
        only: measuring.only,
        busy_max: measuring.busy_max,
        plan,
    };
    let (points, duration) = options.estimate()?;
    let out = options.out.display();
    eprintln!("{}\n{points} points, about {duration}; results go to {out}", options.plan.question);
    if measuring.dry_run {
        return Ok(());
    }
    let results = tokio::select! {
        results = runner::run(&options) => results?,
        _ = tokio::signal::ctrl_c() => return Err("interrupted; repeat the command to continue".into()),
    };
    report::write(&results, earlier.as_ref(), &options.out)?;
    let invalid = results.points.iter().filter(|point| !point.is_valid()).count();
    eprintln!("{} points, {invalid} of them invalid; the report is in {out}", results.points.len());
    let violation = results.points.iter().find(|point| matches!(point.history, History::NotLinearizable { .. }));
    match violation {
        Some(point) => Err(format!("a history of {} is not linearizable: read the report", point.key.subject).into()),
        None => Ok(()),
    }
}
