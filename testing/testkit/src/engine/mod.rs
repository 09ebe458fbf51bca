//! Conformance tests for an [`Engine`](consensus_api::Engine).
//!
//! ```text
//!   test ──▶ cluster: virtual time, network, disks ──▶ step, take_effects ──▶ checks of every effect
//! ```
//!
//! [`engine_conformance!`](crate::engine_conformance) generates all tests for an engine. Each test panics if the engine
//! fails it. If the engine lacks one of the [`Capabilities`], the tests check that it rejects such requests. Properties
//! that depend on the protocol, such as one leader per term, need separate tests.

pub mod admin;
pub mod catch_up;
mod cluster;
pub mod durability;
mod invariants;
pub mod leader_failure;
mod node;
pub mod normal_operation;
pub mod reads;
pub mod schedules;

#[doc(hidden)]
pub mod for_macro {
    pub use consensus_api::Protocol;
    pub use engine_core::{ProtocolEngine, Registry};
}

/// The optional features that an engine supports. The tests adapt their expectations to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether another node takes over when the leader fails.
    pub elects_leaders: bool,
    /// Whether the engine accepts membership changes.
    pub changes_members: bool,
    /// Whether the engine accepts leadership transfers.
    pub transfers_leadership: bool,
}

impl Capabilities {
    /// The capabilities of an engine that supports every optional feature.
    pub const ALL: Capabilities =
        Capabilities { elects_leaders: true, changes_members: true, transfers_leadership: true };
}

/// Generates the conformance tests for an engine: `engine_conformance!(Raft, Capabilities::ALL);`
///
/// With `registered by my_crate::register` in place of the engine, each test runs all protocols of that
/// [registration](engine_core::Registry).
#[macro_export]
macro_rules! engine_conformance {
    (registered by $register:path, $capabilities:expr) => {
        $crate::engine_conformance!(@suite (registered $register), $capabilities);
    };
    (@suite $engines:tt, $capabilities:expr) => {
        $crate::engine_conformance! { @tests $engines, $capabilities;
            normal_operation: a_single_node_commits, all_nodes_apply_the_same_entries_in_order,
                duplicated_messages_do_not_duplicate_commands,
                a_follower_forwards_a_proposal_or_names_the_leader,
                proposals_over_a_limit_are_rejected, a_minority_commits_nothing, an_idle_leader_appends_ticks,
                ticks_continue_while_a_follower_is_down;
            admin: leadership_is_transferred_on_request, an_added_learner_receives_the_log,
                a_change_counts_no_voter_that_has_just_failed, a_learner_that_has_just_failed_gets_no_vote,
                a_working_voter_keeps_its_vote_while_another_is_down;
            reads: a_read_sees_acknowledged_writes, a_read_after_a_full_restart_sees_acknowledged_writes,
                a_partitioned_leader_serves_no_stale_reads, waiting_index_reads_leave_capacity_for_quorum_reads;
            durability: an_unsynced_write_does_not_count_towards_a_quorum, a_restart_keeps_the_log,
                a_crash_of_all_nodes_loses_no_committed_entry;
            catch_up: a_restarted_node_catches_up, a_node_behind_the_trimmed_log_gets_a_snapshot;
            schedules: committed_entries_survive_random_faults, the_same_inputs_give_the_same_effects;
            leader_failure: the_cluster_handles_a_leader_crash, a_restarted_leader_rejoins,
                a_write_that_a_new_leader_has_passed_over_never_takes_effect;
        }
    };
    (@tests $engines:tt, $capabilities:expr; $($group:ident: $($test:ident),*;)*) => {
        $($(
            #[test]
            fn $test() {
                $crate::engine_conformance!(@run $engines, $group, $test, $capabilities);
            }
        )*)*
    };
    (@run (engine $engine:ty), $group:ident, $test:ident, $capabilities:expr) => {
        $crate::engine::$group::$test::<$engine>($capabilities)
    };
    (@run (registered $register:path), $group:ident, $test:ident, $capabilities:expr) => {{
        use $crate::engine::for_macro::{Protocol, ProtocolEngine, Registry};
        struct Test;
        impl Registry for Test {
            fn add<P: Protocol>(self) -> Test {
                println!("engine {}", P::ENGINES[0].name);
                $crate::engine::$group::$test::<ProtocolEngine<P>>($capabilities);
                self
            }
        }
        $register(Test);
    }};
    ($engine:ty, $capabilities:expr) => {
        $crate::engine_conformance!(@suite (engine $engine), $capabilities);
    };
}
