//! The directories of a salvage, and the choice among the entries of their logs.
//!
//! A committed entry is taken only from a node that knew it to be committed. An old leader's log may have entries that
//! were replaced, and under QuePaxa even without a higher ballot. Later entries come from the most complete log.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{Ballot, Entry, LogId, LogIndex, LogTime, NodeId, Payload, SharedEntry, StateMachine, StoreId};
use kv_machine::{KvError, KvMachine, applied_state, read_applied, schema};

use crate::commands::log_tail::LogTail;
use crate::commands::replay::apply_log;
use crate::error::ServiceError;
use crate::store::disk::{self, Inspection, Remains};

const READ_BYTES_MAX: usize = 4 << 20;

pub(super) struct Source<'a> {
    pub(super) dir: &'a Path,
    pub(super) remains: Remains,
    pub(super) found: Inspection,
    /// The highest ballot in the log, and its last index. The greatest pair marks the most complete log.
    log_end: (Ballot, LogIndex),
}

impl<'a> Source<'a> {
    /// Opens the directories of one cluster. The most complete log comes first.
    pub(super) fn open_all(dirs: impl Iterator<Item = &'a Path>) -> Result<Vec<Source<'a>>, ServiceError> {
        let mut sources = dirs.map(Source::open).collect::<Result<Vec<_>, _>>()?;
        let mut pairs =
            sources.iter().enumerate().flat_map(|(at, one)| sources[..at].iter().map(move |other| (one, other)));
        if let Some((one, other)) = pairs.find(|(one, other)| one.is_foreign_to(other)) {
            let (one, other) = (one.dir.display(), other.dir.display());
            return Err(ServiceError::Failed(format!(
                "{other} and {one} belong to different clusters; name the nodes of one"
            )));
        }
        sources.sort_by_key(|source| std::cmp::Reverse(source.log_end));
        Ok(sources)
    }

    fn open(dir: &'a Path) -> Result<Source<'a>, ServiceError> {
        if !dir.is_dir() {
            return Err(ServiceError::Failed(format!("{} is no directory; name a data directory", dir.display())));
        }
        let found = disk::inspect(dir, &schema::TABLES, read_applied).map_err(ServiceError::storage)?;
        let remains = Remains::open(dir, &schema::TABLES).map_err(ServiceError::storage)?;
        let found = remains.complete(dir, found).map_err(ServiceError::storage)?;
        let mut source = Source { dir, found, remains, log_end: Default::default() };
        source.find_entries_after_damage();
        let found = &source.found;
        let ballot = found.ballot_ranges().map(|range| range.ballot).fold(found.base.ballot, Ord::max);
        source.log_end = (ballot, LogTail::of(found).last);
        Ok(source)
    }

    /// An inspection ends at a damaged block of the log, although the later entries may be all that is needed.
    fn find_entries_after_damage(&mut self) {
        let mut next = self.found.ballots.last().unwrap_or(self.found.base.index).next();
        while self.found.ident.is_some() {
            match self.read_log(next, READ_BYTES_MAX) {
                Some(entries) => {
                    let Some(last) = entries.last() else { return };
                    next = last.index.next();
                    entries.iter().for_each(|entry| self.found.ballots.set(entry.index, entry.ballot));
                }
                None if next <= self.committed() => next = next.next(),
                None => return,
            }
        }
    }

    /// The cluster id is in the log. Without it, the members in the tables decide.
    fn is_foreign_to(&self, other: &Source<'_>) -> bool {
        let cluster = |source: &Source<'_>| source.found.ident.as_ref()?.cluster;
        if let Some((own, others)) = cluster(self).zip(cluster(other)) {
            return own != others;
        }
        let (own, others) = (self.known_stores(), other.known_stores());
        !own.is_empty() && !others.is_empty() && own.is_disjoint(&others)
    }

    fn known_stores(&self) -> BTreeSet<StoreId> {
        let memberships = self.remains.tables().filter_map(|tables| applied_state(tables).ok()?.membership);
        let members = memberships.flat_map(|it| Vec::from_iter(it.latest.members.values().map(|member| member.store)));
        let founders =
            self.found.ident.iter().flat_map(|ident| ident.initial.founders.iter().map(|(_, member)| member.store));
        members.chain(founders).collect()
    }

    /// Returns the highest index that the node knew to be committed.
    fn committed(&self) -> LogIndex {
        self.found.commit.max(self.found.applied).max(self.found.base.index)
    }

    pub(super) fn read_log(&self, first: LogIndex, bytes_max: usize) -> Option<Vec<SharedEntry>> {
        self.remains.read_log(self.found.ident.as_ref()?.store, first, bytes_max)
    }

    /// Reads consecutive entries from `first` on that this node knew to be committed. Returns `None` if there are none.
    fn read_committed(&self, first: LogIndex, bytes_max: usize) -> Option<Vec<SharedEntry>> {
        // The entries before an installed snapshot may be those that the snapshot has replaced.
        let is_void = self.found.installed.is_some_and(|installed| first <= installed.index);
        let end = if is_void { self.found.commit } else { self.committed() };
        let entries = (first <= end).then(|| self.read_log(first, bytes_max))??.into_iter().zip(first.0..=end.0);
        let valid = entries.map_while(|(entry, index)| (entry.index.0 == index).then_some(entry));
        Some(Vec::from_iter(valid)).filter(|valid| !valid.is_empty())
    }

    fn entry_at(&self, index: LogIndex) -> Option<SharedEntry> {
        self.read_log(index, 0)?.into_iter().find(|entry| entry.index == index)
    }
}

/// Reads committed entries. A log that has lost a batch is the last choice, since that batch may have replaced entries.
fn read_committed(sources: &[Source<'_>], first: LogIndex, bytes_max: usize) -> Option<Vec<SharedEntry>> {
    let (complete, damaged): (Vec<_>, Vec<_>) = sources.iter().partition(|log| log.remains.is_log_complete());
    complete.into_iter().chain(damaged).find_map(|log| log.read_committed(first, bytes_max))
}

/// Chooses an entry that no node knew to be committed. Also returns whether another proposal may have won its slot.
fn choose(sources: &[Source<'_>], best: &Source<'_>, index: LogIndex) -> Option<(SharedEntry, bool)> {
    let round = best.entry_at(index).map_or(best.log_end.0.round, |entry| entry.ballot.round);
    let entries =
        Vec::from_iter(sources.iter().filter_map(|log| log.entry_at(index)).filter(|it| it.ballot.round == round));
    // Only QuePaxa has different entries in one round. A decided entry has a ballot without a node.
    let copies = |entry: &Entry| entries.iter().filter(|other| other.payload == entry.payload).count();
    let chosen = entries.iter().rev().max_by_key(|entry| (entry.ballot.node == NodeId::NONE, copies(entry)))?;
    let has_competed = sources.iter().any(|log| log.found.slot_states.contains(&index));
    Some((chosen.clone(), copies(chosen) < entries.len() || has_competed))
}

/// How far the logs were applied.
pub(super) struct Replayed {
    pub(super) last: LogIndex,
    /// The committed entries that no log could supply.
    pub(super) lost: Vec<RangeInclusive<LogIndex>>,
    /// Whether the most complete log has a next entry that no log could supply.
    pub(super) ends_at_damage: bool,
    /// The first entry that was applied although another proposal may have won its slot.
    pub(super) contested: Option<LogIndex>,
}

/// Applies the entries after `position`, at which the machine is.
pub(super) fn apply_logs(
    sources: &[Source<'_>],
    position: LogId,
    machine: &mut KvMachine,
) -> Result<Replayed, ServiceError> {
    let committed = sources.iter().map(Source::committed).fold(position.index, Ord::max);
    // A log that has missed the leader of the tables' last entry is not the latest leader's.
    let best =
        sources.first().filter(|best| best.found.ident.is_some() && best.log_end.0.round >= position.ballot.round);
    let (ends_at_damage, contested) = (Cell::new(false), Cell::new(None));
    let read = |first: LogIndex, bytes_max: usize| {
        let entries = match best.filter(|_| first > committed) {
            None => read_committed(sources, first, bytes_max),
            Some(best) => match choose(sources, best, first) {
                Some((entry, is_contested)) => {
                    contested.set(contested.get().or(is_contested.then_some(first)));
                    Some(vec![entry])
                }
                // The end of the log, damage, or a hole that becomes a no-op.
                None => best.read_log(first, 0),
            },
        };
        ends_at_damage.set(entries.is_none() && best.is_some());
        Ok(entries.unwrap_or_default())
    };
    let mut through = best.map_or(committed, |best| best.log_end.1.max(committed));
    let (mut last, mut lost) = (apply_log(&read, machine, through)?, Vec::new());
    while last < committed {
        let is_lost = |index: &LogIndex| read_committed(sources, *index, 0).is_none();
        let end = (last.0 + 2..=committed.0).map(LogIndex).take_while(is_lost).last().unwrap_or(last.next());
        lost.push(last.next()..=end);
        // The lost entries may have opened sessions, and become no-ops.
        machine.assume_lost_sessions();
        let (ballot, log_time) = (machine.applied().map_err(KvError::from)?.position.ballot, LogTime::default());
        for index in (last.0 + 1..=end.0).map(LogIndex) {
            machine
                .apply(&[Arc::new(Entry { index, ballot, log_time, payload: Payload::Noop })])
                .map_err(KvError::from)?;
        }
        // A log that did not know of these commits may be a deposed leader's.
        let is_current = best.is_some_and(|best| best.committed() >= end);
        through = if is_current { through } else { committed };
        last = apply_log(&read, machine, through)?;
    }
    Ok(Replayed { last, lost, ends_at_damage: ends_at_damage.get(), contested: contested.get() })
}
