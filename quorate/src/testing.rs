//! Tests for a program's own state machine. They need no disk, no sockets, no certificates and no feature of this crate.
//!
//! | call | finds |
//! | --- | --- |
//! | [`Cluster::start`] | bugs in the program's use of nodes: it starts real nodes within the test's process |
//! | [`simulate`] | states that differ after crashes, partitions, snapshots and engine switches; a seed repeats a failure |
//! | [`check`] | the rule of [`InMemoryStateMachine`](crate::InMemoryStateMachine) that a state machine breaks |

mod cluster;
mod conformance;
mod observer;
mod simulation;

pub use cluster::Cluster;
pub use conformance::{Difference, Violation, check};
pub use simulation::{Coverage, Failure, simulate};
