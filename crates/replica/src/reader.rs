//! The reader thread: reads entries from the log that have left the engine's cache.

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use consensus_api::{LogRead, LogStore};

use crate::completions::{Completion, Completions};

/// Runs until the senders are gone or the store fails. A read error stops the replica: otherwise a peer would take the
/// missing entry for one that this node never had.
pub(crate) fn run<L: LogStore>(
    log: &Arc<L>,
    requests: &Receiver<LogRead>,
    completions: &Completions,
) -> Result<(), String> {
    while let Ok(request) = requests.recv() {
        let entries = log.read(request.first..=request.last, request.bytes_max);
        let entries = entries.map_err(|error| format!("log read failed: {error}"))?;
        completions.send(Completion::EntriesRead(request.id, entries));
    }
    Ok(())
}
