//! Multi-Paxos' rules, each tested on nodes that are stepped by hand. The simulator tests whole clusters on random schedules.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod catch_up;
mod common;
mod election;
mod inherited;
mod log_time;
mod membership;
mod new_leader;
mod quorum_reads;
mod rules;
mod shared_rules;
mod snapshots;
mod transfer;

testkit::engine_conformance!(engine_multipaxos::MultiPaxos, testkit::engine::Capabilities::ALL);
