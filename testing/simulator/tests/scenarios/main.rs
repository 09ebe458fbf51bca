//! Scenarios that have broken real consensus systems, for each engine. Each arranges its faults explicitly in virtual
//! time and asserts the result, while the world checks the invariants after every event.
//!
//! Each scenario also asserts that the dangerous situation occurred: the crash lost a write, the late vote arrived, the
//! follower lagged behind.
//!
//! The crate's other tests are here too: golden scripts, diagrams, random schedules, model checking and the
//! command line.

#![allow(clippy::unwrap_used, clippy::expect_used)]

/// Makes a test of each scenario, in the modules `raft`, `multi_paxos` and `quepaxa`.
///
/// A scenario belongs in `all`. Any other group must say why it leaves an engine out, and the reason must be a property
/// of the protocol. The scenarios in `raft` and `multi_paxos` take no type parameter. The group `long` stands alone in a
/// module of that name, and makes ignored tests for all engines.
macro_rules! scenarios {
    (long { $($long:ident),+ $(,)? }) => {
        scenarios!(@long raft engine_raft::Raft, $($long)+);
        scenarios!(@long multi_paxos engine_multipaxos::MultiPaxos, $($long)+);
        scenarios!(@long quepaxa engine_quepaxa::QuePaxa, $($long)+);
    };
    (@long $module:ident $engine:ty, $($long:ident)+) => {
        mod $module {
            $(#[test] #[ignore = "make test-long runs it"] fn $long() { super::$long::<$engine>(); })+
        }
    };
    (
        $(all { $($all:ident),+ $(,)? })?
        $(except_quepaxa($shared_reason:literal) { $($shared:ident),+ $(,)? })*
        $(raft($raft_reason:literal) { $($raft:ident),+ $(,)? })*
        $(multi_paxos($paxos_reason:literal) { $($paxos:ident),+ $(,)? })*
    ) => {
        mod raft {
            $($(#[test] fn $all() { super::$all::<engine_raft::Raft>(); })+)?
            $($(#[test] fn $shared() { super::$shared::<engine_raft::Raft>(); })+)*
            $($(#[test] fn $raft() { super::$raft(); })+)*
        }
        mod multi_paxos {
            $($(#[test] fn $all() { super::$all::<engine_multipaxos::MultiPaxos>(); })+)?
            $($(#[test] fn $shared() { super::$shared::<engine_multipaxos::MultiPaxos>(); })+)*
            $($(#[test] fn $paxos() { super::$paxos(); })+)*
        }
        mod quepaxa {
            $($(#[test] fn $all() { super::$all::<engine_quepaxa::QuePaxa>(); })+)?
        }
    };
}

mod availability;
mod catch_up;
mod change_time;
mod command_line;
mod compaction;
mod crashed_leader;
mod diagram;
mod direct_acks;
mod disk_conformance;
mod disks;
mod durability;
mod election;
mod expiry;
mod far_behind;
mod fault_plans;
mod flow;
mod forwarding;
mod golden;
mod hedging;
mod identity;
mod leases;
mod local_reads;
mod membership;
mod model;
mod named_values;
mod placement;
mod playground;
mod random_schedules;
mod reads_and_clients;
mod service;
mod sessions;
mod sim;
mod snapshots;
mod stalls;
mod switch;
mod write_quorum;
