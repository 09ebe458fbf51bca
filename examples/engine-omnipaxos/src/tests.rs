//! The conformance suite, and tests specific to this engine.

mod guards;
#[cfg(feature = "simulation")]
mod simulation;

use testkit::engine::Capabilities;

use crate::OmniPaxos;

testkit::engine_conformance!(
    OmniPaxos,
    Capabilities { elects_leaders: true, changes_members: false, transfers_leadership: false }
);
