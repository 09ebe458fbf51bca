//! The conformance suite, and tests of this engine alone.

mod guards;
#[cfg(feature = "simulation")]
mod simulation;

use consensus_api::testkit::engine::Capabilities;

use crate::RaftRs;

consensus_api::engine_conformance!(RaftRs, Capabilities::ALL);
