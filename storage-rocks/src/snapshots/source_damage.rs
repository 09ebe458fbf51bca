//! Marks the tables for a [repair](crate::repair) if a snapshot's damage came from them. Otherwise every later backup
//! and transfer would fail too.
//!
//! | the failure | the tables are marked if |
//! | --- | --- |
//! | a file of a snapshot does not match its checksum | they share that file |
//! | an export cannot read a record, or a peer cannot install a snapshot | one of their own records cannot be read |
//!
//! A failure alone marks nothing: the damage may be in the snapshot's own files, or on the peer's disk.

use super::RocksSnapshots;
use crate::error::StorageError;

impl RocksSnapshots {
    /// Marks the tables if they have a file that is recorded as damaged.
    pub(crate) fn mark_tables_with_damaged_file(&self) {
        let live = self.tables.live();
        if let Some(file) = self.damaged.first_in(live.path()) {
            live.mark_damaged(&format!("their file {file} does not match its checksum in a snapshot"));
        }
    }

    /// Reads every record of the tables, and marks the tables if they are damaged.
    pub(super) fn check_tables(&self) -> Result<(), StorageError> {
        let live = self.tables.live();
        live.check_undamaged()?;
        live.check_records().map_err(|error| live.note_damage(error))
    }
}
