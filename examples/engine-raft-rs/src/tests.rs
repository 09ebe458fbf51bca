//! The conformance suite, and tests specific to this engine.

mod guards;
#[cfg(feature = "simulation")]
mod simulation;

use testkit::engine::Capabilities;

use crate::RaftRs;

testkit::engine_conformance!(RaftRs, Capabilities::ALL);
