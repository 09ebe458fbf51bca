//! The messages between replicas that do not concern their engines. They use the bulk lane.

use consensus_api::LogIndex;
use serde::{Deserialize, Serialize};

use crate::consistency_check::HashReport;
use crate::history::VersionVector;
use crate::log_summary::LogSummary;
use crate::transfer::{CatchUpPosition, TransferMessage};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplicaMessage {
    /// Part of the transfer of a snapshot.
    Transfer(TransferMessage),
    /// The sender's recent hashes; see [`crate::consistency_check`].
    AppliedHashes(VersionVector, HashReport),
    /// The sender's tables are damaged, and it needs a snapshot that covers this index; see [`crate::repair`].
    SnapshotWanted { at_least: LogIndex },
    /// The ballots of the sender's newest entries; see [`crate::log_summary`].
    LogSummary(LogSummary),
    /// Where the sender continues in the log, so that the receiver keeps the entries from there.
    Position(CatchUpPosition),
    /// The sender's [milestone](crate::milestones).
    Milestone(u32),
}
