//! The in-memory state: the location of each key's current item, and the newest changes.
//!
//! ```text
//!   items     key → number of its last change, version, revisions      every key, so a miss never reads the tables
//!   recent    [ … │ … ]                                                the newest changes, with their values
//!                 └ changes from here on are not in the tables yet
//! ```

pub(crate) mod derived;
mod fetch;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod list_counts;
mod load;
pub(crate) mod owner;
pub(crate) mod recent;
pub(crate) mod scan;
pub(crate) mod store;
mod summary;
mod threads;
mod value_cache;
pub(crate) mod write_queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{AppliedMembership, LogTime, NodeId, TableRead};
use kv_api::mvcc::MemberAlarm;
use kv_api::{Change, Item, KeyRange};
use serde::{Deserialize, Serialize};

use self::derived::DerivedItem;
use self::history::blocks::{Blocks, BlocksUsage};
use self::history::change_log::{ChangeLog, Kind, Replaced, Segment};
use self::history::deletions::{Deletion, Deletions};
use self::history::retention::HistoryUsage;
use self::index::Index;
use self::index::index_key::IndexKey;
use self::load::{Loader, ScannedChange};
use self::owner::Owner;
use self::recent::{Chunk, Recent, RecentChange};
use crate::auth::AuthState;
use crate::error::KvError;
use crate::tables::block::Footprint;
use crate::tables::read;
use crate::tables::record::{change_bytes, item_hash, length};
use crate::tables::schema::{AUTH_KEY, HISTORY_KEY, MEMBERS_KEY, MVCC_KEY, PREVIOUS_KEY, Progress, RESTORED_KEY};

/// How far the key index has been built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexProgress {
    /// The number of stored changes that have been read. The tables hold at least one change for each key.
    pub changes_read: u64,
    /// The number of keys in the complete index.
    pub keys: u64,
}

/// Receives the progress of the index, possibly on another thread.
pub(crate) type ReportProgress<'a> = &'a (dyn Fn(IndexProgress) + Sync);

/// An item as the index holds it: without its value, but with the number of the change that has the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexedItem {
    /// The number of the change that wrote it.
    pub(crate) number: u64,
    pub(crate) version: u64,
    pub(crate) create_revision: u64,
    pub(crate) mod_revision: u64,
    /// See [`item_hash`].
    pub(crate) hash: u64,
    owner: Option<Owner>,
    value_bytes: u32,
}

impl IndexedItem {
    pub(crate) fn new(number: u64, key: &[u8], item: &Item, value_hash: u64, value_bytes: usize) -> IndexedItem {
        IndexedItem {
            number,
            version: item.version,
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            hash: item_hash(key, item, value_hash),
            owner: Owner::of(item),
            value_bytes: length(value_bytes),
        }
    }

    pub(crate) fn owner(&self) -> Option<Owner> {
        self.owner
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes as usize
    }

    /// Builds the item from the value that was read for it.
    pub(crate) fn with_value(&self, value: consensus_api::Data) -> Item {
        let IndexedItem { version, create_revision, mod_revision, .. } = *self;
        Item { value, version, create_revision, mod_revision, session: self.owner().map(Owner::to_stored) }
    }

    /// Returns the memory that the item's session or lease uses for its copy of the key.
    fn owned_bytes(&self, key: &[u8]) -> usize {
        self.owner.map_or(0, |_| owner::key_copy_bytes(key))
    }

    fn replaced(&self, key: &[u8]) -> Replaced {
        Replaced { number: self.number, footprint: Footprint::of(key, self.value_bytes()) }
    }
}

/// Replicated state that exists from the first mvcc command on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MvccState {
    /// The revision of the last compaction.
    pub(crate) compacted: Option<u64>,
    /// Whether revision 1 is the blank store, as in etcd, and so has no change.
    pub(crate) skips_first_revision: bool,
    /// The etcd client URL of each current member.
    pub(crate) client_urls: BTreeMap<NodeId, String>,
    /// The current members whose peer URL was given with `http`.
    pub(crate) http_peers: BTreeSet<NodeId>,
    pub(crate) alarms: BTreeSet<MemberAlarm>,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) revision: u64,
    /// The revision at which this cluster has continued after a restore, or zero.
    pub(crate) restored_at: u64,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) log_time: LogTime,
    pub(crate) membership: Option<AppliedMembership>,
    /// `None` until the first mvcc command.
    pub(crate) mvcc: Option<MvccState>,
    items: Index,
    /// The recently deleted keys. They are recorded from the first mvcc command on.
    pub(crate) deletions: Deletions,
    items_hash: u64,
    /// The size of the current items, as measured by [`change_bytes`].
    pub(crate) items_bytes: u64,
    /// The memory that sessions and leases use for the copies of their keys.
    owned_bytes: usize,
    /// All changes from [`State::recent_from`] on.
    recent: Recent,
    /// The progress record in the tables.
    written: Progress,
    /// The sizes of the blocks, as of the last batch.
    blocks: BlocksUsage,
    pub(crate) change_log: ChangeLog,
}

