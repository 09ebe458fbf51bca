//! Deterministic simulation of the consensus engines. One seed decides everything that happens.
//!
//! ```text
//!   script, schedule ──▶ world ──▶ nodes: engine, disk, state machine
//!                          ├─────▶ network, virtual time
//!                          └─────▶ checks after every event
//! ```
//!
//! The top-level modules form layers, and none of them imports a module of an earlier line:
//!
//! ```text
//!   commands, playground        the command line; scripts from a browser
//!   diagram                     pages with message diagrams
//!   schedule, script, model     random runs, golden scripts, model checking
//!   clients                     the workload and the operator
//!   world                       the nodes in virtual time, the injection of faults, and the costs for experiments
//!   recording                   a window of a run, as plain data
//!   transcript, trace           the events of a run
//!   checks, faults              the invariants; profiles and fault plans
//!   protocol, network, disk     the engines' messages; the simulated devices
//!   exemptions                  the situations in which a check does not apply
//! ```
//!
//! The code under test is the code that ships: the order of effects is [`replica::core`], recovery is
//! [`replica::recover`], and the state machine is `kv-machine`'s. Only threads, sockets and the disk are replaced.
//!
//! ```
//! use engine_raft::Raft;
//! use simulator::{Case, run_case};
//!
//! let report = run_case::<Raft>(&Case::of_seed(7)).expect("no invariant is violated");
//! assert!(report.counts.committed > 0);
//! ```

// Most names need no comment.
#![allow(missing_docs)]
// Some items serve only the command line and the model checker, which WebAssembly lacks.
#![cfg_attr(target_family = "wasm", allow(dead_code, unused_imports))]

/// Displays a variant by its command-line name.
macro_rules! display_by_name {
    ($($type:ty),+) => {
        $(impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let value = clap::ValueEnum::to_possible_value(self);
                value.map_or(Ok(()), |value| f.write_str(value.get_name()))
            }
        })+
    };
}

pub mod checks;
pub mod clients;
#[cfg(not(target_family = "wasm"))]
pub mod commands;
pub mod diagram;
pub mod disk;
pub mod exemptions;
pub mod faults;
#[cfg(not(target_family = "wasm"))]
pub mod model;
mod network;
pub mod playground;
pub mod protocol;
mod recording;
pub mod schedule;
pub mod script;
pub mod trace;
pub mod transcript;
pub mod world;

pub use checks::Violation;
pub use disk::Disk;
pub use faults::Profile;
pub use protocol::{Family, SimulatedEngine, Switching};
pub use schedule::{Case, Failure, Report, run_case};
pub use script::Script;
pub use world::{World, WorldConfig};
