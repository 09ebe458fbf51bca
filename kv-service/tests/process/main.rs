//! Tests of `kv-service` as processes on loopback, and of the dependencies between the crates.

#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

/// Makes tests of functions that take the name of an engine. The groups are optional, and come in this order:
///
/// - `each_engine` runs a function with all three engines.
/// - `except_quepaxa` is for functions that need a feature or an option that QuePaxa lacks.
/// - `raft`, `paxos` and `quepaxa` run a function with that engine alone, because the engine cannot affect its outcome.
///   Spread these functions evenly over the engines.
/// - `once` is for functions without a parameter.
macro_rules! tests {
    (@groups $attributes:tt
        $(each_engine: [$($each:ident),+ $(,)?] $(,)?)?
        $(except_quepaxa: [$($both:ident),+ $(,)?] $(,)?)?
        $(raft: [$($raft:ident),+ $(,)?] $(,)?)?
        $(paxos: [$($paxos:ident),+ $(,)?] $(,)?)?
        $(quepaxa: [$($quepaxa:ident),+ $(,)?] $(,)?)?
        $(once: [$($once:ident),+ $(,)?] $(,)?)?
    ) => {
        tests!(@engine $attributes raft $($($each)+)? $($($both)+)? $($($raft)+)?);
        tests!(@engine $attributes paxos $($($each)+)? $($($both)+)? $($($paxos)+)?);
        tests!(@engine $attributes quepaxa $($($each)+)? $($($quepaxa)+)?);
        $($(tests!(@test $attributes $once());)+)?
    };
    (@engine $attributes:tt $engine:ident $($test:ident)*) => {
        mod $engine {
            $(tests!(@test $attributes $test(stringify!($engine)));)*
        }
    };
    (@test [$($attribute:meta)?] $test:ident $arguments:tt) => {
        #[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])?
        async fn $test() {
            super::$test $arguments.await;
        }
    };
    ($first:ident: $($groups:tt)+) => {
        tests!(@groups [] $first: $($groups)+);
    };
}

/// Works like `tests!` inside a module `long`.
macro_rules! long_tests {
    ($($groups:tt)+) => {
        tests!(@groups [ignore = "make test-long runs it"] $($groups)+);
    };
}

/// Works like `tests!` for functions that need more than the build. The module's name lists the prerequisites, as in
/// `needs_etcdctl_and_python`, and `scripts/test` runs the tests if it finds them all.
macro_rules! with_prerequisites {
    ($module:ident, $($groups:tt)+) => {
        mod $module {
            #[allow(unused_imports, reason = "the group `once` does not need it")]
            use super::*;

            tests!(@groups [ignore = "make test runs it if it can"] $($groups)+);
        }
    };
}

mod browser;
mod cli;
mod harness;
mod observe;
mod raw_http;
mod tools;
mod writers;

mod advertise;
mod auth;
mod availability;
mod backup;
mod bad_input;
mod behaviours;
mod certificates;
mod client;
mod cluster_command;
mod commands;
mod connection_limits;
mod crate_boundaries;
mod diagram_page;
mod divergence;
mod engine_options;
mod etcd;
mod failover;
mod file_limit;
mod health;
mod http_api;
mod init;
mod join;
mod links;
mod long_running_clients;
mod members;
mod metrics;
mod old_cluster;
mod old_copies;
mod other_authority;
mod playground;
mod priority;
mod quota;
mod released_data;
mod rolling_restart;
mod salvage;
mod signals;
mod switch;
mod two_clusters;
mod user_files;
mod web_page;
mod write_quorum;

/// These tests need another build or a quiet machine.
mod manual {
    mod other_format;
    #[cfg(target_os = "linux")]
    mod service_levels;
    #[cfg(target_os = "linux")]
    mod upgrade;
    #[cfg(target_os = "linux")]
    mod upgrade_clients;
}

#[cfg(target_os = "linux")]
mod addresses;
#[cfg(target_os = "linux")]
mod anonymous_memory;
#[cfg(target_os = "linux")]
mod bench;
#[cfg(target_os = "linux")]
mod blocked_output;
#[cfg(target_os = "linux")]
mod clock_steps;
#[cfg(target_os = "linux")]
mod damage;
#[cfg(target_os = "linux")]
mod each_file;
#[cfg(target_os = "linux")]
mod full_disk;
#[cfg(target_os = "linux")]
mod hedging;
#[cfg(target_os = "linux")]
mod history_clients;
#[cfg(target_os = "linux")]
mod linearizable;
#[cfg(target_os = "linux")]
mod lock;
#[cfg(target_os = "linux")]
mod namespaces;
#[cfg(target_os = "linux")]
mod operations;
#[cfg(target_os = "linux")]
mod paused_node;
#[cfg(target_os = "linux")]
mod power_cluster;
#[cfg(target_os = "linux")]
mod power_loss;
#[cfg(target_os = "linux")]
mod reconfiguration;
#[cfg(target_os = "linux")]
mod recover;
#[cfg(target_os = "linux")]
mod snapshot_faults;
#[cfg(target_os = "linux")]
mod snapshot_test;
#[cfg(target_os = "linux")]
mod snapshots;
#[cfg(target_os = "linux")]
mod stalled_disk;
#[cfg(target_os = "linux")]
mod switch_faults;
