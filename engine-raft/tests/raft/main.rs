//! Raft's rules, each tested on nodes that are stepped by hand. The simulator tests whole clusters on random schedules.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;
mod early_appends;
mod election;
mod log_time;
mod membership;
mod quorum_reads;
mod rules;
mod shared_rules;
mod snapshots;
mod transfer;
// This example is outside the workspace, so nothing else in `make test` compiles it and runs its tests.
#[allow(unreachable_pub)]
#[path = "../../../examples/variation/src/lib.rs"]
mod variation;

testkit::engine_conformance!(engine_raft::Raft, testkit::engine::Capabilities::ALL);
