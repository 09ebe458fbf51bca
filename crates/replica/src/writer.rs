//! The writer thread: writes all waiting changes as one atomic batch with one fsync.
//!
//! While the disk is busy the next batch forms. So batches grow with the load, and a single write starts at once.

use std::sync::Arc;

use consensus_api::{LogId, LogStore, Write};
use runtime::time::Instant;
use runtime::worker::Receiver;

use crate::completions::{Completion, Completions};
use crate::counters::Counters;
use crate::error::{FatalError, fatal};

pub(crate) enum LogChange {
    Write(Write),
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
    let mut group = Vec::new();
    while let Ok(first) = changes.recv().await {
        let waiting = changes.try_iter().take(WRITES_PER_GROUP_MAX - 1);
        for change in [first].into_iter().chain(waiting) {
            match change {
                LogChange::Write(write) => group.push(write),
                LogChange::Trim(base) => {
                    write(log, &mut group, completions, counters).await?;
                    trim(log, base, completions, counters)?;
                }
            }
        }
        write(log, &mut group, completions, counters).await?;
    }
    Ok(())
}

async fn write(
    log: &dyn LogStore,
    group: &mut Vec<Write>,
    completions: &Completions,
    counters: &Counters,
) -> Result<(), FatalError> {
    if !group.is_empty() {
        let began = begin_write(log, group)?;
        runtime::worker::returned().await;
        end_write(group, began, completions, counters);
        group.clear();
    }
    Ok(())
}

fn begin_write(log: &dyn LogStore, group: &mut [Write]) -> Result<Instant, FatalError> {
    let base = log.base().index;
    group.iter_mut().for_each(|write| write.skip_through(base));
    let began = Instant::now();
    log.write(group).map(|()| began).map_err(fatal(FatalError::LogWrite))
}

fn end_write(group: &[Write], began: Instant, completions: &Completions, counters: &Counters) {
    counters.sync_durations.lock().record(began.elapsed());
    counters.stored.lock().write(group);
    group.last().into_iter().for_each(|last| completions.send(Completion::Persisted(last.id)));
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
        let outcome = match change {
            LogChange::Trim(base) => trim(&*self.log, base, &self.completions, counters),
            LogChange::Write(write) => {
                let group = &mut [write];
                begin_write(&*self.log, group).map(|began| end_write(group, began, &self.completions, counters))
            }
        };
        outcome.inspect_err(|error| self.completions.send(Completion::Fatal(error.clone())))
    }
}
