//! The `kv-service` program. It reads the configuration, chooses the engine and the store, and connects the parts of a
//! node.
//!
//! ```text
//!   cli ─┬▶ settings ─▶ config ─▶ node ─┬▶ engines, store              the replica
//!        │                              └▶ kv-core ◀─ kv-server, etcd-api   the service and its front ends
//!        ├▶ cluster      several nodes as child processes
//!        ├▶ commands     inspect, recover, snapshot: they open data directories and backups
//!        └▶ kv-cli       the commands for a running cluster, the prompt, the load generator
//! ```
//!
//! This crate is compiled without optimisation, and so is every generic function or unboxed future that it uses. Code
//! that runs for each request belongs in another crate, behind a function that is not generic.

#[cfg(feature = "jemalloc")]
use kv_allocator as _;

mod bootstrap;
mod certificates;
pub mod cli;
mod cluster;
mod commands;
mod config;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod cpu_features;
mod engine_options;
pub mod engines;
mod error;
mod file_limit;
mod first_engine;
mod history;
mod init;
mod join;
mod node;
mod node_store;
mod peers;
mod pods;
mod restart;
mod settings;
mod snapshot_interval;
mod store;
mod telemetry;
mod users;

pub use error::ServiceError;
pub use node::hosted::{Host, HostedNode};

/// Returns whether this build is too little optimised for measurements.
pub fn is_development_build() -> bool {
    env!("BUILD_DESCRIPTION").starts_with("development")
}
