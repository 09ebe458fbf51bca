//! Measures the entries that were applied before a restart, and that no snapshot covers. They count towards the next
//! snapshot: otherwise a node that restarts often would never trim its log.

use consensus_api::{LogIndex, LogStore, StoreError, records};

use super::SnapshotSettings;

/// The size of the entries that are read at a time.
const READ_BYTES: usize = 1 << 20;

/// Returns the size of the log's entries after `newest` and up to `applied`. Stops reading once a snapshot is due.
pub(crate) fn stored_bytes<L: LogStore + ?Sized>(
    log: &L,
    settings: &SnapshotSettings,
    newest: LogIndex,
    applied: LogIndex,
) -> Result<u64, StoreError> {
    if settings.bytes == u64::MAX {
        return Ok(0);
    }
    let (mut next, mut bytes) = (newest.max(log.base().index).next(), 0_u64);
    while next <= applied && bytes < settings.bytes {
        let entries = log.read(next..=applied, READ_BYTES)?;
        let Some(last) = entries.last() else { break };
        next = last.index.next();
        bytes += records(&entries).map(|record| record.size_bytes() as u64).sum::<u64>();
    }
    Ok(bytes)
}
