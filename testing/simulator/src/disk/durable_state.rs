//! The durable contents of a log, as a plain value that can be copied and compared.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus_api::{Ballot, LogId, LogIndex, RecoveredLog, SharedEntry, Write, decode_ballot};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct DurableState {
    pub(crate) base: LogId,
    pub(crate) hard_state: Option<Bytes>,
    commit: LogIndex,
    pub(crate) entries: BTreeMap<LogIndex, SharedEntry>,
    pub(crate) slot_states: BTreeMap<LogIndex, Bytes>,
}

impl DurableState {
    pub(crate) fn write(&mut self, write: &Write) {
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = Some(hard_state.clone());
        }
        if let Some(index) = write.remove_from {
            self.entries.split_off(&index);
            self.slot_states.split_off(&index);
        }
        for entry in &write.entries {
            assert!(entry.index > self.base.index, "{} is written below the base {}", entry.index, self.base.index);
            self.entries.insert(entry.index, entry.clone());
        }
        for (index, state) in &write.slot_states {
            let Some(state) = state else {
                self.slot_states.remove(index);
                continue;
            };
            assert!(self.entries.contains_key(index), "{index} has a slot state, but no entry");
            self.slot_states.insert(*index, state.clone());
        }
        if let Some(commit) = write.commit {
            self.commit = self.commit.max(commit);
        }
    }

    /// The ballot in the hard state, or the default if it cannot be read.
    pub(crate) fn ballot(&self) -> Ballot {
        decode_ballot(self.hard_state.as_deref()).unwrap_or_default()
    }

    pub(crate) fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Vec<SharedEntry> {
        if range.is_empty() { Vec::new() } else { within(self.entries.range(range).map(|(_, entry)| entry), bytes_max) }
    }

    pub(crate) fn trim(&mut self, base: LogId) {
        if base.index > self.base.index {
            self.base = base;
            self.entries = self.entries.split_off(&base.index.next());
            self.slot_states = self.slot_states.split_off(&base.index.next());
        }
    }

    pub(crate) fn reset_to(&mut self, base: LogId) {
        self.base = base;
        self.entries.clear();
        self.slot_states.clear();
    }

    pub(crate) fn recover(&self, tail_bytes_max: usize) -> RecoveredLog {
        let mut recovered =
            RecoveredLog { hard_state: self.hard_state.clone(), commit: self.commit, ..RecoveredLog::default() };
        for entry in self.entries.values() {
            recovered.add(entry);
        }
        recovered.slot_states = self.slot_states.clone().split_off(&self.commit.next());
        let newest_first = self.entries.values().rev();
        recovered.tail = within(newest_first, tail_bytes_max);
        recovered.tail.reverse();
        recovered
    }
}

/// Returns the first entries, up to `bytes_max` in total, but at least one entry.
fn within<'a>(entries: impl Iterator<Item = &'a SharedEntry>, bytes_max: usize) -> Vec<SharedEntry> {
    let mut taken: Vec<SharedEntry> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.size_bytes();
        if bytes > bytes_max && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}
