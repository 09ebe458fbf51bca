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
    /// The node uses recent reports of the voters, and sends no message (`engine_core::local_reads`). This mode is
    /// experimental, and assumes that the wall clocks are synchronised. It falls back to [`Quorum`](Self::Quorum) if the
    /// cluster does not hold its entries, if the node does not trust its clock, or if reports are missing.
    Local,
}
