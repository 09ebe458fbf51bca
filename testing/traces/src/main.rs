//! Runs a seed of the simulator, and prints each call of each node's protocol as a line of JSON. `spec/traces` checks
//! these lines against the engine's specification.
//!
//! ```text
//!   seed ──▶ load.rs ──▶ simulator ──▶ traced.rs ──▶ line.rs ──▶ standard output
//!            the run's                 wraps the     one call
//!            parameters                protocol      as JSON
//! ```
//!
//! With `--with`, `engine.rs` also prints the events of that option, which happen outside the protocol.

mod contention;
mod engine;
mod line;
mod load;
mod traced;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use engine_multipaxos::MultiPaxosProtocol;
use engine_quepaxa::QuePaxaProtocol;
use engine_raft::RaftProtocol;
use simulator::diagram::{Page, PageError};
use simulator::protocol::DescribedProtocol;
use simulator::schedule::{Regional, run_plan};
use simulator::{Case, Profile};

use engine::TracedEngine;
use load::Load;

/// The simulator cannot end a run while it starts the nodes, which takes two lines for each node.
const LINES_MIN: u64 = 50;

/// Prints the steps of a simulated run as lines of JSON
#[derive(Parser)]
struct Arguments {
    /// The engine to run
    #[arg(long)]
    engine: Engine,
    /// The seed, which decides everything that happens
    #[arg(long)]
    seed: u64,
    /// The profile, which selects the faults and the workload [default: depends on the seed]
    #[arg(long)]
    profile: Option<Profile>,
    /// Switch an option for clusters across regions on
    #[arg(long)]
    with: Option<Regional>,
    /// The clients' load
    #[arg(long, default_value = "light")]
    load: Load,
    /// End the run after this many lines
    #[arg(long, default_value_t = 6000, value_parser = clap::value_parser!(u64).range(LINES_MIN..))]
    lines: u64,
    /// Print no lines, but write a message diagram of the events before the last line to this HTML file
    #[arg(long, value_name = "FILE.html")]
    page: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Engine {
    Raft,
    Paxos,
    Quepaxa,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match arguments.engine {
        Engine::Raft => run::<RaftProtocol>(&arguments),
        Engine::Paxos => run::<MultiPaxosProtocol>(&arguments),
        Engine::Quepaxa => run::<QuePaxaProtocol>(&arguments),
    };
    if let Err(error) = outcome {
        eprintln!("traces: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run<P: DescribedProtocol>(arguments: &Arguments) -> Result<(), PageError> {
    let bare = Case::of_seed(arguments.seed);
    let case = Case { profile: arguments.profile.unwrap_or(bare.profile), with: arguments.with, ..bare };
    let (knobs, plan) = arguments.load.draw::<TracedEngine<P>>(&case);
    traced::configure(arguments.lines, arguments.page.is_none());
    if let Some(path) = &arguments.page {
        return Page::of_plan(case, knobs, plan).engine::<TracedEngine<P>>()?.write(path);
    }
    println!("{}", line::start(&case, &knobs, P::FAMILY));
    let failure = run_plan::<TracedEngine<P>>(&case, &knobs, &plan).err().map(|failure| failure.what);
    // The simulator misses the faults and the load that `Load` has removed.
    let is_expected = |what: &str| what.contains(traced::LAST_LINE) || what.starts_with("vacuous:");
    println!("{}", line::end(failure.filter(|what| !is_expected(what))));
    Ok(())
}
