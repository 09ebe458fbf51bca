use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    HistoryUpdate, LogCounter, LogCounts, LogId, LogIndex, LogStore, RecoveredLog, SharedEntry, StoreError,
    StoredHistory, Write,
};
use parking_lot::RwLock;

/// A [`LogStore`] in memory. It never fails. A clone shares the same log.
#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    state: Arc<RwLock<State>>,
    counter: Arc<LogCounter>,
}

#[derive(Debug, Default)]
struct State {
    base: LogId,
    hard_state: Option<Bytes>,
    commit: LogIndex,
    entries: BTreeMap<LogIndex, SharedEntry>,
    slot_states: BTreeMap<LogIndex, Bytes>,
    history: StoredHistory,
}

impl MemoryLog {
    /// Returns the write statistics since the log was created.
    pub fn counts(&self) -> LogCounts {
        self.counter.read()
    }
}

impl State {
    fn write(&mut self, write: &Write) {
        if write.hard_state.is_some() {
            self.hard_state.clone_from(&write.hard_state);
        }
        if let Some(from) = write.remove_from {
            self.entries.split_off(&from);
            self.slot_states.split_off(&from);
        }
        self.entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        for (index, state) in &write.slot_states {
            match state {
                Some(state) => self.slot_states.insert(*index, state.clone()),
                None => self.slot_states.remove(index),
            };
        }
        self.commit = write.commit.unwrap_or(self.commit);
    }
}

/// Returns the leading entries that fit into `bytes_max` bytes, but always the first entry.
fn within<'a>(entries: impl Iterator<Item = &'a SharedEntry>, bytes_max: usize) -> Vec<SharedEntry> {
    let mut bytes = 0;
    let fits = |(number, entry): &(usize, &SharedEntry)| {
        bytes += entry.size_bytes();
        *number == 0 || bytes <= bytes_max
    };
    entries.enumerate().take_while(fits).map(|(_, entry)| entry.clone()).collect()
}

impl LogStore for MemoryLog {
    fn base(&self) -> LogId {
        self.state.read().base
    }

    fn recover(&self, tail_bytes_max: usize) -> Result<RecoveredLog, StoreError> {
        let state = self.state.read();
        let uncommitted = state.slot_states.range(state.commit.max(state.base.index).next()..);
        let mut log = RecoveredLog {
            hard_state: state.hard_state.clone(),
            commit: state.commit,
            tail: within(state.entries.values().rev(), tail_bytes_max),
            slot_states: uncommitted.map(|(index, bytes)| (*index, bytes.clone())).collect(),
            ..RecoveredLog::default()
        };
        log.tail.reverse();
        for entry in state.entries.values() {
            log.add(entry);
        }
        Ok(log)
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        let mut state = self.state.write();
        writes.iter().for_each(|write| state.write(write));
        self.counter.add_batch(false);
        self.counter.add_entries(writes);
        Ok(())
    }

    fn history(&self) -> Result<Option<StoredHistory>, StoreError> {
        Ok(Some(self.state.read().history.clone()))
    }

    fn write_with_history(&self, writes: &[Write], history: &HistoryUpdate) -> Result<(), StoreError> {
        if !writes.is_empty() {
            self.write(writes)?;
        }
        let StoredHistory { runs, stamps } = &mut self.state.write().history;
        *runs = history.runs.clone().or(runs.take());
        stamps.clear();
        stamps.push(history.stamp.clone());
        Ok(())
    }

    fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Result<Vec<SharedEntry>, StoreError> {
        // `BTreeMap::range` panics if the bounds cross.
        if range.is_empty() {
            return Ok(Vec::new());
        }
        Ok(within(self.state.read().entries.range(range).map(|(_, entry)| entry), bytes_max))
    }

    fn trim(&self, base: LogId) -> Result<(), StoreError> {
        let mut state = self.state.write();
        if base.index > state.base.index {
            state.base = base;
            state.entries = state.entries.split_off(&base.index.next());
            state.slot_states = state.slot_states.split_off(&base.index.next());
            self.counter.trim(base.index);
        }
        Ok(())
    }

    fn reset_to(&self, base: LogId) -> Result<(), StoreError> {
        let mut state = self.state.write();
        state.base = base;
        state.entries.clear();
        state.slot_states.clear();
        self.counter.opened_with(&Default::default());
        Ok(())
    }
}
