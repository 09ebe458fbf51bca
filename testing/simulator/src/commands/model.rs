//! `model`: checks every order of events within a small scope.

use std::process::ExitCode;

use consensus_api::EngineError;
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use indicatif::{ProgressBar, ProgressStyle};

use super::Engine;
use crate::model::{Bug, Checkable, Report, Scope, SlotScope, check, check_slot};

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The engine to check
    #[arg(long, value_enum, ignore_case = true, default_value = "both")]
    engine: Engine,
    /// Check the recorders and proposers of one slot of QuePaxa with all priorities, instead of whole engines
    #[arg(long)]
    slot: bool,
    #[command(flatten)]
    scope: Scope,
}

/// A combination of flags that no model supports.
#[derive(Debug, thiserror::Error)]
enum UsageError {
    #[error("only QuePaxa has a model of one slot; add --engine quepaxa")]
    SlotOfOtherEngine,
    #[error("a given flag or bug applies only to the model of one slot; add --engine quepaxa --slot")]
    NeedsSlot,
    #[error("the model of one slot cannot insert this bug; choose another --bug, or remove --slot")]
    NeedsWholeEngine,
}

impl Args {
    fn check(&self) -> Result<(), UsageError> {
        let has_slot_bug = matches!(self.scope.bug, Some(Bug::ReusesLeaderPriority | Bug::TwoLeaders));
        if !self.slot {
            let needs_slot = has_slot_bug || self.scope.slot_scope != SlotScope::default();
            return if needs_slot { Err(UsageError::NeedsSlot) } else { Ok(()) };
        }
        if self.engine != Engine::Quepaxa {
            return Err(UsageError::SlotOfOtherEngine);
        }
        let is_supported = has_slot_bug || matches!(self.scope.bug, None | Some(Bug::SendsBeforeDurable));
        if is_supported { Ok(()) } else { Err(UsageError::NeedsWholeEngine) }
    }
}

/// Fails if an invariant is violated, or if an expected state is not reached.
pub fn run(args: Args) -> ExitCode {
    if let Err(error) = args.check() {
        eprintln!("error: {error}");
        return ExitCode::from(2);
    }
    let is_good = match args.engine {
        Engine::Raft => search::<Raft>(&args.scope),
        Engine::Paxos => search::<MultiPaxos>(&args.scope),
        Engine::Quepaxa if args.slot => print_result(Ok(with_progress(|progress| check_slot(args.scope, progress)))),
        Engine::Quepaxa => search::<QuePaxa>(&args.scope),
        // The second search runs even if the first fails.
        Engine::Both => search::<Raft>(&args.scope) & search::<MultiPaxos>(&args.scope),
    };
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn search<P: Checkable>(scope: &Scope) -> bool {
    print_result(with_progress(|progress| check::<P>(scope.clone(), progress)))
}

/// Shows the number of states that the search reports.
fn with_progress<T>(search: impl FnOnce(&dyn Fn(usize)) -> T) -> T {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{pos} states, {per_sec}") {
        bar.set_style(style);
    }
    let report = search(&|states: usize| bar.set_position(states as u64));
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
