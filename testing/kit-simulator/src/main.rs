//! The simulator with the protocols of `kit-engines`: `kit-simulator --engine mencius --seeds 1..101`.

mod invariant;

use std::process::ExitCode;

use engine_kit::Kit;
use kit_engines::MultiPaxos;
use simulator::commands::AddedEngines;

fn main() -> ExitCode {
    let engines = kit_engines::register(AddedEngines::default());
    engines.with_invariant::<Kit<MultiPaxos>, invariant::OneValuePerBallot>().run()
}
