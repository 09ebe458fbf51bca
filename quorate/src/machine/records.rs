//! The ordered records of a state machine on disk.
//!
//! ```text
//!   key ──▶ the record's hash and the context's version (12 bytes), the encoded value          "hash" ──▶ `Sum`
//! ```
//!
//! Each record stores its hash, because another build may have written it, and may have used another type.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use consensus_api::{StoreError, TableBatch, TableRead, Tables, codec};
use self_cell::self_cell;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::format::Format;
use super::shape::shape_of;
use super::state_hash::INCOMPARABLE;
use super::tables::{RECORDS, STATE};
use super::{BoxError, MachineError, encoding, fingerprint};

const HASH_KEY: &[u8] = b"hash";
/// Older tables have shapes of another hash function under "shapes".
const SHAPES_KEY: &[u8] = b"record-shapes";
const HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();

type BoxedView<'a> = Box<dyn TableRead + 'a>;

self_cell!(
    struct View {
        owner: Arc<dyn Tables>,
        #[covariant]
        dependent: BoxedView,
    }
);

/// The sum of the hashes of the records that were written since the context's version last rose.
///
/// During an upgrade, one node writes a record with the old type, and another with the new type. Their hashes differ even
/// after both run the new build. So a sum is comparable only if this build's version has written all its records. All
/// nodes begin a new sum with the command that completes the upgrade.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Sum {
    hash: u64,
    context_version: u32,
    /// The lowest and the highest version of the builds that have written the records.
    writers: Option<(u32, u32)>,
}

impl Sum {
    /// Returns what a stored record contributes.
    fn share_of(&self, mut stored: &[u8]) -> u64 {
        let (hash, version) = (stored.try_get_u64_le().unwrap_or(0), stored.try_get_u32_le());
        if version == Ok(self.context_version) { hash } else { 0 }
    }
}

/// The changes that the tables do not have yet, and the sum including these changes.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// `None` deletes a record.
    records: BTreeMap<Vec<u8>, Option<Bytes>>,
    sum: Sum,
    /// The version of this build.
    version: u32,
    /// The format of the entry that is being applied.
    format: Format,
    /// The [shape](super::shape) of each type that this version has put, and the types that this process has compared.
    shapes: BTreeMap<String, u64>,
    checked_types: BTreeSet<&'static str>,
    has_new_shapes: bool,
}

impl Changes {
    /// Returns the changes of blank tables.
    pub(super) fn new(version: u32) -> Changes {
        Changes { version, ..Changes::default() }
    }

    pub(super) fn load(tables: &dyn Tables, version: u32) -> Result<Changes, BoxError> {
        let sum = tables.get(STATE, HASH_KEY)?.map(|stored| codec::decode(&stored)).transpose()?;
        let shapes = tables.get(STATE, SHAPES_KEY)?.map(|stored| codec::decode::<(u32, _)>(&stored)).transpose()?;
        let (_, shapes) = shapes.filter(|(written_by, _)| *written_by == version).unwrap_or_default();
        Ok(Changes { sum: sum.unwrap_or_default(), shapes, ..Changes::new(version) })
    }

    /// Call it before each command.
    pub(super) fn enter(&mut self, context_version: u32, format: Format) {
        self.format = format;
        if context_version != self.sum.context_version {
            self.sum = Sum { context_version, ..Sum::default() };
        }
    }

    fn check_type<V: DeserializeOwned>(&mut self) -> Result<(), MachineError> {
        let what = std::any::type_name::<V>();
        if !self.checked_types.insert(what) {
            return Ok(());
        }
        let shape = shape_of::<V>();
        self.has_new_shapes |= !self.shapes.contains_key(what);
        if *self.shapes.entry(what.into()).or_insert(shape) != shape {
            return Err(MachineError::VersionNotRaised { what, version: self.version });
        }
        Ok(())
    }

    pub(super) fn hash(&self) -> u64 {
        let is_comparable = self.sum.writers.is_none_or(|writers| writers == (self.version, self.version));
        if is_comparable { self.sum.hash } else { INCOMPARABLE }
    }

    pub(super) fn has_new_shapes(&self) -> bool {
        self.has_new_shapes
    }

    pub(super) fn move_to(&mut self, batch: &mut TableBatch) {
        batch
            .changes
            .extend(std::mem::take(&mut self.records).into_iter().map(|(key, value)| (RECORDS, key.into(), value)));
        if std::mem::take(&mut self.has_new_shapes) {
            let shapes = codec::encode(&(self.version, &self.shapes));
            batch.put(STATE, SHAPES_KEY, shapes.unwrap_or_else(|error| unreachable!("{error}")));
        }
        batch.put(STATE, HASH_KEY, codec::encode(&self.sum).unwrap_or_else(|error| unreachable!("{error}")));
    }
}