impl State {
    /// Reads the tables, which are at `progress`. Also returns the directory of their blocks.
    pub(crate) fn load(
        tables: &(impl TableRead + Sync + ?Sized),
        progress: &Progress,
        report: ReportProgress<'_>,
    ) -> Result<(State, Blocks), KvError> {
        let (state, blocks) = State::read_changes(tables, progress, report)?;
        let found = (state.change_log.next_number(), state.items.len() as u64, state.items_hash);
        let expected = (progress.changes + 1, progress.keys, progress.items_hash);
        if found != expected {
            let reason = format!(
                "the next change, the key count and the hash are {found:?}, but the progress record has {expected:?}"
            );
            return Err(KvError::damaged("the set of stored items", reason));
        }
        Ok((state, blocks))
    }

    fn read_changes(
        tables: &(impl TableRead + Sync + ?Sized),
        progress: &Progress,
        report: ReportProgress<'_>,
    ) -> Result<(State, Blocks), KvError> {
        let start = read::meta(tables, HISTORY_KEY)?.unwrap_or(Segment { number: 1, ..Segment::default() });
        let mut state = State {
            revision: progress.revision,
            restored_at: read::meta(tables, RESTORED_KEY)?.unwrap_or_default(),
            auth: Arc::new(read::meta(tables, AUTH_KEY)?.unwrap_or_default()),
            log_time: progress.log_time,
            membership: read::meta(tables, MEMBERS_KEY)?,
            mvcc: read::meta(tables, MVCC_KEY)?,
            items: Index::default(),
            deletions: Deletions::starting_at(start.number),
            items_hash: 0,
            items_bytes: 0,
            owned_bytes: 0,
            recent: Recent::starting_at(progress.changes + 1),
            written: *progress,
            blocks: BlocksUsage::default(),
            change_log: ChangeLog::starting_at(start),
        };
        if state.mvcc.is_some() {
            state.change_log.keep_previous();
        }
        let loader = Loader::new(tables, progress, report)?;
        let (mut restored, earlier_blocks) = loader.sort_before(start.number)?;
        let later_blocks = loader.visit_from(start.number, |ScannedChange { number, revision, key, indexed }| {
            if number < start.number {
                restored.push(number, key, indexed);
            } else {
                restored.move_into(&mut state);
                match indexed {
                    Some(indexed) => state.log_put(revision, key.as_bytes(), indexed),
                    None => {
                        let before = state.items.remove(key.as_bytes());
                        state.log_deletion(revision, key, before);
                    }
                }
            }
        })?;
        restored.move_into(&mut state);
        let mut blocks = Blocks::default();
        for (remaining, remaining_units, dropped_units) in earlier_blocks.into_iter().chain(later_blocks) {
            blocks.add(remaining, remaining_units, dropped_units);
        }
        state.blocks = blocks.usage();
        state.change_log.restore_previous_from(read::meta(tables, PREVIOUS_KEY)?);
        // An earlier deletion may have been linked to an older item than the item that it deleted.
        state.deletions.forget_before(state.change_log.previous_from(), usize::MAX);
        Ok((state, blocks))
    }

    /// Returns the mvcc state, and creates it on first use.
    pub(crate) fn use_mvcc(&mut self) -> &mut MvccState {
        self.change_log.keep_previous();
        self.mvcc.get_or_insert_default()
    }

    pub(crate) fn compacted(&self) -> Option<u64> {
        self.mvcc.as_ref()?.compacted
    }

    /// Returns the revision of the first change ever made.
    pub(crate) fn first_revision(&self) -> u64 {
        1 + u64::from(self.mvcc.as_ref().is_some_and(|mvcc| mvcc.skips_first_revision))
    }

