//! Reads the state from other threads while the machine applies entries.
//!
//! This file has the reads of the native API. [`mvcc`], [`list`] and [`leases`] add the reads of etcd's API.

mod import;
mod leases;
pub(crate) mod list;
mod mvcc;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod txn;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use consensus_api::{AppliedMembership, Data, NodeId};
use kv_api::{Item, KeyRange, ScanPage, SessionId, SessionPage, SessionTag};
use parking_lot::Mutex;

use crate::auth::AuthState;
use crate::error::KvError;
use crate::mvcc::changes::{self, ChangePosition, Changes};
use crate::mvcc::history::History;
use crate::sessions::Sessions;
use crate::state::history::retention::HistoryUsage;
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::Store;

/// A handle that reads the state of a machine while it applies entries. It is cheap to clone. Each read sees the state
/// at one moment. Call [`consensus_api::ReplicatedLog::read_barrier`] first for a linearizable read.
///
/// Reads of items, changes, sessions and leases block while a large revision is applied, unless documented otherwise.
/// Reads of the revision, sizes, members, client URLs and users do not block, so the engine's thread may use them.
///
/// After [`KvError::BeingReplaced`] the read can be repeated; after any other error the replica must stop.
#[derive(Clone, Debug)]
pub struct KvReader {
    pub(crate) store: Arc<Store>,
    pub(crate) sessions: Arc<Mutex<Sessions>>,
}

