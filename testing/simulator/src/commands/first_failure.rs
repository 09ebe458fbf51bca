//! `first-failure`: runs seeds in order until one fails, and prints its failure.

use std::io::{self, Write};
use std::ops::Range;
use std::process::ExitCode;

use clap::ValueEnum;
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;

use super::seeds::seeds;
use crate::faults::Profile;
use crate::protocol::{EngineKind, Switching};
use crate::schedule::{Case, check_clients_only, run_case_with};

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The engine to run
    #[arg(long, value_enum, ignore_case = true)]
    engine: Engine,
    #[command(flatten)]
    options: Options,
}

// The arguments that do not depend on the program's engines.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Options {
    /// The range of seeds to run; END is excluded
    #[arg(long, value_name = "FIRST..END", default_value = "1..1001", value_parser = seeds)]
    seeds: Range<u64>,
    /// The profile of all runs [default: the profile that each seed selects]
    #[arg(long, value_enum)]
    profile: Option<Profile>,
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
    let engine = match args.engine {
        Engine::Raft => EngineKind::of::<Raft>(),
        Engine::Paxos => EngineKind::of::<MultiPaxos>(),
        Engine::Quepaxa => EngineKind::of::<QuePaxa>(),
        Engine::Switch => EngineKind::of::<Switching>(),
    };
    run_engine(args.options, engine)
}

pub(super) fn run_engine(args: Options, engine: EngineKind) -> ExitCode {
    // The failure of a run contains the panic's message.
    std::panic::set_hook(Box::new(|_| {}));
    let failure_in = if args.clients_alone { check_clients_only } else { failure_of };
    let mut cases =
        args.seeds.map(Case::of_seed).map(|case| Case { profile: args.profile.unwrap_or(case.profile), ..case });
    match cases.find_map(|case| Some((case.seed, failure_in(engine, &case)?))) {
        Some((seed, what)) => {
            let _ = writeln!(io::stdout(), "{seed}: {what}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}

/// Runs a case and returns its failure, if any. A vacuous run does not count as a failure.
fn failure_of(engine: EngineKind, case: &Case) -> Option<String> {
    let failure = run_case_with(engine, case).err()?;
    (failure.property() != "vacuous").then_some(failure.what)
}
