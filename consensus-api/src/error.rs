//! The errors that prevent an engine from starting or continuing, and the remedy for a damaged store.

use crate::ids::{EngineName, LogIndex};
use crate::write_quorum::WriteQuorum;

/// The remedy for a store that is damaged, has lost durable data or went back in time. An old copy of the store would lack
/// recent votes and promises, and could lead to two leaders.
pub const REPLACE_NODE: &str = "remove this node from the cluster, then join under a new id with a blank store; \
                                an old copy of the store lacks recent promises. If no other node has the data, \
                                restore a backup into a new cluster, or salvage the data (docs/storage.md#salvage)";

/// The reason why an engine cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError {
    /// The engine cannot have written this hard state.
    #[error("invalid hard state: {reason}; {}", REPLACE_NODE)]
    HardState {
        /// What is wrong with the hard state.
        reason: String,
    },
    /// The log is inconsistent with the hard state or with itself.
    #[error("the log is damaged: {reason}; {}", REPLACE_NODE)]
    Log {
        /// A description of the inconsistency.
        reason: String,
    },
    /// The log has switched engines, so a single protocol would mistake another protocol's entries for its own.
    #[error("this log has switched its engine; start it with the `Switchable` protocol that wrote it")]
    Switched,
    /// A fixed write quorum is configured, but the engine lacks
    /// [flexible quorums](crate::EngineInfo::has_flexible_quorums).
    #[error("engine {engine} supports only majorities, but the write quorum is {found}; choose another engine")]
    WriteQuorum {
        /// The engine that supports only majorities.
        engine: EngineName,
        /// The configured write quorum.
        found: WriteQuorum,
    },
}

/// Evidence that a member has lost state that was durable, usually because its volume was rolled back to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rollback {
    /// A peer knows that this node had stored the entry at this index, which its log lacks.
    OfThisNode(LogIndex),
    /// Other members have decided another value at this index. This node may have the only copy of acknowledged writes.
    OfPeer(LogIndex),
}
