//! Shared parts of the benches: whole replicas, and the table of ratios.

#![allow(missing_docs, reason = "only the benches and the programs of this package use it")]

pub mod puts;
pub mod ratios;
pub mod replicas;
pub mod transport_pair;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
