//! Runs clusters of real nodes for a given time with random faults, and checks what clients saw.
//!
//! ```text
//!   seed ──▶ schedule ──▶ faults ──▶ cluster of kv-service processes ◀── clients of every API
//!                           │           │ logs, digests                    │ history, watches
//!                           ▼           ▼                                  ▼
//!                        service?    errors? equal tables?              linearizable? gaps?   ──▶ findings, summary
//! ```
//!
//! A cluster runs for up to two minutes. Then the next cluster starts, with the next engine or the next seed. `long`
//! keeps one cluster per engine for the whole time, and `overload` measures how hostile clients affect other clients.

mod bounds;
mod clients;
mod cluster;
mod damage;
mod data_check;
mod faults;
mod findings;
mod flood;
mod hostile;
mod hostile_users;
mod isolation;
mod live_data;
mod long_outage;
mod overload;
mod resources;
mod run;
mod schedule;
mod summary;
mod watches;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use futures_util::future::try_join_all;
use local_cluster::service_beside_this_program;

use overload::Overload;
use run::Run;
use schedule::Profile;
use summary::Summary;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const CLUSTER_SECONDS_MAX: f64 = 120.0;

/// Runs clusters of real nodes with random faults, and checks what clients saw
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// How long to run, without the checks
    #[arg(long, global = true, default_value_t = 10.0)]
    minutes: f64,
    /// The seed of the first cluster; the same seed repeats the faults [default: a new one]
    #[arg(long, global = true)]
    seed: Option<u64>,
    #[arg(long, global = true, value_enum, default_value_t = Engine::All)]
    engine: Engine,
    /// Where the logs and histories of clusters with findings stay
    #[arg(long, global = true, default_value = "target/soak")]
    out: PathBuf,
    /// The kv-service to run [default: the one next to this program]
    #[arg(long, global = true)]
    program: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one cluster of five nodes for each engine, at the same time; also checks memory, disk use, files and descriptors
    Long {
        /// Makes the clients' pauses so many times longer
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
        throttle: u32,
        /// The size of the keys and values that each cluster gets first, in MiB
        #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(16..=8192))]
        store_mb: u64,
    },
    /// Measures latency beside idle connections, slow clients and garbage, and memory in a flood of large values
    Overload(Overload),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Raft,
    Paxos,
    Quepaxa,
    All,
}

impl Engine {
    fn names(self) -> &'static [&'static str] {
        match self {
            Engine::Raft => &["raft"],
            Engine::Paxos => &["paxos"],
            Engine::Quepaxa => &["quepaxa"],
            Engine::All => &["raft", "paxos", "quepaxa"],
        }
    }
}

/// Returns the clusters to run one after the other, all for the same time. All engines get the same seeds.
fn runs(minutes: f64, first_seed: u64, engine: Engine) -> Vec<Run> {
    let (seconds, engines) = (minutes * 60.0, engine.names());
    let seeds = (seconds / CLUSTER_SECONDS_MAX / engines.len() as f64).ceil().max(1.0);
    let duration = Duration::from_secs_f64((seconds / seeds / engines.len() as f64).max(0.0));
    let of_seed = |number| {
        let seed = first_seed.wrapping_add(number);
        engines.iter().map(move |engine| Run {
            engine,
            seed,
            duration,
            profile: Profile::Changing,
            throttle: 1,
            store_mb: 0,
        })
    };
    (0..seeds as u64).flat_map(of_seed).collect()
}

#[tokio::main]
async fn main() -> ExitCode {
    match soak(Arguments::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("soak: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the selected command. Returns true if there were no findings.
async fn soak(arguments: Arguments) -> Result<bool, BoxError> {
    let program = arguments.program.map_or_else(service_beside_this_program, Ok)?.canonicalize()?;
    std::fs::create_dir_all(&arguments.out)?;
    let out = arguments.out.canonicalize()?;
    let seed = arguments.seed.unwrap_or_else(|| u64::from(std::process::id()));
    let engines = arguments.engine.names();
    let groups = match arguments.command {
        None => runs(arguments.minutes, seed, arguments.engine).into_iter().map(|run| vec![run]).collect(),
        Some(Command::Long { throttle, store_mb }) => {
            let duration = Duration::try_from_secs_f64(arguments.minutes * 60.0)?;
            vec![
                engines
                    .iter()
                    .map(|engine| Run { engine, seed, duration, profile: Profile::Long, throttle, store_mb })
                    .collect(),
            ]
        }
        Some(Command::Overload(overload)) => {
            let mut is_clean = true;
            for engine in engines {
                is_clean &= overload.execute(engine, &program, &out).await?;
            }
            return Ok(is_clean);
        }
    };
    execute(groups, &program, &out).await
}

/// Runs the groups one after another, and the clusters of each group concurrently. Returns whether there were no
/// findings.
async fn execute(groups: Vec<Vec<Run>>, program: &Path, out: &Path) -> Result<bool, BoxError> {
    let mut summary = Summary::default();
    for group in groups {
        let reports = tokio::select! {
            reports = try_join_all(group.iter().map(|run| run.execute(program, out))) => reports?,
            _ = tokio::signal::ctrl_c() => {
                eprintln!("interrupted; the clusters that ran are not counted");
                break;
            }
        };
        group.iter().zip(reports).for_each(|(run, report)| summary.add(run, report));
    }
    print!("{summary}");
    Ok(summary.is_clean())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_shared_by_clusters_of_all_engines_with_the_same_seeds() {
        let runs = runs(10.0, 7, Engine::All);
        let seeds: Vec<(&str, u64)> = runs.iter().map(|run| (run.engine, run.seed)).collect();
        assert_eq!(seeds, [("raft", 7), ("paxos", 7), ("quepaxa", 7), ("raft", 8), ("paxos", 8), ("quepaxa", 8)]);
        assert!(runs.iter().all(|run| run.duration == Duration::from_secs(100)));
    }

    #[test]
    fn a_single_seed_can_be_repeated() {
        let runs = runs(2.0, 9, Engine::Paxos);
        assert_eq!(runs.len(), 1);
        assert_eq!((runs[0].engine, runs[0].seed, runs[0].duration), ("paxos", 9, Duration::from_secs(120)));
    }
}
