//! The slot states of the log. They are [records](crate::record) of the default column family.
//!
//! The indexes that have a slot state are also kept in memory. So a write or a trim deletes only keys that exist, and a
//! log without slot states pays for no seek and no tombstone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus_api::{Data, LogIndex, StoreId, Write};
use parking_lot::Mutex;
use rocksdb::{DB, ReadOptions};

use crate::database::Batch;
use crate::error::StorageError;
use crate::record::{decode_slot_state, key_index, slot_state_key};

/// The indexes that have a slot state. They change only while a batch is built.
pub(crate) struct SlotStates(Mutex<BTreeSet<LogIndex>>);

impl SlotStates {
    pub(crate) fn open(db: &DB) -> Result<SlotStates, StorageError> {
        let mut indexes = BTreeSet::new();
        scan(db, LogIndex::ZERO, |key, _| {
            indexes.insert(key_index(key));
            Ok(())
        })?;
        Ok(SlotStates(Mutex::new(indexes)))
    }

    /// Adds the changes of `writes` to the batch, in order.
    pub(crate) fn write(&self, batch: &mut Batch<'_>, store: StoreId, writes: &[Write]) -> Result<(), StorageError> {
        let mut indexes = self.0.lock();
        for write in writes {
            if let Some(from) = write.remove_from {
                delete(batch, indexes.split_off(&from));
            }
            for (index, state) in &write.slot_states {
                match state {
                    Some(state) => {
                        indexes.insert(*index);
                        batch.put(&slot_state_key(*index), &(store, (*index, Data(state.clone()))))?;
                    }
                    None => delete(batch, indexes.take(index)),
                }
            }
        }
        Ok(())
    }

    /// Deletes the slot states up to and including `base`.
    pub(crate) fn trim(&self, batch: &mut Batch<'_>, base: LogIndex) {
        let mut indexes = self.0.lock();
        let kept = indexes.split_off(&base.next());
        delete(batch, std::mem::replace(&mut *indexes, kept));
    }

    /// Deletes all slot states.
    pub(crate) fn clear(&self, batch: &mut Batch<'_>) {
        delete(batch, std::mem::take(&mut *self.0.lock()));
    }
}

fn delete(batch: &mut Batch<'_>, indexes: impl IntoIterator<Item = LogIndex>) {
    indexes.into_iter().for_each(|index| batch.delete(&slot_state_key(index)));
}

/// Reads and checks the slot states above the index `above`.
pub(crate) fn read(db: &DB, store: StoreId, above: LogIndex) -> Result<BTreeMap<LogIndex, Bytes>, StorageError> {
    let mut states = BTreeMap::new();
    scan(db, above.next(), |key, value| {
        states.insert(key_index(key), decode_slot_state(store, key, value)?);
        Ok(())
    })?;
    Ok(states)
}

/// Visits the key and the value of each slot state from the index `first` on.
fn scan(
    db: &DB,
    first: LogIndex,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_upper_bound(slot_state_key(LogIndex(u64::MAX)));
    let mut iterator = db.raw_iterator_opt(options);
    iterator.seek(slot_state_key(first));
    while let Some((key, value)) = iterator.item() {
        visit(key, value)?;
        iterator.next();
    }
    iterator.status().map_err(StorageError::rocks("read the log"))
}
