//! The stored format of a change.
//!
//! ```text
//!   ┌──────┬──────────┬─────────┬─────────────────┬──────────────────┬─────────────┬───────────────────────────┐
//!   │ kind │ revision │ version │ create_revision │ session u128 LE, │ key: length │ value; if it is long, its │
//!   │ 1 B  │ u64 LE   │ u64 LE  │ u64 LE          │ if ephemeral     │ u32 LE, key │ length u32 LE, hash u64 LE│
//!   └──────┴──────────┴─────────┴─────────────────┴──────────────────┴─────────────┴───────────────────────────┘
//!   a deletion has only kind, revision and key
//! ```
//!
//! A long value is stored in a separate table, under the same number: recovery reads all change records, and must not
//! take longer because the values are large. The tables check the integrity of the bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use consensus_api::{Table, TableBatch};
use kv_api::{Change, Item, SessionId};
use twox_hash::XxHash3_64;

use super::schema::VALUES;
use crate::error::KvError;

/// The maximum size of an inline value. A longer value is stored in the table `values`.
const INLINE_VALUE_BYTES_MAX: usize = 1024;
/// The overhead that every byte limit charges for a change, on top of its key and value.
const CHANGE_BYTES: usize = 64;

/// The maximum size of a record and its number, without the key and the value.
const RECORD_BYTES: usize = 64;
/// The size of the length and hash that a record stores in place of a long value.
const LONG_VALUE_BYTES: usize = 12;

const DELETED: u8 = 2;
const PERMANENT: u8 = 3;
const EPHEMERAL: u8 = 4;
/// Added to the kind if the value is in the table `values`.
const HAS_LONG_VALUE: u8 = 0x10;

/// A change as read from the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredChange<'a> {
    pub(crate) revision: u64,
    pub(crate) key: &'a [u8],
    /// `None` if the key was deleted.
    pub(crate) item: Option<StoredItem<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredItem<'a> {
    pub(crate) version: u64,
    pub(crate) create_revision: u64,
    pub(crate) session: Option<SessionId>,
    pub(crate) value: StoredValue<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum StoredValue<'a> {
    Inline(&'a [u8]),
    /// The value is in the table `values`.
    Long {
        bytes: u32,
        hash: u64,
    },
}

impl StoredItem<'_> {
    pub(crate) fn without_value(&self, mod_revision: u64) -> Item {
        let StoredItem { version, create_revision, session, .. } = *self;
        Item { value: Default::default(), version, create_revision, mod_revision, session }
    }
}

impl StoredValue<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            StoredValue::Inline(value) => value.len(),
            StoredValue::Long { bytes, .. } => *bytes as usize,
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        match self {
            StoredValue::Inline(value) => XxHash3_64::oneshot(value),
            StoredValue::Long { hash, .. } => *hash,
        }
    }
}

/// Returns whether a value of this length is stored in the table `values`.
pub(crate) fn is_long(value_bytes: usize) -> bool {
    value_bytes > INLINE_VALUE_BYTES_MAX
}

/// Returns the size that a change is charged against byte limits.
pub(crate) fn change_bytes(key: &[u8], value_bytes: usize) -> usize {
    CHANGE_BYTES + key.len() + value_bytes
}

/// Returns the hash of an item, for the sum in [`Progress`](crate::tables::schema::Progress).
pub(crate) fn item_hash(key: &[u8], item: &Item, value_hash: u64) -> u64 {
    let session = item.session.map_or(0, |session| session.0).to_le_bytes();
    let numbers = [XxHash3_64::oneshot(key), value_hash, item.version, item.create_revision, item.mod_revision];
    let mut parts = [0; 56];
    parts[..40].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    parts[40..].copy_from_slice(&session);
    XxHash3_64::oneshot(&parts)
}

/// Returns the maximum size of a change's record and its number.
fn record_bytes_max(change: &Change) -> usize {
    let value_bytes = change.item.as_ref().map_or(0, |item| item.value.len());
    RECORD_BYTES + change.key.len() + if is_long(value_bytes) { LONG_VALUE_BYTES } else { value_bytes }
}

/// Adds changes to a batch. By default, each record has its own allocation: an in-memory store retains the record,
/// which must not keep other records alive.
#[derive(Debug, Default)]
pub(crate) struct ChangeWriter {
    buffer: BytesMut,
}

impl ChangeWriter {
    /// Creates a writer with one allocation for all these changes. Use it only for the table `changes`, whose records
    /// are removed in order.
    pub(crate) fn for_changes<'a>(changes: impl Iterator<Item = &'a Change>) -> ChangeWriter {
        ChangeWriter { buffer: BytesMut::with_capacity(changes.map(record_bytes_max).sum()) }
    }

    /// Puts a change into the table `changes` or `items`, and its long value into `values`.
    pub(crate) fn put(&mut self, batch: &mut TableBatch, table: Table, number: u64, change: &Change) {
        self.buffer.reserve(record_bytes_max(change));
        let long_value = change.item.as_ref().map(|item| &item.value).filter(|value| is_long(value.len()));
        let key = self.number_key(number);
        if let Some(value) = long_value {
            batch.put(VALUES, Bytes::copy_from_slice(&key), value.0.clone());
        }
        let record = self.record(change, long_value.is_some());
        batch.put(table, key, record);
    }

    pub(crate) fn number_key(&mut self, number: u64) -> Bytes {
        self.buffer.put_u64(number);
        self.buffer.split().freeze()
    }

    fn record(&mut self, change: &Change, has_long_value: bool) -> Bytes {
        let Change { revision, key, item } = change;
        let out = &mut self.buffer;
        let long = if has_long_value { HAS_LONG_VALUE } else { 0 };
        match item {
            Some(item) => {
                out.put_u8(long + if item.session.is_some() { EPHEMERAL } else { PERMANENT });
                for number in [*revision, item.version, item.create_revision] {
                    out.put_u64_le(number);
                }
                if let Some(session) = item.session {
                    out.put_u128_le(session.0);
                }
            }
            None => {
                out.put_u8(DELETED);
                out.put_u64_le(*revision);
            }
        }
        out.put_u32_le(length(key.len()));
        out.put_slice(key);
        match item {
            Some(item) if has_long_value => {
                out.put_u32_le(length(item.value.len()));
                out.put_u64_le(XxHash3_64::oneshot(&item.value));
            }
            Some(item) => out.put_slice(&item.value),
            None => {}
        }
        out.split().freeze()
    }
}

