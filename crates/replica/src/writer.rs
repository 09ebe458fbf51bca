//! The writer thread: writes all waiting changes as one atomic batch with one fsync.
//!
//! While the disk is busy the next batch forms. So batches grow with the load, and a single write starts at once.

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{HistoryUpdate, LogId, LogStore, Write};
use runtime::time::Instant;
use runtime::worker::Receiver;

use crate::completions::{Completion, Completions};
use crate::counters::Counters;
use crate::error::{FatalError, fatal};

pub(crate) enum LogChange {
    /// A write, and the stamp to store with it.
    Write(Write, Bytes),
    History(HistoryUpdate),
    /// Remove everything up to here.
    Trim(LogId),
}

const WRITES_PER_GROUP_MAX: usize = 1024;

/// Runs until the senders are gone or the store fails. A failure is fatal: after a failed fsync the state of the disk
/// is unknown.
pub(crate) async fn run(
    log: &dyn LogStore,
    changes: &Receiver<LogChange>,
    completions: &Completions,
    counters: &Counters,
) -> Result<(), FatalError> {
    let mut group = Group::default();
    while let Ok(first) = changes.recv().await {
        let waiting = changes.try_iter().take(WRITES_PER_GROUP_MAX - 1);
        for change in [first].into_iter().chain(waiting) {
            if let Some(base) = group.add(change) {
                write(log, &mut group, completions, counters).await?;
                trim(log, base, completions, counters)?;
            }
        }
        write(log, &mut group, completions, counters).await?;
    }
    Ok(())
}

/// The changes that become one atomic batch.
#[derive(Default)]
struct Group {
    writes: Vec<Write>,
    /// The latest runs and the latest stamp, or `None` if the group is empty.
    history: Option<HistoryUpdate>,
    /// The number of updates with runs, which each get a completion.
    runs: usize,
}

impl Group {
    /// Adds a change, or returns the new base if the change is a trim.
    fn add(&mut self, change: LogChange) -> Option<LogId> {
        let HistoryUpdate { runs, stamp } = match change {
            LogChange::Trim(base) => return Some(base),
            LogChange::History(update) => update,
            LogChange::Write(write, stamp) => {
                self.writes.push(write);
                HistoryUpdate { runs: None, stamp }
            }
        };
        self.runs += usize::from(runs.is_some());
        self.history = Some(HistoryUpdate { runs: runs.or(self.history.take().and_then(|it| it.runs)), stamp });
        None
    }

    /// Writes the group. Returns when it began, or `None` if the group is empty.
    fn begin_write(&mut self, log: &dyn LogStore) -> Result<Option<Instant>, FatalError> {
        let Some(history) = self.history.take() else { return Ok(None) };
        let base = log.base().index;
        self.writes.iter_mut().for_each(|write| write.skip_through(base));
        let began = Instant::now();
        log.write_with_history(&self.writes, &history).map(|()| Some(began)).map_err(fatal(FatalError::LogWrite))
    }

    /// Reports the group as durable, and empties it.
    fn end_write(&mut self, began: Instant, completions: &Completions, counters: &Counters) {
        if let Some(last) = self.writes.last() {
            counters.sync_durations.lock().record(began.elapsed());
            counters.stored.lock().write(&self.writes);
            completions.send(Completion::Persisted(last.id));
        }
        (0..std::mem::take(&mut self.runs)).for_each(|_| completions.send(Completion::RunsStored));
        self.writes.clear();
    }
}

async fn write(
    log: &dyn LogStore,
    group: &mut Group,
    completions: &Completions,
    counters: &Counters,
) -> Result<(), FatalError> {
    if let Some(began) = group.begin_write(log)? {
        runtime::worker::returned().await;
        group.end_write(began, completions, counters);
    }
    Ok(())
}

fn trim(log: &dyn LogStore, base: LogId, completions: &Completions, counters: &Counters) -> Result<(), FatalError> {
    log.trim(base).map_err(fatal(FatalError::LogTrim))?;
    counters.stored.lock().trim(base.index);
    completions.send(Completion::Trimmed(base));
    Ok(())
}

/// A log that [never waits](crate::Parts::with_quick_log), and so needs no thread.
pub(crate) struct QuickLog {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) completions: Completions,
}

impl QuickLog {
    pub(crate) fn change(&self, change: LogChange, counters: &Counters) -> Result<(), FatalError> {
        let mut group = Group::default();
        let outcome = match group.add(change) {
            Some(base) => trim(&*self.log, base, &self.completions, counters),
            None => group
                .begin_write(&*self.log)
                .map(|began| began.into_iter().for_each(|began| group.end_write(began, &self.completions, counters))),
        };
        outcome.inspect_err(|error| self.completions.send(Completion::Fatal(error.clone())))
    }
}
