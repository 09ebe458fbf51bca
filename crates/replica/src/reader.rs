//! The reader thread reads entries that were evicted from the engine's cache back from the log.

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use consensus_api::{LogRead, LogStore};

use crate::completions::{Completion, Completions};

/// Runs until the senders are gone or the store fails. A read error stops the replica: otherwise a peer would conclude
/// that this node never had the missing entry.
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
