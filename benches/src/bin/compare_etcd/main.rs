//! Compares this project with etcd, and with an older build of itself: the same load on three nodes of each.
//!
//! ```text
//!   each round:   etcd ──▶ raft ──▶ paxos ──▶ base     each on a fresh cluster: write all keys, then the workloads ──▶ Run
//!   at the end:   Runs ──▶ figures: medians, ratios, targets ──▶ table
//! ```
//!
//! It does so twice: with this project's own protocol, and with etcd's API.

mod answers;
mod etcd_cluster;
mod etcd_load;
mod figures;
mod grpc;
mod measure;
mod single_load;
mod stats;
mod table;
mod watch_load;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use benches::BoxError;
use benches::comparison::closed_loop::ClosedLoop;
use benches::comparison::results::Conditions;
use clap::{Parser, Subcommand};
use local_cluster::service_beside_this_program;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

use figures::Api;
use measure::measure;
use single_load::SingleLoad;
use table::{ENGINES, Runs, System};

/// Compares kv-service with etcd, and prints tables with targets
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Measure only the table of this API [default: both]
    #[arg(long)]
    api: Option<Api>,
    /// The number of rounds; one takes about three minutes per table, with --base five
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// The measured seconds of each workload; a quarter of them, rounded down, is added to warm up
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The number of keys; each is written once before the workloads
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..=etcd_load::KEYS_MAX))]
    keys: u64,
    /// The kv-service to measure [default: the one next to this program]
    #[arg(long)]
    program: Option<PathBuf>,
    /// An older kv-service to compare with, too, in the native table
    #[arg(long, value_name = "PROGRAM")]
    base: Option<PathBuf>,
    /// The etcd to compare with
    #[arg(long, value_name = "PROGRAM", default_value = "etcd")]
    etcd: PathBuf,
    /// The directory for the data of all nodes; it decides which disk is used
    #[arg(long, default_value = "target/comparison")]
    dir: PathBuf,
    /// Only show that everything works: one round with a second per workload and few keys
    #[arg(long, conflicts_with_all = ["rounds", "seconds", "keys"])]
    quick: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Run one load by gRPC on a running node, for example to profile it; overwrites keys that begin with "bench-"
    Load(SingleLoad),
}

/// Runs on one thread, because the gRPC load should use as little CPU as possible.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let outcome = tokio::select! {
        outcome = run(Arguments::parse()) => outcome,
        _ = stop_requested() => Err("interrupted".into()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare-etcd: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Waits for Ctrl-C or SIGTERM. Unlike a `kv-service`, an etcd member does not exit with this program.
async fn stop_requested() -> io::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        pressed = tokio::signal::ctrl_c() => pressed,
        _ = terminated.recv() => Ok(()),
    }
}

async fn run(arguments: Arguments) -> Result<(), BoxError> {
    match &arguments.command {
        Some(Command::Load(load)) => load.run().await,
        None => compare(&arguments).await,
    }
}

async fn compare(arguments: &Arguments) -> Result<(), BoxError> {
    if arguments.api == Some(Api::Etcd) && arguments.base.is_some() {
        return Err("only the native table has a base; leave out --base or --api etcd".into());
    }
    let etcd_version = etcd_cluster::version(&arguments.etcd)?;
    let program = arguments.program.clone().map_or_else(service_beside_this_program, Ok)?;
    let mut programs = [Some(&program), arguments.base.as_ref()].into_iter().flatten();
    if let Some(program) = programs.find(|path| !path.exists()) {
        return Err(format!("{} does not exist; build it, or name another kv-service", program.display()).into());
    }
    std::fs::create_dir_all(&arguments.dir)?;
    let machine = Conditions::find(&program, &arguments.dir)?;
    let settings = match arguments.quick {
        true => ClosedLoop { keys: 1_000, warmup_s: 0, seconds: 1 },
        false => ClosedLoop { keys: arguments.keys, warmup_s: arguments.seconds / 4, seconds: arguments.seconds },
    };
    let mut failed = 0;
    for (api, title) in [(Api::Native, "Each system with its own client"), (Api::Etcd, "Both through etcd's API")] {
        if arguments.api.is_none_or(|only| only == api) {
            println!("{title}\n");
            let (runs, failures) = run_rounds(api, arguments, &program, &settings).await?;
            let conditions = table::conditions(api, &runs, &settings, &machine, &etcd_version);
            println!("{}\n{conditions}", table::table(api, &runs));
            failed += failures;
        }
    }
    match failed {
        0 => Ok(()),
        _ => Err(format!("{failed} runs failed and are in no figure; the reasons are above").into()),
    }
}

/// Returns the runs for one table, and the number of runs that failed.
async fn run_rounds(
    api: Api,
    arguments: &Arguments,
    program: &Path,
    settings: &ClosedLoop,
) -> Result<(Runs, u32), BoxError> {
    let mut systems = vec![(System::Etcd, arguments.etcd.as_path())];
    systems.extend(ENGINES.map(|engine| (System::Current(engine), program)));
    if let (Api::Native, Some(base)) = (api, arguments.base.as_deref()) {
        systems.extend(ENGINES.map(|engine| (System::Base(engine), base)));
    }
    let rounds = if arguments.quick { 1 } else { arguments.rounds };
    let (mut runs, mut failed) = (Runs::new(), 0);
    for round in 1..=rounds {
        for (system, program) in &systems {
            eprintln!("round {round} of {rounds}: {system}");
            let directory = TempDir::with_prefix_in("etcd-", &arguments.dir)?;
            match measure(api, *system, program, settings, directory.path()).await {
                Ok(run) => runs.entry(*system).or_default().push(run),
                Err(error) => {
                    failed += 1;
                    eprintln!("  failed: {error}; logs and data stay in {}", directory.keep().display());
                }
            }
        }
        // A different system goes first in the next round.
        systems.rotate_left(1);
    }
    Ok((runs, failed))
}
