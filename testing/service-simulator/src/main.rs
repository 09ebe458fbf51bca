//! Runs seeds of the service simulator.

use std::num::NonZero;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, thread};

use clap::Parser;
use parking_lot::Mutex;
use service_simulator::schedule::{self, ENGINES};
use tracing_subscriber::fmt::format::Writer;

/// Runs the shipped nodes and clients in virtual time, through the faults that each seed chooses
#[derive(Parser)]
struct Arguments {
    /// The engine [default: each engine]
    #[arg(long, value_parser = ENGINES)]
    engine: Option<String>,
    /// One seed, or a range such as 1..101, whose end is excluded
    #[arg(long, default_value = "1..33", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Print the logs of the nodes and the clients, and every operation
    #[arg(long)]
    trace: bool,
    /// Run each seed twice, and fail if the runs differ in any step
    #[arg(long)]
    twice: bool,
    /// Run the seeds in order, and stop at the first failure
    #[arg(long)]
    first_failure: bool,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, &'static str> {
    let seeds = match text.split_once("..") {
        Some((first, end)) => first.parse().ok().zip(end.parse().ok()).map(|(first, end)| first..end),
        None => text.parse::<u64>().ok().map(|seed| seed..seed.saturating_add(1)),
    };
    seeds.filter(|seeds| !seeds.is_empty()).ok_or("give one seed such as 7, or a range such as 1..101")
}

fn run(arguments: &Arguments, engine: &str, seed: u64) -> Result<(), String> {
    let first = schedule::run(engine, seed, arguments.trace)?;
    if arguments.twice && schedule::run(engine, seed, false)? != first {
        return Err(format!("seed {seed}: determinism: two runs with {engine} differ"));
    }
    Ok(())
}

/// Returns the number of failed seeds.
fn run_all(arguments: &Arguments, engine: &str) -> u64 {
    let (seeds, failures) = (Mutex::new(arguments.seeds.clone()), AtomicU64::new(0));
    let next = || seeds.lock().next().filter(|_| !arguments.first_failure || failures.load(Ordering::Relaxed) == 0);
    let work = || {
        for failure in std::iter::from_fn(next).filter_map(|seed| run(arguments, engine, seed).err()) {
            println!("{failure}");
            failures.fetch_add(1, Ordering::Relaxed);
        }
    };
    let cpus = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = if arguments.trace || arguments.first_failure { 1 } else { cpus };
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let (count, failures) = (seeds.lock().start - arguments.seeds.start, failures.into_inner());
    eprintln!("{engine}: {failures} of {count} seeds failed");
    failures
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace {
        let clock: fn(&mut Writer<'_>) -> fmt::Result = |to| write!(to, "{:9.3?}", runtime::simulation::elapsed());
        tracing_subscriber::fmt()
            .with_timer(clock)
            .with_ansi(false)
            .with_env_filter("info,kv_client=debug,admission=trace")
            .init();
    }
    let engines = arguments.engine.as_deref().map_or(ENGINES.to_vec(), |engine| vec![engine]);
    let failures: u64 = engines.into_iter().map(|engine| run_all(&arguments, engine)).sum();
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
