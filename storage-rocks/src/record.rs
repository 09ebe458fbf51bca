//! Keys and values in the log's database.
//!
//! ```text
//!   default    "batch"                  BatchMark
//!              "stamp"                  see identity
//!              "base"                   (store, LogId)
//!              "hard"                   (store, bytes)
//!              "runs"                   (store, bytes)             the stores' histories
//!              "seen"                   (store, bytes)             their latest stamp
//!              "slot" index             (store, index, bytes)      a slot state
//!   entries    last index               (store, Record)            numbers are big endian: keys sort by index
//!                                       or 0xff, (store, Locator)  for a record of at least 1 KiB
//! ```
//!
//! A [`Record`] is an entry or a run of no-ops. Its key is its last index, so a seek finds the record of any index.
//!
//! A checksum cannot detect a misplaced record, such as a block written to the wrong sector or a file copied from
//! another node. So each record contains its store's id and its index, which are checked when it is read.

use bytes::Bytes;
use consensus_api::{Data, LogIndex, Record, StoreId, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::StorageError;

/// The key of the [`BatchMark`]. It is the first record of every batch, where [`wal`](crate::wal) looks for it.
pub(crate) const BATCH_KEY: &[u8] = b"batch";
/// The key of the [identity](crate::identity).
pub(crate) const IDENT_KEY: &[u8] = b"stamp";
pub(crate) const BASE_KEY: &[u8] = b"base";
pub(crate) const HARD_STATE_KEY: &[u8] = b"hard";
/// The keys of the two parts of a [`HistoryUpdate`](consensus_api::HistoryUpdate).
pub(crate) const RUNS_KEY: &[u8] = b"runs";
pub(crate) const STAMP_KEY: &[u8] = b"seen";
const SLOT_STATE_PREFIX: &[u8] = b"slot";
/// A record of at least this size is stored only in the write-ahead log. A run of no-ops is always smaller.
pub(crate) const LOCATED_BYTES_MIN: usize = 1 << 10;
/// The first byte of a stored [`Locator`]. A record begins with the version of the codec instead.
pub(crate) const LOCATOR_TAG: u8 = 0xff;

/// The record that every batch begins with. Each mark overwrites the previous mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchMark {
    /// The batch's number, which increases by one with each batch, even across restarts.
    pub(crate) number: u64,
    /// The last batch that was known to be synced when this batch was written.
    pub(crate) synced: u64,
    /// The commit index that was known when this batch was written.
    pub(crate) commit: LogIndex,
}

/// The place of a record with one entry in the [archive](crate::archive).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Locator {
    pub(crate) index: LogIndex,
    /// The number of the batch that contains the record.
    pub(crate) batch: u64,
    /// The offset of the record within the batch.
    pub(crate) offset: usize,
    pub(crate) bytes: usize,
    /// The record's first bytes. They include its checksum, which distinguishes it from other records of this index.
    pub(crate) header: [u8; codec::HEADER_BYTES],
}

/// A value of the `entries` column family.
pub(crate) enum Stored {
    Record(Record),
    Locator(Locator),
}

impl Stored {
    /// Decodes the value found under `key`, and checks that it belongs there.
    pub(crate) fn decode(store: StoreId, key: &[u8], bytes: &[u8]) -> Result<Stored, StorageError> {
        let Some(bytes) = bytes.strip_prefix(&[LOCATOR_TAG]) else {
            return decode_record(store, key, bytes).map(Stored::Record);
        };
        decode_under(store, key, bytes, |locator: &Locator| locator.index).map(Stored::Locator)
    }

    pub(crate) fn first_index(&self) -> LogIndex {
        match self {
            Stored::Record(record) => record.first().index,
            Stored::Locator(locator) => locator.index,
        }
    }
}

pub(crate) fn entry_key(index: LogIndex) -> [u8; 8] {
    index.0.to_be_bytes()
}

/// Returns the smallest key above the entry's key.
pub(crate) fn key_after(index: LogIndex) -> Vec<u8> {
    [&entry_key(index)[..], &[0]].concat()
}

pub(crate) fn slot_state_key(index: LogIndex) -> Vec<u8> {
    [SLOT_STATE_PREFIX, &entry_key(index)[..]].concat()
}

/// Decodes the slot state found under `key`, and checks that it belongs there.
pub(crate) fn decode_slot_state(store: StoreId, key: &[u8], bytes: &[u8]) -> Result<Bytes, StorageError> {
    let what = format!("the state of slot {} of the log", key_index(key));
    let (index, state): (LogIndex, Data) = decode_value(store, &what, bytes)?;
    if key != slot_state_key(index).as_slice() {
        return Err(StorageError::MisplacedRecord { what, found: format!("the state of slot {index}") });
    }
    Ok(state.0)
}

