mod leases;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use consensus_api::{AppliedMembership, Tables};
use kv_api::{Item, KeyRange, ScanPage, SessionId, SessionPage, SessionTag};

use crate::auth::AuthState;
use crate::changes::{self, ChangePosition, Changes};
use crate::error::KvError;
use crate::scan::ScanLimits;
use crate::sessions::Sessions;
use crate::store::Store;

/// Reads the state of a machine while it applies entries. Cheap to clone. Each read sees the state at one moment. Call
/// [`consensus_api::ReplicatedLog::read_barrier`] first for a linearizable read.
///
/// Reads of items, changes, sessions and leases wait while a large revision is applied, unless they say otherwise. The
/// revision, sizes, members, client URLs and users do not, so the engine's thread may read them.
///
/// After [`KvError::BeingReplaced`] the read can be repeated; after any other error the replica must stop.
#[derive(Debug)]
pub struct KvReader<T> {
    pub(crate) store: Arc<Store<T>>,
    pub(crate) sessions: Arc<Mutex<Sessions>>,
}

impl<T> Clone for KvReader<T> {
    fn clone(&self) -> KvReader<T> {
        KvReader { store: self.store.clone(), sessions: self.sessions.clone() }
    }
}

impl<T: Tables> KvReader<T> {
    pub fn get(&self, key: &[u8]) -> Result<Option<Item>, KvError> {
        self.store.get(key)
    }

    /// Like [`get`](KvReader::get), but never waits for a disk or a large revision.
    ///
    /// # Errors
    /// If it would have to, returns an upper bound for the size of the value in bytes.
    pub fn get_recent(&self, key: &[u8]) -> Result<Option<Item>, usize> {
        self.store.get_recent(key)
    }

    /// The first items of the range, all as of the page's revision.
    pub fn scan(&self, range: &KeyRange, limits: ScanLimits) -> Result<ScanPage, KvError> {
        let (page, revision) = self.store.scan(range, limits, &[])?;
        Ok(ScanPage { items: page.items, more: page.more, revision })
    }

    /// The changes in the range from a revision or position on, in order. To get each change exactly once, start each
    /// page at the `next` position of the previous one. A page beyond the present revision is empty;
    /// [`KvMachine::on_new_revision`](crate::KvMachine::on_new_revision) reports when there is more.
    pub fn changes(
        &self,
        range: &KeyRange,
        from: impl Into<ChangePosition>,
        limits: ScanLimits,
    ) -> Result<Changes, KvError> {
        changes::read(&self.store, range, from.into(), limits)
    }

    pub fn key_count(&self) -> usize {
        self.store.summary(|summary| summary.key_count)
    }

    /// The number of open sessions, or `None` while the state machine uses them. Never waits.
    pub fn try_session_count(&self) -> Option<usize> {
        self.sessions.try_lock().ok().map(|sessions| sessions.open.len())
    }

    /// The present revision. A later `get` sees at least the state at that revision.
    pub fn revision(&self) -> u64 {
        self.store.summary(|summary| summary.revision)
    }

    /// About how much memory the index of all keys takes.
    pub fn index_bytes(&self) -> usize {
        self.store.summary(|summary| summary.index_bytes)
    }

    /// The size of all keys and values, plus 64 bytes for each key. Equal on all replicas at the same revision.
    pub fn items_bytes(&self) -> u64 {
        self.store.summary(|summary| summary.items_bytes)
    }

    /// For a full disk: before its next snapshot the machine cuts the change log to a 64th of its limit, and deletes all
    /// older records that are not present items. The replicated state does not change.
    pub fn request_purge(&self) {
        self.store.wants_purge.store(true, Ordering::Relaxed);
    }

    /// The members as of the last applied entry. `None` before the cluster was founded.
    pub fn membership(&self) -> Option<AppliedMembership> {
        self.store.summary(|summary| summary.membership.as_deref().cloned())
    }

    /// Whether the session has the reply to this request, which another copy of it would get.
    pub fn has_reply(&self, tag: SessionTag) -> bool {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner).has_reply(&tag)
    }

    /// The same, or `None` while the state machine uses the sessions. Never waits.
    pub fn try_has_reply(&self, tag: SessionTag) -> Option<bool> {
        Some(self.sessions.try_lock().ok()?.has_reply(&tag))
    }

    /// The users as of the last applied entry.
    pub fn auth(&self) -> Arc<AuthState> {
        self.store.summary(|summary| Arc::clone(&summary.auth))
    }

    /// The open sessions in the order in which they were opened: the first `limit` of those after `after`.
    pub fn open_sessions(&self, after: Option<SessionId>, limit: usize) -> SessionPage {
        let now = self.store.read().log_time;
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner).page(after, limit, now)
    }
}
