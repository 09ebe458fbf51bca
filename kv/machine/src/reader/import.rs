//! Reads the size of an unfinished import.

use std::ops::ControlFlow;

use kv_api::SessionId;

use super::KvReader;
use crate::error::KvError;
use crate::state::index::estimate_index_bytes;
use crate::state::owner::key_copy_bytes;
use crate::tables::block::scan_changes;
use crate::tables::import::ImportRecord;

impl KvReader {
    /// Returns the [`items_bytes`](KvReader::items_bytes) and the approximate [`index_bytes`](KvReader::index_bytes)
    /// that the store would have if this import were finished now, or `None` if the import is not in progress. May wait
    /// for the disk. The memory of the leases' keys counts only `with_leases`, which reads all added keys.
    ///
    /// # Errors
    /// If the tables fail or are damaged.
    pub fn import_bytes(&self, id: u64, with_leases: bool) -> Result<Option<(u64, u64)>, KvError> {
        let record = ImportRecord::read(&*self.store.tables)?;
        let Some(record) = record.filter(|record| record.id == id && record.finished_at.is_none()) else {
            return Ok(None);
        };
        let mut index_bytes = estimate_index_bytes(record.keys, record.key_bytes);
        if with_leases {
            // The index names the owner, and the owner has a copy of the key.
            let owned_bytes = |key: &[u8]| (size_of::<SessionId>() + key_copy_bytes(key)) as u64;
            scan_changes(&*self.store.tables, record.numbers(), |_, change| {
                index_bytes += change.item.and_then(|item| item.session).map_or(0, |_| owned_bytes(change.key));
                ControlFlow::Continue(())
            })?;
        }
        Ok(Some((record.items_bytes, index_bytes)))
    }
}
