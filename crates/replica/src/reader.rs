//! The reader thread reads entries that were evicted from the engine's cache back from the log.

use consensus_api::{LogRead, LogStore};
use runtime::worker::Receiver;

use crate::completions::{Completion, Completions};
use crate::error::{FatalError, fatal};

/// Runs until the senders are gone or the store fails. A read error stops the replica: otherwise a peer would conclude
/// that this node never had the missing entry.
pub(crate) async fn run(
    log: &dyn LogStore,
    requests: &Receiver<LogRead>,
    completions: &Completions,
) -> Result<(), FatalError> {
    while let Ok(request) = requests.recv().await {
        let entries = log.read(request.first..=request.last, request.bytes_max);
        let entries = entries.map_err(fatal(FatalError::LogRead))?;
        completions.send(Completion::EntriesRead(request.id, entries));
    }
    Ok(())
}
