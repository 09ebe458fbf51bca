//! The stored format of a change, within a [block](super::block).
//!
//! ```text
//!   ┌──────┬──────────┬─────────────┬─────────┬─────────────────┬──────────────────┬────────────────────────────┐
//!   │ kind │ revision │ key: length │ version │ revision minus  │ session u128 LE, │ value: length, and then    │
//!   │ 1 B  │          │ and bytes   │         │ create_revision │ if ephemeral     │ its bytes or a hash u64 LE │
//!   └──────┴──────────┴─────────────┴─────────┴─────────────────┴──────────────────┴────────────────────────────┘
//!   a deletion ends after the key; numbers without a size are LEB128
//! ```
//!
//! A long value is stored in a separate table, under the number of its change: recovery reads all blocks, and must not
//! take longer because the values are large. The tables check the integrity of the bytes.

use bytes::{Buf, BufMut};
use kv_api::{Change, Item, SessionId};
use twox_hash::XxHash3_64;

use super::leb128;
use crate::error::KvError;

/// The maximum size of a value in a block. A longer value is stored in the table `values`.
const INLINE_VALUE_BYTES_MAX: usize = 4096;
/// The overhead that every byte limit charges for a change, on top of its key and value.
const CHANGE_BYTES: usize = 64;

const DELETED: u8 = 2;
const PERMANENT: u8 = 3;
const EPHEMERAL: u8 = 4;

/// A change as a block holds it.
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
pub fn change_bytes(key: &[u8], value_bytes: usize) -> usize {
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

pub(crate) fn length(bytes: usize) -> u32 {
    // The limits of keys and values are far lower.
    u32::try_from(bytes).unwrap_or_else(|_| unreachable!("a key or value has {bytes} bytes"))
}

/// Returns the key of a change number in the tables.
pub(crate) fn number_key(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Parses the change number in a key of the tables.
pub(crate) fn number_in(key: &[u8]) -> Result<u64, KvError> {
    key.try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| KvError::damaged("a stored change", "its key is not a change number"))
}

impl<'a> StoredChange<'a> {
    pub(crate) fn of(change: &'a Change) -> StoredChange<'a> {
        let item = change.item.as_ref().map(|item| {
            let Item { version, create_revision, session, .. } = *item;
            let value = match item.value.len() {
                bytes if is_long(bytes) => {
                    StoredValue::Long { bytes: length(bytes), hash: XxHash3_64::oneshot(&item.value) }
                }
                _ => StoredValue::Inline(&item.value),
            };
            StoredItem { version, create_revision, session, value }
        });
        StoredChange { revision: change.revision, key: &change.key, item }
    }

    /// Returns the length of the value, or zero for a deletion.
    pub(crate) fn value_bytes(&self) -> usize {
        self.item.map_or(0, |item| item.value.len())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.item.map_or(DELETED, |item| if item.session.is_some() { EPHEMERAL } else { PERMANENT }));
        leb128::put(self.revision, |byte| out.push(byte));
        leb128::put(self.key.len() as u64, |byte| out.push(byte));
        out.extend_from_slice(self.key);
        let Some(StoredItem { version, create_revision, session, value }) = self.item else { return };
        leb128::put(version, |byte| out.push(byte));
        leb128::put(self.revision.wrapping_sub(create_revision), |byte| out.push(byte));
        if let Some(session) = session {
            out.put_u128_le(session.0);
        }
        leb128::put(value.len() as u64, |byte| out.push(byte));
        match value {
            StoredValue::Inline(value) => out.extend_from_slice(value),
            StoredValue::Long { hash, .. } => out.put_u64_le(hash),
        }
    }

    /// Takes a change from the front of `stored`. Returns `None` if the bytes are not a change.
    #[inline]
    pub(super) fn take(stored: &mut &'a [u8]) -> Option<StoredChange<'a>> {
        let kind = *stored.split_off_first().filter(|kind| (DELETED..=EPHEMERAL).contains(kind))?;
        let revision = leb128::take(stored)?;
        let key_bytes = usize::try_from(leb128::take(stored)?).ok()?;
        let key = stored.split_off(..key_bytes)?;
        if kind == DELETED {
            return Some(StoredChange { revision, key, item: None });
        }
        let (version, create_revision) = (leb128::take(stored)?, revision.wrapping_sub(leb128::take(stored)?));
        let session = if kind == EPHEMERAL { Some(SessionId(stored.try_get_u128_le().ok()?)) } else { None };
        let value = match u32::try_from(leb128::take(stored)?).ok()? {
            bytes if is_long(bytes as usize) => StoredValue::Long { bytes, hash: stored.try_get_u64_le().ok()? },
            bytes => StoredValue::Inline(stored.split_off(..bytes as usize)?),
        };
        Some(StoredChange { revision, key, item: Some(StoredItem { version, create_revision, session, value }) })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn encoded(change: &Change) -> Vec<u8> {
        let mut out = Vec::new();
        StoredChange::of(change).encode(&mut out);
        out
    }

    #[test]
    fn a_change_round_trips_and_a_truncated_or_unknown_change_is_rejected() {
        let item = Item { value: "value".into(), version: 3, create_revision: 5, mod_revision: 999, session: None };
        let extreme = Item { version: u64::MAX, create_revision: u64::MAX, ..item.clone() };
        let ephemeral = Item { session: Some(SessionId(u128::MAX - 7)), ..item.clone() };
        for item in [Some(item), Some(extreme), Some(ephemeral), None] {
            let record = encoded(&Change { revision: 999, key: "key".into(), item: item.clone() });
            let mut rest = &record[..];
            let parsed = StoredChange::take(&mut rest).unwrap();
            assert_eq!((parsed.revision, parsed.key, rest.len()), (999, b"key".as_ref(), 0));
            assert!(parsed.item.is_none_or(|item| matches!(item.value, StoredValue::Inline(b"value"))));
            assert_eq!(parsed.item.map(|item| Item { value: "value".into(), ..item.without_value(999) }), item);
            for length in 0..record.len() {
                assert!(StoredChange::take(&mut &record[..length]).is_none(), "{length} bytes were decoded");
            }
            let unknown = [&[EPHEMERAL + 1], &record[1..]].concat();
            assert!(StoredChange::take(&mut &unknown[..]).is_none());
        }
    }

    #[test]
    fn a_long_value_is_stored_as_its_length_and_hash() {
        let value = vec![b'x'; INLINE_VALUE_BYTES_MAX + 1];
        let item = Item { value: value.clone().into(), version: 1, create_revision: 1, mod_revision: 1, session: None };
        let record = encoded(&Change { revision: 1, key: "k".into(), item: Some(item) });
        let found = StoredChange::take(&mut &record[..]).unwrap().item.unwrap().value;
        assert!(matches!(found, StoredValue::Long { .. }) && record.len() < 100);
        assert_eq!((found.len(), found.hash()), (value.len(), XxHash3_64::oneshot(&value)));
    }
}
