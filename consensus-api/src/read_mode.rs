//! The ways to make a read linearizable.

use serde::{Deserialize, Serialize};

/// How a read is made linearizable. The modes differ in cost and assumptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReadMode {
    /// The leader confirms its leadership with one quorum round for all waiting reads. This mode does not depend on
    /// clocks.
    #[default]
    Index,
    /// The leader responds immediately while it has a lease, and otherwise falls back to [`Index`](Self::Index). This
    /// mode assumes that the clock drift is within [`LeaseTiming`](crate::LeaseTiming).
    Lease,
    /// The read is an empty command in the log. This is the most expensive mode; it exists for comparison.
    Log,
    /// A quorum of voters reports where its logs end, without the leader (`engine_core::quorum_reads`).
    Quorum,
}
