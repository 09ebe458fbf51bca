//! Shared parts of the benches: engines without I/O, whole replicas, and the comparison.

#![allow(missing_docs, reason = "only the benches and programs of this package use it")]

pub mod comparison;
pub mod engines;
pub mod entries;
pub mod puts;
pub mod replicas;
pub mod transport_pair;

pub use engines::Cluster;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
