//! Reads and decodes records of the tables.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::{Table, TableRead, codec};
use serde::de::DeserializeOwned;

use super::schema::META;
use crate::error::KvError;

/// Reads and decodes the record with this key from the meta table.
pub(crate) fn meta<R: DeserializeOwned>(tables: &(impl TableRead + ?Sized), key: &[u8]) -> Result<Option<R>, KvError> {
    decode(key, tables.get(META, key).map_err(KvError::Tables)?)
}

pub(crate) fn decode<R: DeserializeOwned>(key: &[u8], record: Option<Bytes>) -> Result<Option<R>, KvError> {
    let damaged = |error| KvError::damaged(format!("the record \"{}\"", key.escape_ascii()), error);
    record.map(|bytes| codec::decode(&bytes)).transpose().map_err(damaged)
}

/// Visits records in order of their keys until `visit` breaks or fails. [`TableRead::scan`] alone cannot pass on an
/// error of `visit`.
pub(crate) fn scan(
    tables: &(impl TableRead + ?Sized),
    table: Table,
    start: &[u8],
    end: Option<&[u8]>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, KvError>,
) -> Result<(), KvError> {
    let mut failure = None;
    let mut each = |key: &[u8], value: &[u8]| {
        visit(key, value).unwrap_or_else(|error| {
            failure = Some(error);
            ControlFlow::Break(())
        })
    };
    tables.scan(table, start, end, &mut each).map_err(KvError::Tables)?;
    failure.map_or(Ok(()), Err)
}
