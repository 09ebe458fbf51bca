//! The ways to make a read linearizable.

use bincode::{Decode, Encode};

/// How a read is made linearizable. The modes differ in cost and assumptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum ReadMode {
    /// The leader confirms its leadership with a quorum round, one for all waiting reads. Does not depend on clocks.
    #[default]
    Index,
    /// The leader answers at once while it has a lease, and otherwise as in [`Index`](Self::Index). Assumes that the
    /// clock drift is within [`LeaseTiming`](crate::engine::LeaseTiming).
    Lease,
    /// The read is an empty command in the log. The most expensive mode, for comparison.
    Log,
    /// A quorum of voters reports where its logs end, without the leader (`engine_core::quorum_reads`).
    Quorum,
}
