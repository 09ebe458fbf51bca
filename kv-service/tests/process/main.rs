//! Tests of `kv-service` as processes on loopback, and of the dependencies between the crates.

#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

/// Makes a test of each function for each engine.
///
/// The functions in `except_quepaxa` run only with Raft and Multi-Paxos. They need a feature that QuePaxa lacks, or their
/// outcome does not depend on the engine, so that a third run would only take time.
macro_rules! with_each_engine {
    (except_quepaxa: [$($other:ident),+ $(,)?] $(,)?) => {
        with_each_engine!(@engine raft "raft" $($other)+);
        with_each_engine!(@engine paxos "paxos" $($other)+);
    };
    ($($test:ident),+ $(,)? $(; except_quepaxa: [$($other:ident),+ $(,)?] $(,)?)?) => {
        with_each_engine!(@engine raft "raft" $($test)+ $($($other)+)?);
        with_each_engine!(@engine paxos "paxos" $($test)+ $($($other)+)?);
        with_each_engine!(@engine quepaxa "quepaxa" $($test)+);
    };
    (@engine $engine:ident $name:literal $($(#[$attribute:meta])* $test:ident)*) => {
        mod $engine {
            $(
                #[tokio::test(flavor = "multi_thread")]
                $(#[$attribute])*
                async fn $test() {
                    super::$test($name).await;
                }
            )*
        }
    };
}

/// Makes ignored tests of functions that need more than the build. The module's name lists the prerequisites, as in
/// `needs_etcdctl_and_python`, and `make test` runs the tests if `scripts/skipped-tests` finds them all.
macro_rules! with_prerequisites {
    (@engine $engine:ident $name:literal $($test:ident)*) => {
        with_each_engine!(@engine $engine $name $(#[ignore = "make test runs it if it can"] $test)*);
    };
    (
        $module:ident
        $(, each_engine: [$($of_engine:ident),+ $(,)?])?
        $(, except_quepaxa: [$($other:ident),+ $(,)?])?
        $(, once: [$($once:ident),+ $(,)?])?
        $(,)?
    ) => {
        mod $module {
            $(use super::{$($of_engine),+};)?
            $(use super::{$($other),+};)?
            with_prerequisites!(@engine raft "raft" $($($of_engine)+)? $($($other)+)?);
            with_prerequisites!(@engine paxos "paxos" $($($of_engine)+)? $($($other)+)?);
            with_prerequisites!(@engine quepaxa "quepaxa" $($($of_engine)+)?);
            $($(
                #[tokio::test(flavor = "multi_thread")]
                #[ignore = "make test runs it if it can"]
                async fn $once() {
                    super::$once().await;
                }
            )+)?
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
mod members;
mod metrics;
mod old_cluster;
mod old_copies;
mod other_authority;
mod other_format;
mod playground;
mod priority;
mod quota;
mod released_data;
mod rolling_restart;
mod salvage;
mod sessions;
mod signals;
mod switch;
mod two_clusters;
mod upgrade;
mod watch_cut_off;
mod web_page;
mod write_quorum;

#[cfg(target_os = "linux")]
mod addresses;
#[cfg(target_os = "linux")]
mod bench;
#[cfg(target_os = "linux")]
mod blocked_output;
#[cfg(target_os = "linux")]
mod clock_steps;
#[cfg(target_os = "linux")]
mod damage;
#[cfg(target_os = "linux")]
mod full_disk;
#[cfg(target_os = "linux")]
mod hedging;
#[cfg(target_os = "linux")]
mod history_clients;
#[cfg(target_os = "linux")]
mod linearizable;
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
