//! All nodes apply one sequence of entries without gaps or repetitions, even across crashes (Raft paper, figure 3;
//! Schneider 1990, §2). A hash chain represents the sequence.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use consensus_api::{Entry, LogIndex, NodeId, SharedEntry};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(super) struct ApplyOrder {
    hashes: BTreeMap<LogIndex, u64>,
    applied_index: BTreeMap<NodeId, LogIndex>,
}

impl ApplyOrder {
    /// Checks a restart, which may lose applied entries but never adds any.
    pub(super) fn started(&mut self, node: NodeId, applied: LogIndex) -> Result<(), Violation> {
        let before = self.applied_index.insert(node, applied).unwrap_or_default();
        if applied <= before {
            return Ok(());
        }
        violated!("apply order", "node {node} restarts with applied index {applied}, but had applied only {before}")
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.applied_index.remove(&node);
    }

    pub(super) fn installed(&mut self, node: NodeId, index: LogIndex) -> Result<(), Violation> {
        let before = self.applied_index.insert(node, index).unwrap_or_default();
        if index > before && self.hashes.contains_key(&index) {
            return Ok(());
        }
        violated!(
            "apply order",
            "node {node} installs a snapshot at {index}, which is not above its applied index {before} or which no node has applied"
        )
    }

    pub(super) fn applied(&mut self, node: NodeId, entries: &[SharedEntry]) -> Result<(), Violation> {
        let applied_index = self.applied_index.entry(node).or_default();
        for entry in entries {
            let index = entry.index;
            if index != applied_index.next() {
                return violated!("apply order", "node {node} applies {index} after {applied_index}");
            }
            let hash_with_previous = hash_with_previous(self.hashes.get(applied_index).copied(), entry);
            if *self.hashes.entry(index).or_insert(hash_with_previous) != hash_with_previous {
                return violated!(
                    "apply order",
                    "node {node} has applied different entries up to {index} than the other nodes"
                );
            }
            *applied_index = index;
        }
        Ok(())
    }
}

/// Extends the hash chain. The ballot is omitted: it may differ between Paxos nodes for the same chosen value.
fn hash_with_previous(before: Option<u64>, entry: &Entry) -> u64 {
    let mut hasher = DefaultHasher::new();
    (before, entry.log_time, &entry.payload).hash(&mut hasher);
    hasher.finish()
}