impl KvReader {
    /// Returns the current item of the key, if it exists. May wait for the disk.
    ///
    /// # Errors
    /// If the tables fail or are damaged, or are replaced during the read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Item>, KvError> {
        self.store.get(key)
    }

    /// Like [`get`](KvReader::get), but never waits for a disk or a large revision. It finds the values of recent
    /// changes, and [cached](crate::KvMachine::cache_values) values.
    ///
    /// # Errors
    /// If the read would have to wait, returns an upper bound for the size of the value in bytes.
    pub fn get_recent(&self, key: &[u8]) -> Result<Option<Item>, usize> {
        self.store.get_recent(key)
    }

    /// Returns the size of the key's current value, if the key exists. Does not wait for the disk.
    pub fn value_bytes(&self, key: &[u8]) -> Option<usize> {
        self.store.read().get(key).map(|current| current.value_bytes())
    }

    /// Like [`value_bytes`](KvReader::value_bytes), but returns `None` during a large revision. Never waits.
    pub fn try_value_bytes(&self, key: &[u8]) -> Option<Option<usize>> {
        Some(self.store.try_read()?.get(key).map(|current| current.value_bytes()))
    }

    /// Returns the first items of the range, all as of the page's revision.
    pub fn scan(&self, range: &KeyRange, limits: ScanLimits) -> Result<ScanPage, KvError> {
        let (page, revision) = self.store.scan(range, limits, &[])?;
        Ok(ScanPage { items: page.items, more: page.more, revision })
    }

    /// Returns the number of items that a [`scan`](KvReader::scan) would return, and the next key of the range. Reads no value.
    pub fn page_extent(&self, range: &KeyRange, limits: ScanLimits) -> (usize, Option<Data>) {
        let (mut items, mut bytes) = (0, 0);
        for (key, indexed) in self.store.read().range(range) {
            bytes += charge_bytes(key, indexed.value_bytes());
            if items > 0 && (items >= limits.items_max || bytes > limits.bytes_max) {
                return (items, Some(key.to_vec().into()));
            }
            items += 1;
        }
        (items, None)
    }

    /// Returns the changes in the range, in order, starting at a revision or position. To get each change exactly once,
    /// start each page at the `next` position of the previous page. A page beyond the current revision is empty;
    /// [`KvMachine::on_new_revision`](crate::KvMachine::on_new_revision) reports when there are more changes.
    pub fn changes(
        &self,
        range: &KeyRange,
        from: impl Into<ChangePosition>,
        limits: ScanLimits,
    ) -> Result<Changes, KvError> {
        let (from, history) = (from.into(), History { store: &self.store, may_block: true });
        self.store.repeat_if_removed(|| changes::read(&history, range, from, limits))
    }

    /// Works like [`changes`](KvReader::changes), but never waits for a disk or a large revision. Returns `None` if it would
    /// have to wait.
    pub fn changes_recent(&self, range: &KeyRange, from: ChangePosition, limits: ScanLimits) -> Option<Changes> {
        changes::read(&History { store: &self.store, may_block: false }, range, from, limits).ok()
    }

    /// Returns the number of keys at the current revision.
    pub fn key_count(&self) -> usize {
        self.store.summary(|summary| summary.key_count)
    }

    /// Returns the number of open sessions, or `None` while the sessions are locked. Never waits.
    pub fn try_session_count(&self) -> Option<usize> {
        self.sessions.try_lock().map(|sessions| sessions.open.len())
    }

    /// Returns the current revision. A later `get` sees at least the state at that revision.
    pub fn revision(&self) -> u64 {
        self.store.summary(|summary| summary.revision)
    }

    /// Returns the revision at which this cluster has continued after a restore or a recovery, or zero.
    pub fn restored_at(&self) -> u64 {
        self.store.summary(|summary| summary.restored_at)
    }

    /// Returns the approximate memory use of the key index, in bytes.
    pub fn index_bytes(&self) -> usize {
        self.store.summary(|summary| summary.index_bytes)
    }

    /// Returns the size of all keys and values, plus 64 bytes for each key. It is equal on all replicas at the same
    /// revision.
    pub fn items_bytes(&self) -> u64 {
        self.store.summary(|summary| summary.items_bytes)
    }

    /// Returns the extent of this node's history. It differs between replicas.
    pub fn history_usage(&self) -> HistoryUsage {
        self.store.summary(|summary| {
            let compacted = summary.mvcc.as_ref().and_then(|mvcc| mvcc.compacted).unwrap_or(0);
            HistoryUsage { oldest_revision: summary.history.oldest_revision.max(compacted), ..summary.history }
        })
    }

    /// Tells the machine whether disk space is low. While it is, further changes shrink the change log to its base
    /// size, whatever the [`HistoryRetention`](crate::HistoryRetention), and only a purge rewrites blocks. The
    /// replicated state does not change.
    pub fn set_space_low(&self, is_low: bool) {
        self.store.is_space_low.store(is_low, Ordering::Relaxed);
    }

    /// Returns the size of the items and of the history that is not compacted, or `None` during a long write. A change
    /// that is still the current item of its key counts twice.
    pub fn needed_bytes(&self) -> Option<u64> {
        self.store.try_read().map(|state| state.items_bytes + state.uncompacted_bytes())
    }

    /// Returns an upper estimate of the bytes that a purge writes before a compaction of the store frees any. A purge
    /// rewrites each block of changes that holds both needed and replaced values.
    pub fn purge_bytes(&self) -> u64 {
        self.store.summary(|summary| summary.blocks_bytes.min(summary.items_bytes))
    }

    /// Makes each later purge stop rewriting blocks once it has written this many bytes, plus at most 2 MiB. There is
    /// no limit by default.
    pub fn limit_purge(&self, bytes_max: u64) {
        self.store.purge_bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Returns false if the last purge left replaced values in the tables because of its
    /// [limit](KvReader::limit_purge).
    pub fn was_purge_complete(&self) -> bool {
        self.store.was_purge_complete.load(Ordering::Relaxed)
    }

    /// Asks the machine to free disk space. Before its next snapshot, it trims the change log to 1/64 of its base size,
    /// and deletes all older records that are not current items. The replicated state does not change.
    pub fn request_purge(&self) {
        self.store.wants_purge.store(true, Ordering::Relaxed);
    }

    /// Asks the machine to delete, before its next snapshot, every value that was replaced or deleted at or before the
    /// revision of the last compaction. The changes from that revision on stay. Even without a compaction, the blocks
    /// lose the changes that were already dropped. The replicated state does not change.
    pub fn request_purge_of_compacted(&self) {
        self.store.wants_purge_of_compacted.store(true, Ordering::Relaxed);
    }

    /// Returns the members as of the last applied entry, or `None` before the cluster is bootstrapped.
    pub fn membership(&self) -> Option<AppliedMembership> {
        self.store.summary(|summary| summary.membership.as_deref().cloned())
    }

    /// Returns false only if a membership was applied, and lacks this node.
    pub fn may_be_member(&self, node: NodeId) -> bool {
        self.store.summary(|summary| summary.membership.as_ref().is_none_or(|members| members.latest.contains(node)))
    }

    /// Returns whether the session holds the reply to this request, which a duplicate of the request would get.
    pub fn has_reply(&self, tag: SessionTag) -> bool {
        self.sessions.lock().has_reply(&tag)
    }

    /// Like [`has_reply`](KvReader::has_reply), but returns `None` while the sessions are locked. Never waits.
    pub fn try_has_reply(&self, tag: SessionTag) -> Option<bool> {
        Some(self.sessions.try_lock()?.has_reply(&tag))
    }

    /// Returns the users as of the last applied entry.
    pub fn auth(&self) -> Arc<AuthState> {
        self.store.summary(|summary| Arc::clone(&summary.auth))
    }

    /// Returns up to `limit` open sessions that follow `after`, in the order in which they were opened.
    pub fn open_sessions(&self, after: Option<SessionId>, limit: usize) -> SessionPage {
        let sessions = self.sessions.lock();
        sessions.page(after, limit, sessions.timers.now())
    }
}