/// Decodes a record, and checks that it belongs to `store`.
pub(crate) fn decode_value<T: DeserializeOwned>(store: StoreId, what: &str, bytes: &[u8]) -> Result<T, StorageError> {
    let (owner, value): (StoreId, T) = decode(what, bytes)?;
    if owner != store {
        let found = format!("a record of store {owner}");
        return Err(StorageError::MisplacedRecord { what: what.to_owned(), found });
    }
    Ok(value)
}

/// Returns the index in the key of an entry or of a slot state.
pub(crate) fn key_index(key: &[u8]) -> LogIndex {
    key.last_chunk().map_or(LogIndex::ZERO, |index| LogIndex(u64::from_be_bytes(*index)))
}

/// Decodes the record of entries found under `key`, and checks that it belongs there.
pub(crate) fn decode_record(store: StoreId, key: &[u8], bytes: &[u8]) -> Result<Record, StorageError> {
    decode_under(store, key, bytes, Record::last_index)
}

fn decode_under<T: DeserializeOwned>(
    store: StoreId,
    key: &[u8],
    bytes: &[u8],
    last_index: impl Fn(&T) -> LogIndex,
) -> Result<T, StorageError> {
    let index = key_index(key);
    let what = || format!("entry {index} of the log");
    let (owner, record): (StoreId, T) =
        codec::decode(bytes).map_err(|source| StorageError::DamagedRecord { what: what(), source })?;
    if owner != store || last_index(&record) != index || key != entry_key(index) {
        let found = format!("entry {} of store {owner}", last_index(&record));
        return Err(StorageError::MisplacedRecord { what: what(), found });
    }
    Ok(record)
}

/// Decodes a value that is stored without a store id.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, StorageError> {
    codec::decode(bytes).map_err(|source| StorageError::DamagedRecord { what: what.to_owned(), source })
}

/// Replaces the content of `buffer` by the encoded `value`.
pub(crate) fn encode<T: Serialize>(
    what: impl FnOnce() -> String,
    value: &T,
    buffer: &mut Vec<u8>,
) -> Result<(), StorageError> {
    buffer.clear();
    codec::encode_into(value, buffer).map_err(|source| StorageError::NotEncodable { what: what(), source })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use consensus_api::{Ballot, Entry, LogTime, NodeId, Payload};

    use super::*;

    const HERE: StoreId = StoreId(7);

    fn encoded(owner: StoreId, index: u64) -> Vec<u8> {
        let ballot = Ballot::new(1, NodeId(1));
        let entry = Entry { index: LogIndex(index), ballot, log_time: LogTime::default(), payload: Payload::Noop };
        let mut bytes = Vec::new();
        let record = consensus_api::records(&[entry.into()]).next().unwrap();
        encode(String::new, &(owner, record), &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_record_is_read_under_its_own_key() {
        let record = decode_record(HERE, &entry_key(LogIndex(5)), &encoded(HERE, 5)).unwrap();
        assert_eq!(record.first().index, LogIndex(5));
    }

    #[test]
    fn a_misplaced_record_is_rejected() {
        let key = entry_key(LogIndex(5));
        let misplaced = [encoded(HERE, 6), encoded(StoreId(8), 5)];
        for record in misplaced {
            assert!(matches!(decode_record(HERE, &key, &record), Err(StorageError::MisplacedRecord { .. })));
        }
    }

    #[test]
    fn a_misplaced_or_damaged_slot_state_is_rejected() {
        let mut bytes = Vec::new();
        encode(String::new, &(HERE, (LogIndex(5), Data::from("state"))), &mut bytes).unwrap();
        let read = |store, index, bytes: &[u8]| decode_slot_state(store, &slot_state_key(LogIndex(index)), bytes);
        assert_eq!(read(HERE, 5, &bytes).unwrap(), "state");
        for (store, index) in [(HERE, 6), (StoreId(8), 5)] {
            assert!(matches!(read(store, index, &bytes), Err(StorageError::MisplacedRecord { .. })));
        }
        *bytes.last_mut().unwrap() ^= 1;
        assert!(matches!(read(HERE, 5, &bytes), Err(StorageError::DamagedRecord { .. })));
    }

    #[test]
    fn keys_sort_by_index() {
        let keys = [0, 1, 255, 256, u64::MAX].map(|index| entry_key(LogIndex(index)));
        assert!(keys.is_sorted());
        assert!(key_after(LogIndex(u64::MAX)).as_slice() > keys[4].as_slice());
    }
}
