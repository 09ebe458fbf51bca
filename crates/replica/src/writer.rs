//! The writer thread: writes all waiting changes as one atomic batch with one fsync.
//!
//! While the disk is busy the next batch forms. So batches grow with the load, and a single write starts at once.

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
                    log.trim(base).map_err(fatal(FatalError::LogTrim))?;
                    counters.stored.lock().trim(base.index);
                    completions.send(Completion::Trimmed(base));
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
    let Some(last) = group.last().map(|write| write.id) else { return Ok(()) };
    let base = log.base().index;
    group.iter_mut().for_each(|write| write.skip_through(base));
    let began = Instant::now();
    log.write(group).map_err(fatal(FatalError::LogWrite))?;
    runtime::worker::returned().await;
    counters.sync_durations.lock().record(began.elapsed());
    counters.stored.lock().write(group);
    group.clear();
    completions.send(Completion::Persisted(last));
    Ok(())
}
