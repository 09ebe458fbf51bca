//! The state of a node in a recording: its role, its ballot and the end of its log.

use std::collections::VecDeque;

use consensus_api::{EngineStatus, LogIndex, LogStore, NodeId, Role, SharedEntry, Write};
use serde::{Serialize, Serializer};

use crate::disk::Disk;
use crate::protocol::describe;

/// A state holds this many of the last indexes of the log.
const INDEXES_MAX: u64 = 24;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NodeState {
    pub(super) id: u64,
    role: &'static str,
    pub(crate) is_paused: bool,
    /// The ballot, the commit index and the members are `None` while the node is down.
    ballot: Option<String>,
    commit: Option<u64>,
    members: Option<String>,
    /// The nodes to which this node's link is cut.
    pub(crate) cut_to: Vec<u64>,
    /// The nodes to which this node's link is slower than usual.
    pub(crate) slow_to: Vec<u64>,
    /// The engine that the node runs, which changes with a switch. It is `None` while the node is down.
    pub(crate) engine: Option<String>,
    /// The last trimmed index.
    base: u64,
    /// The first index that `log` covers. A later index without an entry is a hole.
    first: u64,
    log: Vec<LoggedEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LoggedEntry {
    entry: SharedEntry,
    is_synced: bool,
}

/// Serialises the entry as an array, because a page holds thousands of entries.
impl Serialize for LoggedEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let LoggedEntry { entry, is_synced } = self;
        (entry.index.0, entry.ballot.to_string(), describe::payload(&entry.payload), is_synced).serialize(serializer)
    }
}

impl NodeState {
    /// Returns the state of a node whose log is its disk plus the `pending` writes. A node without a status is down.
    /// With a violated slot, the log ends just after that slot.
    pub(crate) fn new(
        id: NodeId,
        status: Option<&EngineStatus>,
        disk: &Disk,
        pending: &VecDeque<Write>,
        violated_slot: Option<LogIndex>,
    ) -> NodeState {
        let base = disk.base().index.0;
        let written = pending.iter().filter_map(|write| write.entries.last()).map(|entry| entry.index);
        let highest = written
            .fold(disk.durable_last_index(), LogIndex::max)
            .0
            .min(violated_slot.map_or(u64::MAX, |slot| slot.next().0));
        let entry = |index| logged_entry(disk, pending, LogIndex(index));
        let last = (base + 1..=highest).rev().find(|index| entry(*index).is_some()).unwrap_or(base);
        let first = base.max(last.saturating_sub(INDEXES_MAX)) + 1;
        NodeState {
            id: id.0,
            role: status.map_or("down", |status| role_name(id, status)),
            is_paused: false,
            ballot: status.map(|status| status.ballot.to_string()),
            commit: status.map(|status| status.commit_index.0),
            members: status.map(|status| describe::members(&status.membership)),
            cut_to: Vec::new(),
            slow_to: Vec::new(),
            engine: None,
            base,
            first,
            log: (first..=last).filter_map(entry).collect(),
        }
    }
}

fn role_name(id: NodeId, status: &EngineStatus) -> &'static str {
    match status.role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        _ if !status.membership.contains(id) => "non-member",
        Role::Follower => "follower",
        Role::Learner => "learner",
    }
}

/// Returns the entry that the log will have at `index` once the pending writes are synced.
fn logged_entry(disk: &Disk, pending: &VecDeque<Write>, index: LogIndex) -> Option<LoggedEntry> {
    for write in pending.iter().rev() {
        if let Ok(place) = write.entries.binary_search_by_key(&index, |entry| entry.index) {
            return Some(LoggedEntry { entry: write.entries[place].clone(), is_synced: false });
        }
        if write.remove_from.is_some_and(|from| from <= index) {
            return None;
        }
    }
    disk.durable_entry(index).map(|entry| LoggedEntry { entry, is_synced: true })
}
