//! The current state with the changes of one command on top. The changes are kept if the command succeeds, and
//! discarded if it is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::Data;
use kv_api::{Change, Item, KeyRange, SessionId};
use parking_lot::MutexGuard;
use twox_hash::XxHash3_64;

use crate::error::KvError;
use crate::sessions::Sessions;
use crate::state::derived::DerivedItem;
use crate::state::owner::Owner;
use crate::state::scan::Located;
use crate::state::scan::{Page, ScanLimits};
use crate::state::store::ReadError;
use crate::state::store::Store;
use crate::state::{IndexedItem, State};
use crate::tables::record::change_bytes;

/// The maximum number of changes in a revision for which the engine's thread may wait. Each change takes about a
/// microsecond.
pub(crate) const SHORT_WRITE_CHANGES_MAX: usize = 256;

/// The metadata of an item, which is all that most commands need. The value may be on disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ItemMeta {
    pub(crate) version: u64,
    pub(crate) create_revision: u64,
    pub(crate) mod_revision: u64,
    pub(crate) owner: Option<Owner>,
}

impl From<&Item> for ItemMeta {
    fn from(item: &Item) -> ItemMeta {
        let Item { version, create_revision, mod_revision, .. } = *item;
        ItemMeta { version, create_revision, mod_revision, owner: Owner::of(item) }
    }
}

impl From<&IndexedItem> for ItemMeta {
    fn from(indexed: &IndexedItem) -> ItemMeta {
        let IndexedItem { version, create_revision, mod_revision, .. } = *indexed;
        ItemMeta { version, create_revision, mod_revision, owner: indexed.owner() }
    }
}

/// A change made by the current command. Only an mvcc command may change a key twice.
struct Staged {
    key: Bytes,
    /// The owner of the key before the change.
    before: Option<Owner>,
    /// `None` deletes the key.
    item: Option<Item>,
    value_hash: u64,
    /// If this is set, `item` lacks its value.
    derived: Option<Arc<DerivedItem>>,
}

impl Staged {
    fn located(&self) -> Option<Located> {
        self.derived.clone().map(Located::Derived).or_else(|| self.item.clone().map(Located::Here))
    }

    fn value_bytes(&self) -> usize {
        match &self.derived {
            Some(derived) => derived.indexed.value_bytes(),
            None => self.item.as_ref().map_or(0, |item| item.value.len()),
        }
    }

    fn after(&self) -> Option<Owner> {
        self.item.as_ref().and_then(Owner::of)
    }
}

/// The deletion of all keys of a range. It does not list the keys, because they may be a million.
struct StagedRange {
    keys: KeyRange,
    count: usize,
    /// The number of staged changes that precede it.
    after: usize,
}

/// A key that a session or a lease has gained or lost.
struct OwnerChange {
    key: Bytes,
    before: Option<Owner>,
    after: Option<Owner>,
}

