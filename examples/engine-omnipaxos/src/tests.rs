//! The conformance suite, and tests of this engine alone.

mod guards;
#[cfg(feature = "simulation")]
mod simulation;

use consensus_api::testkit::engine::Capabilities;

use crate::OmniPaxos;

consensus_api::engine_conformance!(
    OmniPaxos,
    Capabilities { elects_leaders: true, changes_members: false, transfers_leadership: false }
);
