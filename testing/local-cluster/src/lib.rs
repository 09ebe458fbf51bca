//! Runs clusters of `kv-service` processes on loopback for the process tests, the soak test and the benchmarks.
//!
//! ```text
//!   Workload ──▶ Recorder ──▶ ApiClient ── native, HTTP, etcd's API, command line ──▶ LocalCluster: kv-service × n
//!                   │                                                                 │  ▲
//!                   ▼                                                                 ▼  │ directly, or through a
//!                history                                                              relay that delays, loses and cuts
//! ```
//!
//! The crate knows the service only as a program and through its client protocols, so it can run any build of it.

#![warn(missing_docs)]

mod client;
mod cluster;
mod error;
pub mod etcd;
mod failure;
mod history;
mod node;
mod operator;
mod ports;
mod probe;
mod program;
mod workload;

pub use client::{Access, Api, ApiClient, ApiWatch, Event, Write};
pub use cluster::LocalCluster;
pub use error::ClusterError;
pub use failure::{Failure, FailureKind};
pub use history::Recorder;
pub use node::LocalNode;
pub use ports::{base_port, free_port, loopback};
pub use probe::get;
pub use program::{certificates, program_at, service_beside_this_program};
pub use workload::{Worker, Workload};
