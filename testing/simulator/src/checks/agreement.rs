//! State machine safety: all nodes commit the same entry at an index, also across crashes (Raft paper, figure 3; Paxos
//! Made Simple §2.1).

use std::collections::BTreeMap;

use consensus_api::{LogIndex, NodeId, SharedEntry};

use super::{Violation, same_value, violated};

#[derive(Debug, Default)]
pub(super) struct Agreement {
    committed: BTreeMap<LogIndex, SharedEntry>,
}

impl Agreement {
    pub(super) fn committed(&self) -> &BTreeMap<LogIndex, SharedEntry> {
        &self.committed
    }

    /// Returns whether this is the first commit of the index.
    pub(super) fn committed_by(&mut self, node: NodeId, entry: &SharedEntry) -> Result<bool, Violation> {
        let Some(expected) = self.committed.get(&entry.index) else {
            self.committed.insert(entry.index, entry.clone());
            return Ok(true);
        };
        if same_value(expected, entry) {
            return Ok(false);
        }
        violated!("agreement", "node {node} commits {entry:?}, but {expected:?} was committed there")
    }
}
