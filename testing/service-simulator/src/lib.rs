//! Runs the shipped nodes and clients on one thread in virtual time. `README.md` says how to use it.
//!
//! ```text
//!   schedule ──▶ Rust clients, gRPC ══ tcp ══▶ front ends ─▶ kv-core ─▶ driver ─▶ engine ══ peers ══▶ other nodes
//!      └──▶ faults ──▶ cluster                                            └──▶ disk, machine
//! ```
//!
//! Only the machines are models: [`tcp`] with DNS, the links between [`peers`], the disks, and the [`Costs`] of work.

mod certificates;
mod checked_log;
mod cluster;
mod costs;
mod disk;
mod machine;
pub mod peers;
pub mod schedule;
pub mod tcp;

pub use cluster::{Cluster, NodeCounts, Port};
pub use costs::Costs;

/// The reason why a run has failed.
pub type BoxError = Box<dyn std::error::Error>;
