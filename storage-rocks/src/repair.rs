//! Replaces damaged tables, and leaves the entries, the slot states, the hard state and the identity as they are.
//!
//! ```text
//!   a read finds damage ──▶ tables/DAMAGED ──▶ next start ──▶ blank placeholder ──▶ a snapshot is installed
//!   the tables cannot be opened ─────────────────▶┘           old files stay        old files are removed
//! ```
//!
//! The tables are derived from the log. Any snapshot that reaches the log's base can replace them, even one that is
//! older than they are, because the node then applies the later entries again. The mark lies in the directory of the
//! tables, so the atomic switch to new tables also removes the mark.

use consensus_api::{LogId, LogIndex, LogStore, SnapshotStore, Store};

use crate::error::StorageError;
use crate::inspect::{Inspection, inspect_tables};
use crate::store::{RocksStore, StoreOptions};

impl RocksStore {
    /// Describes the known damage to the tables, or returns `None` if none is known. Does not access the disk.
    pub fn table_damage(&self) -> Option<String> {
        self.tables().live().damage.get().cloned()
    }

    /// Replaces damaged tables without a peer: by the newest intact snapshot that reaches the log's base, or else by
    /// blank tables if the log still has all entries. Deletes the snapshots that turn out to be damaged. Call it before
    /// a state machine uses the tables.
    ///
    /// Returns false if the tables are still damaged. Then a peer's snapshot that reaches the log's base must be
    /// [installed](SnapshotStore::install).
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn repair_tables(&self) -> Result<bool, StorageError> {
        if self.table_damage().is_none() {
            return Ok(true);
        }
        let (snapshots, base) = (self.snapshots(), self.log().base().index);
        for snapshot in snapshots.retained.list().into_iter().filter(|snapshot| snapshot.position.index >= base) {
            match snapshots.install(snapshot.id) {
                Ok(()) => return Ok(true),
                Err(error) if error.is_fatal() => return Err(error.into()),
                // A snapshot shares files with the tables, so it often has the same damage.
                Err(error) => tracing::warn!(%error, "a stored snapshot cannot replace the tables"),
            }
        }
        // A restored or recovered cluster did not begin with blank tables.
        if base > LogIndex::ZERO || self.ident().initial.restored_from.is_some() {
            return Ok(false);
        }
        snapshots.switch_to(snapshots.generations.prepare(&self.path, &[])?, LogId::default())?;
        Ok(true)
    }

    /// Fails if the damaged tables have applied entries that the log lacks, and no installed snapshot explains that. A
    /// repair would remove this evidence of a short log. Tables whose applied index is unreadable give no evidence.
    pub(crate) fn check_log_reaches_damaged_tables(&self, options: StoreOptions<'_>) -> Result<(), StorageError> {
        let log = self.log();
        if !log.is_synced() || !self.tables().live().is_placeholder() {
            return Ok(());
        }
        let mut damaged = Inspection::default();
        inspect_tables(&mut damaged, &self.path, options.tables, options.applied);
        let is_installed = damaged.installed.is_some_and(|installed| installed.index > log.base().index);
        let (applied, last) = (damaged.applied, log.highest());
        if applied > last && !is_installed {
            return Err(StorageError::LostEntries { applied, last });
        }
        Ok(())
    }

    /// Notes damage if the tables end before the log begins, as they do if their directory or a part of their manifest
    /// is lost. A failed read is left to the state machine, which reads the same records.
    pub(crate) fn check_tables_reach_log(&self) {
        let (tables, base) = (self.tables(), self.log().base().index);
        let Ok(applied) = (self.snapshots().applied)(&*tables) else { return };
        let applied = applied.position.index;
        if applied < base {
            let what = format!("they end at entry {applied}, but the log begins after {base}");
            tables.live().damage.get_or_init(|| what);
        }
    }
}
