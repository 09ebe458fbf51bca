//! The reads from the log store that a node has started because a peer needs entries that have left the cache.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogReadId, NodeId};

/// The pending reads from the log store, each with the peer that needs the entries and the ballot of the request. There
/// is at most one read per peer and leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogReads {
    last: LogReadId,
    pub(crate) pending: BTreeMap<LogReadId, (NodeId, Ballot)>,
}

impl LogReads {
    /// Returns an unused id for a read from the log store.
    pub(crate) fn next_id(&mut self) -> LogReadId {
        self.last = LogReadId(self.last.0 + 1);
        self.last
    }
}