pub(crate) fn length(bytes: usize) -> u32 {
    // The limits of keys and values are far lower.
    u32::try_from(bytes).unwrap_or_else(|_| unreachable!("a key or value has {bytes} bytes"))
}

/// Parses the change number in a key of `changes`, `items` or `values`.
pub(crate) fn number_in(key: &[u8]) -> Result<u64, KvError> {
    key.try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| KvError::damaged("a stored change", "its key is not a change number"))
}

impl<'a> StoredChange<'a> {
    pub(crate) fn parse(number: u64, stored: &'a [u8]) -> Result<StoredChange<'a>, KvError> {
        let damaged = |reason: &str| KvError::damaged(format!("change {number}"), reason);
        let change = parse(stored).map_err(|_| damaged("its record is too short"))?;
        change.ok_or_else(|| damaged("this build does not know its format"))
    }
}

/// Returns `None` for an unknown kind.
fn parse(mut stored: &[u8]) -> Result<Option<StoredChange<'_>>, TryGetError> {
    let kind = stored.try_get_u8()?;
    let revision = stored.try_get_u64_le()?;
    let (version, create_revision, session) = match kind & !HAS_LONG_VALUE {
        DELETED => {
            let key = parse_key(&mut stored)?;
            return Ok(Some(StoredChange { revision, key, item: None }));
        }
        PERMANENT => (stored.try_get_u64_le()?, stored.try_get_u64_le()?, None),
        EPHEMERAL => (stored.try_get_u64_le()?, stored.try_get_u64_le()?, Some(SessionId(stored.try_get_u128_le()?))),
        _ => return Ok(None),
    };
    let key = parse_key(&mut stored)?;
    let value = if kind & HAS_LONG_VALUE == 0 {
        StoredValue::Inline(stored)
    } else {
        StoredValue::Long { bytes: stored.try_get_u32_le()?, hash: stored.try_get_u64_le()? }
    };
    Ok(Some(StoredChange { revision, key, item: Some(StoredItem { version, create_revision, session, value }) }))
}

fn parse_key<'a>(stored: &mut &'a [u8]) -> Result<&'a [u8], TryGetError> {
    let length = stored.try_get_u32_le()? as usize;
    stored.split_off(..length).ok_or(TryGetError { requested: length, available: stored.len() })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::tables::schema::CHANGES;

    fn stored(change: &Change) -> TableBatch {
        let mut batch = TableBatch::default();
        ChangeWriter::default().put(&mut batch, CHANGES, 7, change);
        batch
    }

    #[test]
    fn a_change_round_trips_and_a_truncated_or_unknown_record_is_an_error() {
        let item = Item { value: "value".into(), version: 3, create_revision: 5, mod_revision: 9, session: None };
        let ephemeral = Item { session: Some(SessionId(u128::MAX - 7)), ..item.clone() };
        for item in [Some(item), Some(ephemeral), None] {
            let change = Change { revision: 9, key: "key".into(), item };
            let batch = stored(&change);
            let [(CHANGES, key, Some(record))] = &batch.changes[..] else { panic!("{batch:?}") };
            assert_eq!(number_in(key).unwrap(), 7);
            let parsed = StoredChange::parse(7, record).unwrap();
            assert_eq!((parsed.revision, parsed.key), (9, b"key".as_ref()));
            assert_eq!(parsed.item.is_some(), change.item.is_some());
            if let (Some(parsed), Some(item)) = (parsed.item, &change.item) {
                assert_eq!((parsed.version, parsed.create_revision, parsed.session), (3, 5, item.session));
                assert!(matches!(parsed.value, StoredValue::Inline(b"value")));
            }
            let key_end = record.len() - change.item.as_ref().map_or(0, |item| item.value.len());
            for length in 0..key_end {
                assert!(StoredChange::parse(7, &record[..length]).is_err(), "{length} bytes were decoded");
            }
            let unknown = [&[EPHEMERAL + 1], &record[1..]].concat();
            assert!(matches!(StoredChange::parse(7, &unknown), Err(KvError::Damaged { .. })));
        }
    }

    #[test]
    fn a_long_value_has_a_record_of_its_own() {
        let value = vec![b'x'; INLINE_VALUE_BYTES_MAX + 1];
        let item = Item { value: value.clone().into(), version: 1, create_revision: 1, mod_revision: 1, session: None };
        let batch = stored(&Change { revision: 1, key: "k".into(), item: Some(item) });
        let [(VALUES, _, Some(long)), (CHANGES, _, Some(record))] = &batch.changes[..] else { panic!("{batch:?}") };
        assert_eq!(long, &value);
        let found = StoredChange::parse(7, record).unwrap().item.unwrap().value;
        assert!(matches!(found, StoredValue::Long { .. }) && record.len() < 100);
        assert_eq!((found.len(), found.hash()), (value.len(), XxHash3_64::oneshot(&value)));
    }
}
