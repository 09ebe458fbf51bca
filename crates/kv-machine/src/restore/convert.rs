//! Converts a backup in an [earlier format](crate::tables::old_format) to the current format.
//!
//! A new cluster needs only the permanent items, since all sessions end when a backup is restored. Each item becomes a
//! change in the table `items`, in order of the revisions.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::{Table, TableBatch, codec};
use kv_api::Change;

use crate::error::KvError;
use crate::state::State;
use crate::state::change_log::Segment;
use crate::tables::any_tables::AnyTables;
use crate::tables::old_format::{old_progress, parse};
use crate::tables::read;
use crate::tables::record::ChangeWriter;
use crate::tables::schema::{CHANGES, HISTORY_KEY, ITEMS, META, OLD_ITEMS, PROGRESS_KEY, Progress, SESSIONS};

const OLD_LOG_START_KEY: &[u8] = b"local/history";
const BATCH_BYTES: usize = 1 << 20;

/// Converts tables of earlier builds to the current format; tables of version 0.1 lose their sessions. Current tables
/// stay unchanged. The caller must have exclusive access to the tables, and must discard them after an error.
pub(super) fn to_current_format(tables: &AnyTables) -> Result<(), KvError> {
    let Some(progress) = old_progress(tables)? else { return move_items(tables) };
    for table in [CHANGES, SESSIONS] {
        clear(tables, table)?;
    }
    let mut keys: Vec<(u64, Bytes)> = Vec::new();
    read::scan(tables, OLD_ITEMS, &[], None, |key, stored| {
        if let Some(item) = parse(key, Bytes::copy_from_slice(stored))? {
            keys.push((item.mod_revision, Bytes::copy_from_slice(key)));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    keys.sort_unstable();
    let mut writer = ChangeWriter::default();
    let (mut batch, mut batch_bytes) = (TableBatch::default(), 0);
    for (number, (revision, key)) in (1..).zip(&keys) {
        let Some(stored) = tables.get(OLD_ITEMS, key).map_err(KvError::tables)? else { continue };
        let change = Change { revision: *revision, key: key.clone().into(), item: parse(key, stored)? };
        batch_bytes += change.item.as_ref().map_or(0, |item| item.value.len()) + key.len();
        writer.put(&mut batch, ITEMS, number, &change);
        if batch_bytes > BATCH_BYTES {
            tables.write(std::mem::take(&mut batch)).map_err(KvError::tables)?;
            batch_bytes = 0;
        }
    }
    let changes = keys.len() as u64;
    let start = Segment { number: changes + 1, revision: progress.revision, bytes_before: 0 };
    batch.put(META, HISTORY_KEY, codec::encode(&start)?);
    tables.write(batch).map_err(KvError::tables)?;
    clear(tables, OLD_ITEMS)?;
    let (keys, items_hash) = State::summarize(tables)?;
    let mut batch = TableBatch::default();
    batch.put(META, PROGRESS_KEY, codec::encode(&Progress { changes, keys, items_hash, ..progress })?);
    tables.write(batch).map_err(KvError::tables)
}

/// Moves the items that have left the change log into their own table.
fn move_items(tables: &AnyTables) -> Result<(), KvError> {
    let Some(start) = read::meta::<Segment>(tables, OLD_LOG_START_KEY)? else { return Ok(()) };
    let (mut batch, mut batch_bytes) = (TableBatch::default(), 0);
    read::scan(tables, CHANGES, &[], Some(&start.number.to_be_bytes()), |key, stored| {
        let key = Bytes::copy_from_slice(key);
        batch.put(ITEMS, key.clone(), Bytes::copy_from_slice(stored));
        batch.delete(CHANGES, key);
        batch_bytes += stored.len();
        if batch_bytes > BATCH_BYTES {
            tables.write(std::mem::take(&mut batch)).map_err(KvError::tables)?;
            batch_bytes = 0;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    batch.delete(META, OLD_LOG_START_KEY);
    batch.put(META, HISTORY_KEY, codec::encode(&start)?);
    tables.write(batch).map_err(KvError::tables)
}

fn clear(tables: &AnyTables, table: Table) -> Result<(), KvError> {
    let mut batch = TableBatch::default();
    read::scan(tables, table, &[], None, |key, _| {
        batch.delete(table, Bytes::copy_from_slice(key));
        Ok(ControlFlow::Continue(()))
    })?;
    tables.write(batch).map_err(KvError::tables)
}
