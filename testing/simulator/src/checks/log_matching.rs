//! Log matching (Raft paper §5.3). Entries with the same index and epoch are equal, on any disk and in any message. In
//! Raft they also have the same entry below them, and so the same log. QuePaxa's entries are equal only if their ballot
//! names a leader.
//!
//! Later writes of the same sync may have changed the disk by the time of a check. So the terms of every log are kept
//! here, and each write is replayed on them.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogId, LogIndex, NodeId, SharedEntry, Write, WriteId};

use super::{Families, Violation, same_value, violated};
use crate::protocol::{CarriedEntries, Family};

/// The index of an entry, and its epoch.
type EntryKey = (LogIndex, Ballot);

fn term(ballot: Ballot) -> Ballot {
    Ballot::new(ballot.round, NodeId::NONE)
}

#[derive(Debug)]
pub(super) struct LogMatching {
    families: Families,
    values: BTreeMap<EntryKey, SharedEntry>,
    /// The epoch of the entry below, in Raft.
    below: BTreeMap<EntryKey, Ballot>,
    /// The epochs in each disk's log, including the trimmed part.
    logs: BTreeMap<NodeId, BTreeMap<LogIndex, Ballot>>,
    /// The base of each log at its last start or installation.
    bases: BTreeMap<NodeId, LogIndex>,
    /// Installed snapshots that the engine has not processed.
    installed: BTreeMap<NodeId, Boundary>,
}

/// The last entry of an installed snapshot, and the engine's first write that takes the snapshot into account. Earlier
/// writes may still follow an entry other than the snapshot's last; that first write removes their entries.
#[derive(Clone, Copy, Debug)]
struct Boundary {
    base: LogId,
    from: Option<WriteId>,
}

impl LogMatching {
    pub(super) fn new(families: Families) -> LogMatching {
        let (values, below, logs) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        LogMatching { families, values, below, logs, bases: BTreeMap::new(), installed: BTreeMap::new() }
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.logs.remove(&node);
        self.bases.remove(&node);
        self.installed.remove(&node);
    }

    pub(super) fn started(&mut self, node: NodeId, base: LogId) {
        self.installed.remove(&node);
        self.set_base(node, base);
    }

    /// The epoch of the entry at `index`, trimmed or not.
    pub(super) fn epoch_at(&self, node: NodeId, index: LogIndex) -> Option<Ballot> {
        self.logs.get(&node)?.get(&index).copied()
    }

    /// Whether the engine has yet to write after an installation.
    pub(super) fn waits_for_engine(&self, node: NodeId) -> bool {
        self.installed.contains_key(&node)
    }

    pub(super) fn installed(&mut self, node: NodeId, base: LogId) {
        self.installed.insert(node, Boundary { base, from: None });
    }

    pub(super) fn install_reported(&mut self, node: NodeId, next: WriteId) {
        if let Some(boundary) = self.installed.get_mut(&node) {
            boundary.from = Some(next);
        }
    }

    fn set_base(&mut self, node: NodeId, base: LogId) {
        self.bases.insert(node, base.index);
        if base.index > LogIndex::ZERO {
            self.logs.entry(node).or_default().insert(base.index, term(base.ballot));
        }
    }

    pub(super) fn written(&mut self, node: NodeId, write: &Write) -> Result<(), Violation> {
        for entry in &write.entries {
            self.check_value(node, entry)?;
        }
        if self.families.contains(Family::Raft) { self.replay(node, write) } else { Ok(()) }
    }

    /// Checks the entries in a message, which may not be durable anywhere yet.
    pub(super) fn sent(&mut self, node: NodeId, carried: &CarriedEntries<'_>) -> Result<(), Violation> {
        for entry in carried.entries {
            self.check_value(node, entry)?;
        }
        let Some(mut below) =
            carried.prev.filter(|prev| self.families.is_raft(prev.ballot.era())).map(|prev| prev.ballot)
        else {
            return Ok(());
        };
        for entry in carried.entries {
            self.check_entry_below(node, (entry.index, term(entry.ballot)), Some(term(below)))?;
            below = entry.ballot;
        }
        Ok(())
    }

    fn check_value(&mut self, node: NodeId, entry: &SharedEntry) -> Result<(), Violation> {
        let (index, ballot) = (entry.index, entry.ballot);
        if self.families.is_general(ballot.era())
            || self.families.is_quepaxa(ballot.era()) && ballot.node == NodeId::NONE
        {
            return Ok(());
        }
        let key = (index, self.families.epoch_of(ballot));
        let expected = self.values.entry(key).or_insert_with(|| entry.clone());
        if same_value(expected, entry) {
            return Ok(());
        }
        violated!("log matching", "node {node} has {entry:?}, but {expected:?} has the same index and ballot {ballot}")
    }

    /// Replays a write. Checks each of its entries, and the entry above the last one.
    fn replay(&mut self, node: NodeId, write: &Write) -> Result<(), Violation> {
        let boundary = self.installed.get(&node).copied();
        let is_first = boundary.is_some_and(|boundary| boundary.from.is_some_and(|from| write.id >= from));
        let base = boundary.map(|boundary| boundary.base).filter(|_| is_first);
        if let Some(base) = base {
            self.started(node, base);
        }
        let log = self.logs.entry(node).or_default();
        if let Some(index) = write.remove_from {
            // The engine may have issued several writes for earlier snapshots: they remove nothing below the base.
            log.split_off(&self.bases.get(&node).map_or(index, |base| index.max(base.next())));
        }
        log.extend(write.entries.iter().map(|entry| (entry.index, term(entry.ballot))));
        if boundary.is_some() && !is_first {
            return Ok(());
        }
        let above = write.entries.last().map(|entry| entry.index.next());
        let behind_base = base.map(|base| base.index.next());
        let checked = write.entries.iter().map(|entry| entry.index).chain(above).chain(behind_base);
        let key = |index: LogIndex| {
            let before = LogIndex(index.0.saturating_sub(1));
            let below = if before == LogIndex::ZERO { Some(Ballot::ZERO) } else { log.get(&before).copied() };
            Some(((index, *log.get(&index)?), below))
        };
        let keys: Vec<(EntryKey, Option<Ballot>)> = checked.filter_map(key).collect();
        keys.into_iter().try_for_each(|(key, below)| self.check_entry_below(node, key, below))
    }

    fn check_entry_below(&mut self, node: NodeId, key: EntryKey, below: Option<Ballot>) -> Result<(), Violation> {
        let (index, ballot) = key;
        if !self.families.is_raft(ballot.era()) {
            return Ok(());
        }
        // An era's first entry follows the StopSign, whichever ballot the StopSign has at this node.
        let below = below.map(|below| below.max(ballot.era().first_ballot()));
        // A missing predecessor is as wrong as a different predecessor.
        let expected = *self.below.entry(key).or_insert(below.unwrap_or_default());
        if below == Some(expected) {
            return Ok(());
        }
        violated!("log matching", "node {node} has {below:?} below {index} of {ballot}, but another log has {expected}")
    }
}
