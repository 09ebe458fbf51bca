//! One value is decided in each slot of QuePaxa (Tennage et al., SOSP 2023, §4.2). Ballots do not show which, because
//! one ballot covers the values of several proposers. So an entry counts as chosen once a node's commit index passes it.
//! The same holds for the [general family](crate::Family::General), which has no epochs.
//!
//! ```text
//!   the first node passes a slot    the entry is of the slot's epoch, and on a majority of the slot's voters' disks
//!   another node passes it          that node's log has the same value
//!   a node emits it                 as chosen, or as a no-op if and only if the reference skips the command
//! ```
//!
//! The commit index may pass an entry before the node has synced it, so each log is kept here as its engine issued it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{Entry, LogIndex, LogStore, NodeId, Payload, SharedEntry, Write};

use super::hedged::HedgedCommands;
use super::{Checks, IdentifiedDisk, NodeDisk, Violation, durability, same_value, violated};
use crate::disk::Disk;

#[derive(Debug, Default)]
pub(crate) struct Decisions {
    logs: BTreeMap<NodeId, IssuedLog>,
    hedged: HedgedCommands,
    /// The last index that the reference has seen.
    filtered_through: LogIndex,
    /// The committed indexes whose command takes no effect.
    skipped: BTreeSet<LogIndex>,
    hedges_won: u64,
}

/// The part of a node's log that has not been checked.
#[derive(Debug, Default)]
struct IssuedLog {
    checked: LogIndex,
    entries: BTreeMap<LogIndex, SharedEntry>,
    /// Whether the last write began an era. The new protocol may then learn a decision at once, but its write with that
    /// entry is issued only when this one completes.
    is_entering_era: bool,
}

impl IssuedLog {
    fn extend(&mut self, entries: &[SharedEntry]) {
        let checked = self.checked;
        let unchecked = entries.iter().filter(|entry| entry.index > checked);
        self.entries.extend(unchecked.map(|entry| (entry.index, entry.clone())));
    }
}

impl Decisions {
    /// Returns the number of chosen hedged commands that took no effect.
    pub(crate) fn copies(&self) -> u64 {
        self.skipped.len() as u64
    }

    /// Returns the number of slots that have decided a command or a no-op that no leader proposed there.
    pub(crate) fn hedges_won(&self) -> u64 {
        self.hedges_won
    }

    pub(super) fn write_issued(&mut self, node: NodeId, write: &Write) {
        let log = self.logs.entry(node).or_default();
        if let Some(from) = write.remove_from {
            log.entries.split_off(&from);
        }
        log.extend(&write.entries);
        log.is_entering_era = write.hard_state.is_some() && write.remove_from.is_some();
    }

    pub(super) fn installed(&mut self, node: NodeId, through: LogIndex) {
        let log = self.logs.entry(node).or_default();
        log.checked = log.checked.max(through);
        log.entries = log.entries.split_off(&log.checked.next());
    }

    /// Takes the node's next unchecked slot up to `commit`, with its entry.
    fn next_slot(&mut self, node: NodeId, commit: LogIndex) -> Option<(LogIndex, Option<SharedEntry>)> {
        let log = self.logs.get_mut(&node).filter(|log| log.checked < commit)?;
        if log.is_entering_era && !log.entries.contains_key(&log.checked.next()) {
            return None;
        }
        log.checked = log.checked.next();
        Some((log.checked, log.entries.remove(&log.checked)))
    }

    fn count_hedge(&mut self, entry: &Entry) {
        let is_hedge =
            matches!(entry.payload, Payload::Hedged { .. } | Payload::Noop) && entry.ballot.node == NodeId::NONE;
        self.hedges_won += u64::from(is_hedge);
    }

    /// Returns whether the reference skips a committed entry. The first calls for the indexes must be in order.
    fn is_skipped(&mut self, entry: &Entry) -> Result<bool, Violation> {
        if entry.index > self.filtered_through {
            self.filtered_through = entry.index;
            if !self.hedged.chosen(entry)? {
                self.skipped.insert(entry.index);
            }
        }
        Ok(self.skipped.contains(&entry.index))
    }
}