pub(crate) struct Overlay<'a> {
    store: &'a Store,
    /// The staged changes. A list is faster than a map here: nearly every command stages one key, and a transaction
    /// stages only its few operations. Ending a session stages more keys, but reads none of them. An mvcc command reads
    /// through `index`.
    staged: Vec<Staged>,
    ranges: Vec<StagedRange>,
    /// The position of each key's last change among the first `indexed` of `staged`, or `None` if a range has deleted it.
    index: BTreeMap<Bytes, Option<usize>>,
    indexed: usize,
    /// The size of all changes that were kept.
    kept_bytes: usize,
    /// How many more bytes of stored values the changes may hold; see [`Overlay::limit_copy`].
    copy_bytes_left: usize,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(store: &'a Store) -> Overlay<'a> {
        Overlay {
            store,
            staged: Vec::new(),
            ranges: Vec::new(),
            index: BTreeMap::new(),
            indexed: 0,
            kept_bytes: 0,
            copy_bytes_left: 0,
        }
    }

    /// Lets the changes hold this many bytes that they have copied from stored values.
    pub(crate) fn with_copy_bytes_max(self, bytes_max: usize) -> Overlay<'a> {
        Overlay { copy_bytes_left: bytes_max, ..self }
    }

    pub(crate) fn store(&self) -> &'a Store {
        self.store
    }

    /// Builds the index for [`Overlay::is_staged`] and [`Overlay::staged_in`]. A command pays for the index only if it
    /// reads after it has written.
    pub(crate) fn index_staged(&mut self) {
        self.index.extend((self.indexed..self.staged.len()).map(|at| (self.staged[at].key.clone(), Some(at))));
        self.indexed = self.staged.len();
    }

    pub(crate) fn is_staged(&self, key: &[u8]) -> bool {
        self.index.contains_key(key) || self.ranges.iter().any(|range| range.keys.contains(key))
    }

    /// Returns the parts of `keys` that the staged ranges have deleted. The parts are disjoint, and in order.
    pub(crate) fn deleted_parts(&self, keys: &KeyRange) -> Vec<KeyRange> {
        let mut ranges = Vec::from_iter(self.ranges.iter().map(|range| &range.keys));
        ranges.sort_unstable_by_key(|range| &range.start.0);
        let (mut parts, mut from) = (Vec::new(), &keys.start.0);
        for range in ranges {
            let end = range.end.iter().chain(&keys.end).min_by_key(|end| &end.0);
            parts.push(KeyRange { start: from.max(&range.start.0).clone().into(), end: end.cloned() });
            let Some(end) = end else { break };
            from = from.max(&end.0);
        }
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// Returns the last staged change of each key in the range, except for keys that only a staged range has changed.
    pub(crate) fn staged_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, Option<Located>)> {
        assert_eq!(self.indexed, self.staged.len(), "the staged changes are not indexed");
        let in_range = self.index.range::<Bytes, _>(&range.start.0..).take_while(|(key, _)| range.contains(key));
        in_range.map(|(key, at)| (key, at.and_then(|at| self.staged[at].located())))
    }

    fn clear_index(&mut self) {
        if std::mem::take(&mut self.indexed) > 0 {
            self.index.clear();
        }
    }

    fn staged(&self, key: &[u8]) -> Option<&Staged> {
        self.staged.iter().find(|staged| *staged.key == *key)
    }

    /// Returns the key's item without its value.
    pub(crate) fn meta(&self, key: &[u8]) -> Option<ItemMeta> {
        match self.staged(key) {
            Some(staged) => staged.item.as_ref().map(ItemMeta::from),
            None => self.store.read().get(key).as_ref().map(ItemMeta::from),
        }
    }

    /// Returns the length of the key's value without reading it, or zero if the key does not exist.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> usize {
        match self.staged(key) {
            Some(staged) => staged.value_bytes(),
            None => self.store.read().get(key).as_ref().map_or(0, IndexedItem::value_bytes),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Item>, KvError> {
        match self.staged(key) {
            Some(staged) => {
                staged.located().map(|item| self.store.fetch(key, item)).transpose().map_err(ReadError::into_failure)
            }
            None => self.store.get(key),
        }
    }

    /// Stages a put at `revision`, and returns the key's new version. `before` is the current item of the key.
    pub(crate) fn stage_put(
        &mut self,
        key: Bytes,
        before: Option<ItemMeta>,
        value: Data,
        owner: Option<Owner>,
        revision: u64,
    ) -> u64 {
        let (version, create_revision) = before.map_or((1, revision), |item| (item.version + 1, item.create_revision));
        let (value_hash, session) = (XxHash3_64::oneshot(&value), owner.map(Owner::to_stored));
        let item = Item { value, version, create_revision, mod_revision: revision, session };
        self.staged.push(Staged {
            key,
            before: before.and_then(|item| item.owner),
            item: Some(item),
            value_hash,
            derived: None,
        });
        version
    }

    /// Accounts for the last staged put, whose value begins with the key's current value. Once the changes hold too many
    /// such copies, the put becomes a [derived item](crate::state::derived).
    pub(crate) fn limit_copy(&mut self) {
        let Some(Staged { key, item: Some(item), value_hash, derived, .. }) = self.staged.last_mut() else {
            unreachable!("no put is staged")
        };
        let Some(base) = self.store.read().get(key) else { unreachable!("a put has copied a missing value") };
        if let Some(left) = self.copy_bytes_left.checked_sub(base.value_bytes()) {
            self.copy_bytes_left = left;
            return;
        }
        let value = std::mem::take(&mut item.value);
        let indexed = IndexedItem::new(0, key, item, *value_hash, value.len());
        *derived = Some(Arc::new(DerivedItem { indexed, base, suffix: value[base.value_bytes()..].to_vec().into() }));
    }

    /// Stages the deletion of an existing key that belongs to `owner`.
    pub(crate) fn stage_delete(&mut self, key: Bytes, owner: Option<Owner>) {
        self.staged.push(Staged { key, before: owner, item: None, value_hash: 0, derived: None });
    }

    /// Stages the deletion of a range that has `count` keys, including the staged keys, which must be indexed.
    pub(crate) fn stage_delete_range(&mut self, keys: KeyRange, count: usize) {
        let staged = self.index.range_mut::<Bytes, _>(&keys.start.0..).take_while(|(key, _)| keys.contains(key));
        staged.for_each(|(_, at)| *at = None);
        if count > 0 {
            self.ranges.push(StagedRange { keys, count, after: self.staged.len() });
        }
    }

    /// Returns whether the command has changed anything.
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty() || !self.ranges.is_empty()
    }

    /// Returns the net change in the number of keys that the session owns.
    pub(crate) fn staged_keys(&self, session: SessionId) -> i64 {
        let of = |owner: Option<Owner>| i64::from(owner == Some(Owner::Session(session)));
        self.staged.iter().map(|staged| of(staged.after()) - of(staged.before)).sum()
    }

    /// Keeps the changes of the command, which has succeeded at `revision`. Readers see all of them at once.
    pub(crate) fn keep_staged(&mut self, revision: u64, sessions: &mut MutexGuard<'_, Sessions>) {
        if !self.has_staged() {
            return;
        }
        self.clear_index();
        let store = self.store;
        let moves =
            if self.staged.len() + self.ranges.iter().map(|it| it.count).sum::<usize>() > SHORT_WRITE_CHANGES_MAX {
                MutexGuard::unlocked(sessions, || store.write_long(|state| self.push_staged(state, revision)))
            } else {
                self.push_staged(&mut store.write(), revision)
            };
        for OwnerChange { key, before, after } in moves {
            before.into_iter().for_each(|owner| sessions.remove_key(owner, &key));
            after.into_iter().for_each(|owner| _ = sessions.add_key(owner, &key));
        }
    }

    fn push_staged(&mut self, state: &mut State, revision: u64) -> Vec<OwnerChange> {
        let mut moves = Vec::new();
        let mut ranges = self.ranges.drain(..).peekable();
        for (at, staged) in self.staged.drain(..).enumerate() {
            while let Some(range) = ranges.next_if(|range| range.after == at) {
                self.kept_bytes += delete_range(state, &range, revision, &mut moves);
            }
            let (before, after) = (staged.before, staged.after());
            self.kept_bytes += change_bytes(&staged.key, staged.value_bytes());
            let Staged { key, item, value_hash, derived, .. } = staged;
            if before != after {
                moves.push(OwnerChange { key: key.clone(), before, after });
            }
            match derived {
                Some(derived) => state.push_derived(&key, derived),
                None => state.push(Change { revision, key: key.into(), item }, value_hash),
            }
        }
        self.kept_bytes += ranges.map(|range| delete_range(state, &range, revision, &mut moves)).sum::<usize>();
        moves
    }

    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Discards the changes of the command, which was rejected.
    pub(crate) fn discard_staged(&mut self) {
        self.staged.clear();
        self.ranges.clear();
        self.clear_index();
    }

    /// Returns the first items of the range, including staged changes.
    pub(crate) fn scan(&self, range: &KeyRange, limits: ScanLimits) -> Result<Page, KvError> {
        let in_range = self.staged.iter().filter(|staged| range.contains(&staged.key));
        let mut changed: Vec<_> = in_range.map(|staged| (&staged.key, staged.located())).collect();
        changed.sort_unstable_by_key(|(key, _)| *key);
        Ok(self.store.scan(range, limits, &changed)?.0)
    }
}

/// Deletes the keys of a range in their order. Returns the size of the changes.
fn delete_range(state: &mut State, range: &StagedRange, revision: u64, moves: &mut Vec<OwnerChange>) -> usize {
    let mut bytes = 0;
    state.push_range_deletion(revision, (&range.keys, range.count), |key, owner| {
        bytes += change_bytes(key, 0);
        moves.extend(owner.map(|_| OwnerChange { key: Bytes::copy_from_slice(key), before: owner, after: None }));
    });
    bytes
}
