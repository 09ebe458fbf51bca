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

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes, TryGetError};
use consensus_api::{LogIndex, LogTime, TableRead};
use kv_api::Item;

use super::read;
use super::schema::{AUTH_KEY, OLD_ITEMS, PROGRESS_KEY, Progress};
use crate::auth::{AuthState, User};
use crate::error::KvError;

const PERMANENT: u8 = 1;
const EPHEMERAL: u8 = 2;

/// Reads the progress record in any format. The old formats lack the number of changes, the number of keys and the hash
/// of the items. The oldest also lacks the hash of the entries.
pub(crate) fn read_progress(tables: &(impl TableRead + ?Sized)) -> Result<Progress, KvError> {
    Ok(match old_progress(tables)? {
        Some(progress) => progress,
        None => read::meta(tables, PROGRESS_KEY)?.unwrap_or_default(),
    })
}

/// Reads an old progress record. Returns `None` if the tables are not of version 0.1.
pub(crate) fn old_progress(tables: &(impl TableRead + ?Sized)) -> Result<Option<Progress>, KvError> {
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

/// Reads the users in any format. Up to data format 10, the record ends before the named roles.
pub(crate) fn read_auth(tables: &(impl TableRead + ?Sized)) -> Result<AuthState, KvError> {
    type WithoutNamedRoles = (u32, bool, BTreeMap<String, Arc<User>>);
    match read::meta::<AuthState>(tables, AUTH_KEY) {
        Ok(state) => Ok(state.unwrap_or_default()),
        Err(error) => match read::meta::<WithoutNamedRoles>(tables, AUTH_KEY) {
            Ok(Some((version, is_enabled, users))) => {
                Ok(AuthState { version, is_enabled, users, ..AuthState::default() })
            }
            _ => Err(error),
        },
    }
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

/// Parses a record of the table `data`. Returns `None` for an ephemeral item.
pub(crate) fn parse(key: &[u8], stored: Bytes) -> Result<Option<Item>, KvError> {
    let damaged = |reason: &str| KvError::damaged(format!("the item \"{}\"", key.escape_ascii()), reason);
    let (format, item) = parse_item(stored).map_err(|_| damaged("its record is too short"))?;
    match format {
        PERMANENT => Ok(Some(item)),
        EPHEMERAL => Ok(None),
        _ => Err(damaged("this build does not know its format")),
    }
}

fn parse_item(mut stored: Bytes) -> Result<(u8, Item), TryGetError> {
    let format = stored.try_get_u8()?;
    let (version, create_revision) = (stored.try_get_u64_le()?, stored.try_get_u64_le()?);
    let mod_revision = stored.try_get_u64_le()?;
    Ok((format, Item { value: stored.into(), version, create_revision, mod_revision, session: None }))
}
