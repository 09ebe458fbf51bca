//! Flushes changes to the tables: adds the new changes to a batch, and moves or deletes the records that the
//! [change log](super::change_log) has evicted.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::TableBatch;

use super::change_log::{Evicted, Replaced};
use super::store::{ReadError, Store};
use crate::error::KvError;
use crate::tables::any_tables::AnyTables;
use crate::tables::read;
use crate::tables::record::{ChangeWriter, number_in};
use crate::tables::schema::{CHANGES, ITEMS, VALUES};

/// Adds the unwritten changes to the batch, moves the items that were evicted from the change log, and removes obsolete
/// items.
pub(crate) fn add(store: &Store, batch: &mut TableBatch) -> Result<(), KvError> {
    let Evicted { kept, long_values } = store.write().change_log.take_evicted();
    let written = store.read().written_progress().changes;
    let (in_tables, in_memory) = kept.split_at(kept.partition_point(|number| *number <= written));
    move_items(&*store.tables, in_tables, batch)?;
    let mut writer = ChangeWriter::default();
    let state = store.read();
    let log_start = state.change_log.start().number;
    let mut log_writer = ChangeWriter::for_changes(state.unwritten().map(|(_, change)| change));
    for (number, change) in state.unwritten() {
        if number >= log_start {
            log_writer.put(batch, CHANGES, number, change);
        } else if in_memory.binary_search(&number).is_ok() {
            writer.put(batch, ITEMS, number, change);
        }
    }
    drop(state);
    for number in long_values {
        batch.delete(VALUES, writer.number_key(number));
    }
    let obsolete = store.write_long(|state| state.change_log.take_obsolete(batch.changes.len()));
    for Replaced { number, has_long_value } in obsolete {
        let key = writer.number_key(number);
        if has_long_value {
            batch.delete(VALUES, key.clone());
        }
        batch.delete(ITEMS, key);
    }
    Ok(())
}

/// Copies the changes with these numbers, in order, from `changes` to `items`.
fn move_items(tables: &AnyTables, numbers: &[u64], batch: &mut TableBatch) -> Result<(), KvError> {
    let [first, ..] = numbers else { return Ok(()) };
    let mut missing = numbers.iter().peekable();
    read::scan(tables, CHANGES, &first.to_be_bytes(), None, |key, stored| {
        let number = number_in(key)?;
        if missing.next_if_eq(&&number).is_some() {
            batch.put(ITEMS, Bytes::copy_from_slice(key), Bytes::copy_from_slice(stored));
        }
        Ok(if missing.peek().is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    match missing.next() {
        Some(number) => Err(KvError::damaged(format!("change {number}"), ReadError::Removed)),
        None => Ok(()),
    }
}

/// Deletes the changes before `log_start`, which must already be recorded in the tables. Without a purge, these changes
/// are discarded later, as whole files.
pub(crate) fn delete_before(tables: &AnyTables, log_start: u64) -> Result<(), KvError> {
    const BATCH_CHANGES_MAX: usize = 4096;
    let mut next = 0;
    loop {
        let mut batch = TableBatch::default();
        read::scan(tables, CHANGES, &u64::to_be_bytes(next), Some(&log_start.to_be_bytes()), |key, _| {
            next = number_in(key)? + 1;
            batch.delete(CHANGES, Bytes::copy_from_slice(key));
            Ok(if batch.changes.len() < BATCH_CHANGES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if batch.changes.is_empty() {
            return Ok(());
        }
        tables.write(batch).map_err(KvError::tables)?;
    }
}