impl Checks {
    /// Records the log with which a node starts. Its tables have applied everything up to `applied`.
    pub(crate) fn log_recovered(&mut self, (node, disk): NodeDisk<'_>, applied: LogIndex) {
        if self.families.may_report_decisions() {
            let mut log = IssuedLog { checked: applied, ..IssuedLog::default() };
            log.extend(&disk.durable_entries());
            self.decisions.logs.insert(node, log);
        }
    }

    /// Checks the slots that a node's commit index has passed since the last call.
    pub(crate) fn decided(
        &mut self,
        node: NodeId,
        commit: LogIndex,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        while let Some((slot, entry)) = self.decisions.next_slot(node, commit) {
            if self.families.reports_decisions(self.configurations.era_at(slot)) {
                let found = match entry {
                    Some(entry) => self.check_decision(node, &entry, disks),
                    None => violated!("chosen", "node {node} has commit index {commit}, but no entry at {slot}"),
                };
                self.report_at(slot, found)?;
            }
        }
        Ok(())
    }

    fn check_decision(
        &mut self,
        node: NodeId,
        entry: &SharedEntry,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        match self.chosen.at(entry.index) {
            Some(chosen) if same_value(chosen, entry) => return Ok(()),
            Some(chosen) => {
                return violated!("agreement", "node {node} decides {entry:?}, but {chosen:?} was decided there");
            }
            None => {}
        }
        let (epoch, (_, members)) =
            (self.configurations.ballot_at(entry.index), self.configurations.config_at(entry.index));
        let has_epochs = self.families.is_quepaxa(epoch.era());
        if has_epochs {
            self.decisions.count_hedge(entry);
        }
        let chosen = self.chosen.assume(entry, &mut self.configurations);
        if has_epochs && entry.ballot.round != epoch.round {
            return violated!("chosen", "node {node} decides {entry:?}, but the slot belongs to epoch {epoch}");
        }
        if !self.configurations.needs_quorum(entry) {
            return chosen;
        }
        let write_quorum = self.configurations.write_quorum;
        durability::on_a_quorum_of(entry, std::iter::once(&members), write_quorum, disks).and(chosen)
    }

    /// Checks an entry that a node emits, with any engine, and returns the entry that the logs hold in its place.
    pub(super) fn stored_entry(
        &mut self,
        (node, disk): NodeDisk<'_>,
        emitted: &SharedEntry,
    ) -> Result<SharedEntry, Violation> {
        let is_noop = emitted.payload == Payload::Noop;
        let stored = if self.families.reports_decisions(self.configurations.era_at(emitted.index)) {
            self.chosen.at(emitted.index).cloned()
        } else {
            disk.durable_entry(emitted.index).filter(|_| is_noop)
        };
        let chosen = stored.as_ref().unwrap_or(emitted);
        match (self.decisions.is_skipped(chosen)?, is_noop) {
            (true, true) => Ok(Arc::new(Entry { payload: chosen.payload.clone(), ..Entry::clone(emitted) })),
            (true, false) => violated!("requests", "node {node} commits {emitted:?}, which must be skipped as a copy"),
            (false, true) if matches!(chosen.payload, Payload::Hedged { .. }) => {
                violated!("requests", "node {node} skips {chosen:?}, which is not a copy")
            }
            (false, _) => Ok(emitted.clone()),
        }
    }

    /// Returns the index of the last entry on the disk that is not void, or else the base.
    pub(crate) fn last_valid_index(&self, disk: &Disk) -> LogIndex {
        let entries = disk.durable_entries();
        let last = entries.iter().rfind(|entry| !self.configurations.is_void(entry.index, entry.ballot));
        last.map_or(disk.base().index, |entry| entry.index)
    }
}
