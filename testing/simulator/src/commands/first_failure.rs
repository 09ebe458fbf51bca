//! `first-failure`: runs seeds in order until one fails, and prints its failure.

use std::io::{self, Write};
use std::ops::Range;
use std::process::ExitCode;

use clap::ValueEnum;
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;

use super::seeds::seeds;
use crate::protocol::{Protocol, Switching};
use crate::schedule::{Case, check_clients_only, run_case};

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The engine to run
    #[arg(long, value_enum, ignore_case = true)]
    engine: Engine,
    /// The range of seeds to run; END is excluded
    #[arg(long, value_name = "FIRST..END", default_value = "1..1001", value_parser = seeds)]
    seeds: Range<u64>,
    /// Ignore the invariants, and check only that the clients' history is linearizable
    #[arg(long)]
    clients_alone: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Engine {
    Raft,
    Paxos,
    Quepaxa,
    /// Multi-Paxos, Raft and QuePaxa in one cluster, switched at random
    Switch,
}

/// Prints `SEED: failure` and returns a failure code, if a seed fails.
pub fn run(args: Args) -> ExitCode {
    // The failure of a run contains the panic's message.
    std::panic::set_hook(Box::new(|_| {}));
    let failure_in = match (args.engine, args.clients_alone) {
        (Engine::Raft, false) => failure_of::<Raft>,
        (Engine::Raft, true) => check_clients_only::<Raft>,
        (Engine::Paxos, false) => failure_of::<MultiPaxos>,
        (Engine::Paxos, true) => check_clients_only::<MultiPaxos>,
        (Engine::Quepaxa, false) => failure_of::<QuePaxa>,
        (Engine::Quepaxa, true) => check_clients_only::<QuePaxa>,
        (Engine::Switch, false) => failure_of::<Switching>,
        (Engine::Switch, true) => check_clients_only::<Switching>,
    };
    let mut seeds = args.seeds;
    match seeds.find_map(|seed| Some((seed, failure_in(&Case::of_seed(seed))?))) {
        Some((seed, what)) => {
            let _ = writeln!(io::stdout(), "{seed}: {what}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}

/// Runs a case and returns its failure, if any. A vacuous run does not count as a failure.
fn failure_of<P: Protocol>(case: &Case) -> Option<String> {
    let failure = run_case::<P>(case).err()?;
    (failure.property() != "vacuous").then_some(failure.what)
}
