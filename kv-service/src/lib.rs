//! A node, its servers and its command line.
//!
//! ```text
//!   cli ──▶ settings ──▶ config ──▶ store ──▶ node ──▶ engines      a node: store and engine are chosen here alone
//!    │                                          ├────▶ client_api, for clients over QUIC ─┐
//!    │                                          └────▶ http ──▶ service ──────────────────┴▶ ReplicatedLog, KvReader
//!    ├────▶ cluster                       several nodes as child processes
//!    ├────▶ commands                      put, get, … status, cert, inspect
//!    ├────▶ repl                          the same commands at a prompt
//!    └────▶ bench                         the load generator
//! ```

mod address_update;
pub mod auth;
pub mod backup;
pub mod bootstrap;
pub mod caller;
pub mod certificates;
pub mod cli;
pub mod client_api;
mod cluster;
mod commands;
mod config;
mod engine_options;
pub mod engines;
mod error;
mod etcd;
pub mod features;
mod file_limit;
mod first_engine;
pub mod http;
pub mod join;
mod members;
pub mod membership_monitor;
mod memory_budget;
pub mod metrics;
pub mod node;
pub mod outdated_store;
pub mod service;
mod settings;
pub mod space;
pub mod store;
mod telemetry;
#[cfg(test)]
mod test_service;
pub mod watch;

pub use error::ServiceError;
pub use service::{Identity, Service};

/// The allocator is set here and not in `main.rs`, so that a program with further engines is measured with it too.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
