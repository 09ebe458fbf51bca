//! `model`: checks every order of events within a small scope.

use std::process::ExitCode;

use consensus_api::EngineError;
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use indicatif::{ProgressBar, ProgressStyle};

use super::Engine;
use crate::model::{Checkable, Report, Scope, check};

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The engine to check
    #[arg(long, value_enum, ignore_case = true, default_value = "both")]
    engine: Engine,
    #[command(flatten)]
    scope: Scope,
}

/// Fails if an invariant is violated, or if an expected state is not reached.
pub fn run(args: Args) -> ExitCode {
    let mut is_good = true;
    if args.engine != Engine::Paxos {
        is_good &= print_result(search::<Raft>(&args.scope));
    }
    if args.engine != Engine::Raft {
        is_good &= print_result(search::<MultiPaxos>(&args.scope));
    }
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn search<P: Checkable>(scope: &Scope) -> Result<Report, EngineError> {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{pos} states, {per_sec}") {
        bar.set_style(style);
    }
    let report = check::<P>(scope.clone(), |states| bar.set_position(states as u64));
    bar.finish_and_clear();
    report
}

fn print_result(outcome: Result<Report, EngineError>) -> bool {
    match outcome {
        Ok(report) => {
            print!("{report}");
            report.is_good()
        }
        Err(error) => {
            eprintln!("the engine cannot start on an empty disk: {error}");
            false
        }
    }
}