/// The state of an [`OnDiskStateMachine`](super::OnDiskStateMachine): serde values, ordered by the bytes of their keys.
///
/// Every method may wait for the disk. Each fails if the disk fails, or if a value is not of the requested type.
pub struct Records {
    view: View,
    changes: Changes,
    /// The first failure that only this node has. If `apply` ignored it, this node would continue with another state than the others.
    failure: RefCell<Option<String>>,
}

impl Records {
    pub(super) fn new(tables: Arc<dyn Tables>, changes: Changes) -> Records {
        Records { view: View::new(tables, |tables| tables.view()), changes, failure: RefCell::default() }
    }

    pub(super) fn into_changes(self) -> Result<Changes, StoreError> {
        self.failure.into_inner().map_or(Ok(self.changes), |failure| Err(StoreError::fatal(failure)))
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get<V: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, StoreError> {
        let key = key.as_ref();
        self.stored(key)?.map(|stored| decode(key, &stored)).transpose()
    }

    /// Returns the first `limit` records whose keys begin with `prefix` and are not below `start`, in the order of their
    /// keys.
    pub fn list<V: DeserializeOwned>(
        &self,
        prefix: impl AsRef<[u8]>,
        start: impl AsRef<[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, V)>, StoreError> {
        let found = self.list_stored(prefix.as_ref(), start.as_ref().max(prefix.as_ref()), limit)?;
        found.into_iter().take(limit).map(|(key, stored)| decode(&key, &stored).map(|value| (key, value))).collect()
    }

    /// Sets the value of a key. Fails, and changes nothing, if the type does not decode this value as it has encoded it.
    pub fn put<V: Serialize + DeserializeOwned>(&mut self, key: impl AsRef<[u8]>, value: &V) -> Result<(), StoreError> {
        let key = key.as_ref();
        let checked = self.changes.check_type::<V>();
        self.note_failure(checked.map_err(StoreError::from))?;
        let hash = XxHash3_64::oneshot_with_seed(fingerprint(value).map_err(invalid(key))?, key);
        let Changes { sum, version, format, .. } = &mut self.changes;
        let encoded = encoding::encode_record(value, *format).map_err(invalid(key))?;
        let (lowest, highest) = sum.writers.unwrap_or((*version, *version));
        sum.writers = Some((lowest.min(*version), highest.max(*version)));
        let stored = [&hash.to_le_bytes()[..], &sum.context_version.to_le_bytes(), &encoded].concat();
        self.replace(key, Some(stored.into())).map(drop)
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        self.replace(key.as_ref(), None)
    }

    fn replace(&mut self, key: &[u8], stored: Option<Bytes>) -> Result<bool, StoreError> {
        let before = self.stored(key)?;
        let sum = &mut self.changes.sum;
        let [removed, added] =
            [&before, &stored].map(|record| record.as_deref().map_or(0, |record| sum.share_of(record)));
        sum.hash = sum.hash.wrapping_sub(removed).wrapping_add(added);
        self.changes.records.insert(key.to_vec(), stored);
        Ok(before.is_some())
    }

    fn stored(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes.records.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.note_failure(self.view.borrow_dependent().get(RECORDS, key)),
        }
    }

    /// Returns up to `limit` changed records, and as many unchanged records.
    fn list_stored(&self, prefix: &[u8], start: &[u8], limit: usize) -> Result<BTreeMap<Vec<u8>, Bytes>, StoreError> {
        let (changes, mut found) = (&self.changes.records, BTreeMap::new());
        // Without an end, the store would step over the deleted keys behind the prefix.
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|at| [&prefix[..at], &[prefix[at] + 1]].concat());
        self.note_failure(self.view.borrow_dependent().scan(RECORDS, start, end.as_deref(), &mut |key, stored| {
            if !changes.contains_key(key) {
                found.insert(key.to_vec(), Bytes::copy_from_slice(stored));
            }
            if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        }))?;
        let changed = changes.range(start.to_vec()..).take_while(|(key, _)| key.starts_with(prefix));
        found.extend(changed.filter_map(|(key, stored)| Some((key.clone(), stored.clone()?))).take(limit));
        Ok(found)
    }

    fn note_failure<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|error| _ = self.failure.borrow_mut().get_or_insert_with(|| error.to_string()))
    }
}

impl std::fmt::Debug for Records {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Records").finish_non_exhaustive()
    }
}

fn decode<V: DeserializeOwned>(key: &[u8], stored: &[u8]) -> Result<V, StoreError> {
    encoding::decode(stored.get(HEADER_BYTES..).unwrap_or_default()).map_err(invalid(key))
}

fn invalid(key: &[u8]) -> impl FnOnce(BoxError) -> StoreError {
    |source| MachineError::InvalidRecord { key: key.to_vec(), source }.into()
}
