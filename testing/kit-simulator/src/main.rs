//! The simulator with the protocols of `kit-engines`: `kit-simulator --engine mencius --seeds 1..101`.

mod invariant;

use std::process::ExitCode;

use engine_kit::Kit;
use kit_engines::{FastPaxos, Mencius, MultiPaxos, PigPaxos};
use simulator::commands::AddedEngines;

fn main() -> ExitCode {
    AddedEngines::default()
        .protocol_with::<Kit<MultiPaxos>, invariant::OneValuePerBallot>()
        .protocol::<Kit<Mencius>>()
        .protocol::<Kit<FastPaxos>>()
        .protocol::<Kit<PigPaxos>>()
        .run()
}
