//! Runs a [`Scenario`] in virtual time, for `compare --simulated`. `docs/simulation.md` says what the model covers.
//!
//! The nodes, the clients and the load generator are the code that ships, in a [`Cluster`](service_simulator::Cluster) of
//! the service simulator. This crate translates a scenario's flags, costs and steps.

#![warn(missing_docs)]

mod loads;
mod open_tail;
mod point;
mod simulation;
mod steps;

use std::ffi::OsString;
use std::hash::Hash;
use std::io;
use std::process::ExitCode;

use consensus_api::Protocol;
use engine_core::{ProtocolEngine, Registry, Switchable};
use engine_raft::RaftProtocol;
use scenario::{Failure, Scenario};

/// The command that `compare` runs.
const COMMAND: &str = "simulate";

/// The engines of this process, for nodes and for plans. Clusters of a registered protocol can switch to Raft and back.
#[derive(Clone, Copy, Debug)]
pub struct ServiceEngines;

impl Registry for ServiceEngines {
    fn add<P: Protocol<Message: Clone + Eq + Hash + Sync>>(self) -> ServiceEngines {
        kv_service::engines::add::<ProtocolEngine<Switchable<P, RaftProtocol>>>();
        self
    }
}

/// Works like [`kv_service::cli::run`], with the further command `simulate`. It reads a [`Scenario`] from standard input,
/// and prints its outcome. It can run every engine that the program has [added](kv_service::engines::add).
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.get(1).is_none_or(|word| word != COMMAND) {
        return kv_service::cli::run(arguments);
    }
    if arguments.len() > 2 {
        println!("'compare --simulated' runs this command; see docs/simulation.md");
        return ExitCode::SUCCESS;
    }
    let invalid = |error| Failure::Invalid(format!("the scenario is invalid: {error}; use compare of the same build"));
    let scenario = serde_json::from_reader::<_, Scenario>(io::stdin().lock()).map_err(invalid);
    let outcome = scenario.and_then(|scenario| point::measure(&scenario));
    match serde_json::to_writer(io::BufWriter::new(io::stdout().lock()), &outcome) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
