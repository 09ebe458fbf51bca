//! Conformance tests for implementations of the traits of `consensus-api`, and a test harness for protocols.
//!
//! A test function panics if the implementation fails the test.

#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod cluster;
pub mod engine;
pub mod lease_rules;
pub mod log_store;
pub mod node;
pub mod protocol_rules;
pub mod slow_rules;
pub mod snapshot_rules;
pub mod snapshot_store;
pub mod store;
pub mod transfer_rules;
pub mod transport;

pub use cluster::Cluster;
