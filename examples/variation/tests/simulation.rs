//! The variation under the simulator's random faults, with the invariants of Raft.

use linger::LingerEngine;
use simulator::{Case, run_case};

#[test]
fn the_simulator_finds_no_violation() {
    for seed in 1..=32 {
        if let Err(failure) = run_case::<LingerEngine>(&Case::of_seed(seed)) {
            panic!("{failure}");
        }
    }
}