    /// Returns the revision of the first segment of the change log that begins at `number` or later, or else the next
    /// revision.
    pub(crate) fn revision_from(&self, number: u64) -> u64 {
        self.change_log.revision_from(number).unwrap_or(self.revision + 1)
    }

    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|members| members.latest.contains(node))
    }

    /// Sets the members, and drops the URLs of former members.
    pub(crate) fn set_membership(&mut self, membership: Option<AppliedMembership>) {
        if let Some(mvcc) = &mut self.mvcc {
            let is_member = |node: &NodeId| membership.as_ref().is_some_and(|members| members.latest.contains(*node));
            mvcc.client_urls.retain(|node, _| is_member(node));
            mvcc.http_peers.retain(is_member);
        }
        self.membership = membership;
    }

    /// Makes a change visible. The caller hashes the value, before it locks the state.
    pub(crate) fn push(&mut self, change: Change, value_hash: u64) {
        let Change { revision, key, item } = &change;
        let Some(item) = item else {
            let before = self.items.remove(key);
            self.push_deletion(*revision, IndexKey::new(key), before);
            return;
        };
        let (number, bytes) = (self.change_log.next_number(), change_bytes(key, item.value.len()));
        self.log_put(*revision, key, IndexedItem::new(number, key, item, value_hash, item.value.len()));
        self.revision = *revision;
        self.recent.push_put(change, bytes);
    }

    /// Makes the put of a derived item visible.
    pub(crate) fn push_derived(&mut self, key: &[u8], mut item: Arc<DerivedItem>) {
        Arc::make_mut(&mut item).indexed.number = self.change_log.next_number();
        self.revision = item.indexed.mod_revision;
        self.log_put(self.revision, key, item.indexed);
        self.recent.push_derived(key, item);
    }

    /// Deletes the `count` keys of a range in their order, and passes each of them with its owner to `on_deleted`.
    pub(crate) fn push_range_deletion(
        &mut self,
        revision: u64,
        (range, count): (&KeyRange, usize),
        mut on_deleted: impl FnMut(&[u8], Option<Owner>),
    ) {
        assert_eq!(self.items.count(range), count, "a range has changed since its deletion was staged");
        // Otherwise large lists would be copied as they grow.
        self.recent.reserve(count);
        self.deletions.reserve(count);
        let rest = self.items.len() - count;
        while self.items.len() > rest {
            for (key, before) in self.items.remove_first(range, self.items.len() - rest) {
                on_deleted(key.as_bytes(), before.owner);
                self.push_deletion(revision, key, Some(before));
            }
        }
    }

    /// Makes the deletion of a key visible that has left the index. The history keeps one copy of the key instead.
    fn push_deletion(&mut self, revision: u64, key: IndexKey, before: Option<IndexedItem>) {
        self.revision = revision;
        self.recent.push_deletion(revision, key.clone());
        self.log_deletion(revision, key, before);
    }

    /// Adds a put to the log, and its item to the index.
    fn log_put(&mut self, revision: u64, key: &[u8], indexed: IndexedItem) {
        let (bytes, footprint) = (change_bytes(key, indexed.value_bytes()), Footprint::of(key, indexed.value_bytes()));
        let replaced = self.replace(key, indexed).map(|before| before.replaced(key));
        self.change_log.push(revision, bytes, Kind::Put(footprint), replaced);
    }

    /// Adds a deletion to the log. `before` is the item that has left the index.
    fn log_deletion(&mut self, revision: u64, key: IndexKey, before: Option<IndexedItem>) {
        let (number, bytes) = (self.change_log.next_number(), key.as_bytes());
        before.iter().for_each(|before| self.subtract_from_totals(bytes, before));
        let (kind, replaced) = (Kind::Deletion(Footprint::of(bytes, 0)), before.map(|before| before.replaced(bytes)));
        self.change_log.push(revision, change_bytes(bytes, 0), kind, replaced);
        match before.filter(|_| self.mvcc.is_some()) {
            Some(IndexedItem { create_revision, .. }) => {
                self.deletions.push(Deletion { key, number, create_revision }, self.change_log.previous_from());
            }
            None => self.deletions.skip(number),
        }
    }

    /// Evicts the history that the node need not keep, but no change from the number `keep_from` on.
    pub(crate) fn trim_history(&mut self, keep_from: u64, is_space_low: bool) {
        /// Readers wait while deletions are forgotten.
        const FORGOTTEN_MAX: usize = 1024;
        let (compacted, deletions_bytes) = (self.compacted(), self.deletions.memory_bytes());
        self.change_log.retain_young(self.log_time, compacted, is_space_low, deletions_bytes);
        self.change_log.trim(keep_from);
        self.deletions.forget_before(self.change_log.previous_from(), FORGOTTEN_MAX);
    }

    /// Returns the extent of the history, regardless of compactions. Its memory includes the deleted keys.
    pub(crate) fn history_usage(&self) -> HistoryUsage {
        let usage = self.change_log.usage();
        HistoryUsage { memory_bytes: usage.memory_bytes + self.deletions.memory_bytes() as u64, ..usage }
    }

    /// Returns the size of the changes from the last compaction on, in whole segments.
    pub(crate) fn uncompacted_bytes(&self) -> u64 {
        let first = self.compacted().and_then(|revision| self.change_log.segment_of(revision));
        self.change_log.end_bytes() - first.unwrap_or(self.change_log.start()).bytes_before
    }

    /// Adds an item to the hash and the size of all items.
    fn add_to_totals(&mut self, key: &[u8], indexed: &IndexedItem) {
        self.items_hash = self.items_hash.wrapping_add(indexed.hash);
        self.items_bytes += change_bytes(key, indexed.value_bytes()) as u64;
        self.owned_bytes += indexed.owned_bytes(key);
    }

    fn subtract_from_totals(&mut self, key: &[u8], indexed: &IndexedItem) {
        self.items_hash = self.items_hash.wrapping_sub(indexed.hash);
        self.items_bytes -= change_bytes(key, indexed.value_bytes()) as u64;
        self.owned_bytes -= indexed.owned_bytes(key);
    }

    fn replace(&mut self, key: &[u8], indexed: IndexedItem) -> Option<IndexedItem> {
        self.add_to_totals(key, &indexed);
        self.items.insert(key, indexed).inspect(|before| self.subtract_from_totals(key, before))
    }

    /// Makes the next lookups of these keys faster.
    pub(crate) fn prefetch(&self, keys: &[&[u8]]) {
        self.items.prefetch(keys);
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<IndexedItem> {
        self.items.get(key)
    }

    /// Iterates over the current items of a range, in order.
    pub(crate) fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a [u8], IndexedItem)> {
        self.items.created_since(range, 0)
    }

    /// See [`Index::created_since`].
    pub(crate) fn created_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = (&'a [u8], IndexedItem)> {
        self.items.created_since(range, revision)
    }

    /// See [`Index::keys_created_since`].
    pub(crate) fn keys_created_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = &'a [u8]> {
        self.items.keys_created_since(range, revision)
    }

    /// Returns the number of current keys in a range.
    pub(crate) fn count(&self, range: &KeyRange) -> usize {
        self.items.count(range)
    }

    /// Iterates over the keys that have an owner, in order.
    pub(crate) fn owned_keys(&self) -> impl Iterator<Item = (&[u8], Owner)> {
        self.items.owned_keys()
    }

    /// Returns the item if its change is recent, and has the value.
    pub(crate) fn recent_item(&self, indexed: &IndexedItem) -> Option<&Item> {
        self.recent_change(indexed.number)?.item()
    }

    pub(crate) fn recent_change(&self, number: u64) -> Option<RecentChange<'_>> {
        self.recent.get(number)
    }

    /// Returns the number and revision of the first recent change at or after `revision`, or else of the next change.
    pub(crate) fn seek_recent(&self, revision: u64) -> (u64, u64) {
        let number = self.recent.seek(revision);
        (number, self.recent.get(number).map_or(self.revision + 1, RecentChange::revision))
    }

    /// Returns the number of the first recent change.
    pub(crate) fn recent_from(&self) -> u64 {
        self.recent.first()
    }

    /// Returns the progress record that was last written to the tables.
    pub(crate) fn written_progress(&self) -> Progress {
        self.written
    }

    /// Returns the approximate memory use of the key index, of the owners' keys, and of the directory of blocks.
    pub(crate) fn index_bytes(&self) -> usize {
        self.items.memory_bytes() + self.owned_bytes + self.blocks.memory_bytes
    }

    pub(crate) fn key_count(&self) -> usize {
        self.items.len()
    }

    /// Returns the changes that were made and the changes that were dropped since the last call.
    pub(crate) fn take_unwritten(&mut self) -> (Arc<Chunk>, Vec<Replaced>) {
        let chunk = self.recent.close_chunk();
        let dropped = self.change_log.take_dropped(chunk.len());
        (chunk, dropped)
    }

    /// Records that the tables are at `progress`. Evicts the oldest written changes beyond `recent_bytes_max` from
    /// memory, and returns them so that the caller can drop them outside the lock.
    fn written(&mut self, progress: Progress, recent_bytes_max: usize) -> Vec<Arc<Chunk>> {
        self.written = progress;
        self.recent.evict(progress.changes, recent_bytes_max)
    }

    /// Returns the number of changes, the number of keys and the hash of the items, for the progress record.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        (self.change_log.next_number() - 1, self.items.len() as u64, self.items_hash)
    }
}
