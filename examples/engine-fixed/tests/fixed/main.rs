//! The fixed leader passes the conformance suite, and the suite finds faulty variants of it.

mod suite_finds_errors;

use testkit::engine::Capabilities;

testkit::engine_conformance!(
    engine_fixed::FixedLeader,
    Capabilities { elects_leaders: false, changes_members: false, transfers_leadership: false }
);
