//! The tables of version 0.1, in old backups.
//!
//! ```text
//!   data      key → item      ┌────────┬─────────┬─────────────────┬──────────────┬─────────────────────────┬───────┐
//!                             │ 1 or 2 │ version │ create_revision │ mod_revision │ in format 2: session,   │ value │
//!                             │ 1 B    │ u64 LE  │ u64 LE          │ u64 LE       │ u128 LE                 │       │
//!                             └────────┴─────────┴─────────────────┴──────────────┴─────────────────────────┴───────┘
//!   changes   recent changes, in another format
//!   sessions  heads with other fields, and records of ephemeral keys
//! ```
//!
//! Backups of builds between that version and the current format have no table `items`. Its records are in `changes`,
//! and the start of the change log has a different key.
//!
//! A new cluster needs only the permanent items, since all sessions end when a backup is restored. Each item becomes a
//! change in the table `items`, in order of the revisions.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes, TryGetError};
use consensus_api::{LogIndex, LogTime, Table, TableBatch, TableRead, Tables, codec};
use kv_api::{Change, Item};

use super::read;
use super::record::ChangeWriter;
use super::schema::{CHANGES, HISTORY_KEY, ITEMS, META, OLD_ITEMS, PROGRESS_KEY, Progress, SESSIONS};
use crate::error::KvError;
use crate::state::State;
use crate::state::change_log::Segment;

const PERMANENT: u8 = 1;
const EPHEMERAL: u8 = 2;
const OLD_LOG_START_KEY: &[u8] = b"local/history";
const BATCH_BYTES: usize = 1 << 20;

/// Reads the progress record in any format. The old formats lack the number of changes, the number of keys and the hash
/// of the items. The oldest also lacks the hash of the entries.
pub(crate) fn read_progress(tables: &(impl TableRead + ?Sized)) -> Result<Progress, KvError> {
    Ok(match old_progress(tables)? {
        Some(progress) => progress,
        None => read::meta(tables, PROGRESS_KEY)?.unwrap_or_default(),
    })
}

/// Reads an old progress record. Returns `None` if the tables are not of version 0.1.
fn old_progress(tables: &(impl TableRead + ?Sized)) -> Result<Option<Progress>, KvError> {
    type First = (LogIndex, LogTime, u64);
    type Second = (LogIndex, LogTime, u64, u64);
    if let Ok(Some((index, log_time, revision))) = read::meta::<First>(tables, PROGRESS_KEY) {
        return Ok(Some(Progress { index, log_time, revision, ..Progress::default() }));
    }
    let second = read::meta::<Second>(tables, PROGRESS_KEY).ok().flatten();
    Ok(second.map(|(index, log_time, hash, revision)| Progress {
        index,
        log_time,
        hash,
        revision,
        ..Progress::default()
    }))
}

/// Returns the number of keys in tables of any version.
///
/// # Errors
/// If the tables cannot be read or are damaged.
pub fn count_keys(tables: &(impl TableRead + ?Sized)) -> Result<u64, KvError> {
    if old_progress(tables)?.is_none() {
        return Ok(read_progress(tables)?.keys);
    }
    let mut keys = 0;
    read::scan(tables, OLD_ITEMS, &[], None, |_, _| {
        keys += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(keys)
}

/// Converts tables of earlier builds to the current format; tables of version 0.1 lose their sessions. Current tables
/// stay unchanged. The caller must have exclusive access to the tables, and must discard them after an error.
pub(crate) fn convert(tables: &impl Tables) -> Result<(), KvError> {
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
fn move_items(tables: &impl Tables) -> Result<(), KvError> {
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

fn clear(tables: &impl Tables, table: Table) -> Result<(), KvError> {
    let mut batch = TableBatch::default();
    read::scan(tables, table, &[], None, |key, _| {
        batch.delete(table, Bytes::copy_from_slice(key));
        Ok(ControlFlow::Continue(()))
    })?;
    tables.write(batch).map_err(KvError::tables)
}

/// Returns `None` for an ephemeral item.
fn parse(key: &[u8], stored: Bytes) -> Result<Option<Item>, KvError> {
    let damaged = |reason: &str| KvError::damaged(format!("key \"{}\"", key.escape_ascii()), reason);
    let (format, item) = parse_item(stored).map_err(|_| damaged("the record is too short"))?;
    match format {
        PERMANENT => Ok(Some(item)),
        EPHEMERAL => Ok(None),
        _ => Err(damaged("its format is unknown to this version")),
    }
}

fn parse_item(mut stored: Bytes) -> Result<(u8, Item), TryGetError> {
    let format = stored.try_get_u8()?;
    let (version, create_revision) = (stored.try_get_u64_le()?, stored.try_get_u64_le()?);
    let mod_revision = stored.try_get_u64_le()?;
    Ok((format, Item { value: stored.into(), version, create_revision, mod_revision, session: None }))
}
