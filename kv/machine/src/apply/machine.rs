//! The state machine: applies entries in memory, and writes what has changed to the tables from time to time.
//!
//! ```text
//!   entries ──▶ state in memory ──▶ replies
//!                    │ after some hundred kilobytes, and before a snapshot, a digest or shutdown
//!                    ▼
//!   batch = { changes, sessions, progress (index, log time, revision), members, position }
//! ```
//!
//! A command is durable in the log before it is applied, and stays there until the tables are durable too. After a
//! crash, the node reapplies the entries that the tables lack. The batch is atomic: if the index were written
//! separately from the items, a crash in between would apply an append twice, or never. If the sessions were written
//! separately, a retry could be mistaken for a duplicate of a write that was never applied.

mod import;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, AppliedState, Ballot, DigestTask, DuplicateFilter, EntryAction, LogId, LogIndex, Membership,
    Payload, Record, SharedEntry, StateMachine, StoreError, Table, TableBatch, TableRead, Tables, codec,
};
use parking_lot::Mutex;

use super::executor::Executor;
use super::fast_path;
use crate::auth::{AUTH_CHANGED_REPLY, AuthState, EntryContent};
use crate::error::KvError;
use crate::reader::KvReader;
use crate::sessions::{Sessions, session_store};
use crate::state::history::retention::HistoryRetention;
use crate::state::history::{compacted, flush};
use crate::state::store::{Store, read_progress};
use crate::state::{IndexProgress, MvccState, ReportProgress};
use crate::tables::import::ImportRecord;
use crate::tables::schema::{
    AUTH_KEY, CHANGES, DUPLICATES_KEY, HISTORY_KEY, MEMBERS_KEY, META, MVCC_KEY, POSITION_KEY, PREVIOUS_KEY,
    PROGRESS_KEY, Progress, VALUES,
};
use crate::tables::{digest, read};

/// `apply` returns early once its changes and replies exceed this size: a short command may write or return megabytes,
/// and thousands of commands may be waiting.
const SLICE_BYTES_MAX: usize = 16 << 20;
/// The default size of the changes that may accumulate before they are written to the tables. Writing them takes about
/// a millisecond, during which no entry is applied.
const UNWRITTEN_BYTES_MAX: usize = 256 << 10;
/// The size charged for each entry on top of its changes, so that entries without changes also lead to a write.
const ENTRY_BYTES: usize = 16;
/// A key that sorts before all changes. An LSM tree merges only files whose keys overlap, and new changes never
/// overlap: unless some are replaced, each flush would leave another small file forever. Deleting this key periodically
/// makes the files overlap. That happens after `MERGE_INTERVAL_BYTES` of changes, or after `MERGE_INTERVAL_FLUSHES`
/// snapshots, each of which flushes the tables.
const BEFORE_ALL: [u8; 8] = 0_u64.to_be_bytes();
const MERGE_INTERVAL_BYTES: u64 = 256 << 20;
const MERGE_INTERVAL_FLUSHES: u32 = 8;
/// The default size of the recent changes that stay in memory, where reads find them without the tables.
const RECENT_BYTES_MAX: usize = 8 << 20;

/// The key-value state machine. It is the only writer of its tables; [`KvReader`]s read its state at the same time.
pub struct KvMachine {
    store: Arc<Store>,
    sessions: Arc<Mutex<Sessions>>,
    /// Its `state_hash` is not kept up to date: the store has the current hash of the items.
    applied: AppliedState,
    unwritten_bytes: usize,
    unwritten_bytes_max: usize,
    recent_bytes_max: usize,
    /// The size of all changes when [`BEFORE_ALL`] was last deleted.
    merged_at_bytes: u64,
    /// How often the tables were written for a snapshot since the last merge.
    flushes: u32,
    /// The tables that were changed since [`BEFORE_ALL`] was last deleted there.
    unmerged: BTreeSet<Table>,
    /// The members in the tables.
    written_membership: Option<AppliedMembership>,
    written_duplicates: DuplicateFilter,
    written_mvcc: Option<MvccState>,
    /// Whether the users differ from those in the tables.
    has_unwritten_auth: bool,
    /// The record of the last import, as the tables have it.
    import: Option<ImportRecord>,
    on_new_revision: RevisionCallback,
}

type RevisionCallback = Box<dyn Fn(u64) + Send>;

impl fmt::Debug for KvMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvMachine").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl KvMachine {
    /// Opens the machine on its tables, and reads all items to build the index. Blank tables yield a machine that has
    /// no members and has applied nothing.
    ///
    /// # Errors
    /// If the tables cannot be read or are damaged.
    pub fn open(tables: Arc<impl Tables>) -> Result<KvMachine, KvError> {
        KvMachine::load(tables, &|_| ())
    }

    /// Works like [`KvMachine::open`], and calls `report` before the first stored change and then every few thousand
    /// changes, possibly on another thread.
    ///
    /// # Errors
    /// If the tables cannot be read or are damaged.
    pub fn open_with_progress(
        tables: Arc<impl Tables>,
        report: &(dyn Fn(IndexProgress) + Sync),
    ) -> Result<KvMachine, KvError> {
        KvMachine::load(tables, report)
    }

    fn load(tables: Arc<dyn Tables>, report: ReportProgress<'_>) -> Result<KvMachine, KvError> {
        let applied = applied_state(&*tables)?;
        let store = Store::open(tables, report)?;
        let sessions = session_store::load(&*store.tables, &store.read())?;
        let merged_at_bytes = store.read().change_log.end_bytes();
        let written_mvcc = store.read().mvcc.clone();
        Ok(KvMachine {
            import: ImportRecord::read(&*store.tables)?,
            written_mvcc,
            store: Arc::new(store),
            merged_at_bytes,
            flushes: 0,
            unmerged: BTreeSet::new(),
            sessions: Arc::new(Mutex::new(sessions)),
            written_membership: applied.membership.clone(),
            written_duplicates: applied.duplicates.clone(),
            applied,
            unwritten_bytes: 0,
            unwritten_bytes_max: UNWRITTEN_BYTES_MAX,
            recent_bytes_max: RECENT_BYTES_MAX,
            has_unwritten_auth: false,
            on_new_revision: Box::new(|_| ()),
        })
    }

    /// Sets how many bytes of recent changes to keep for [`KvReader::changes`];
    /// [`CHANGE_LOG_BYTES_DEFAULT`](crate::CHANGE_LOG_BYTES_DEFAULT) by default. The last changes always stay. The
    /// setting is local to the node, and takes effect with the next change.
    pub fn limit_change_log(&mut self, bytes_max: u64) {
        self.store.write().change_log.limit(bytes_max);
    }

    /// Keeps young changes beyond the size of [`KvMachine::limit_change_log`], from the next change on.
    pub fn retain_history(&mut self, retention: HistoryRetention) {
        self.store.write().change_log.set_retention(retention);
    }

    /// Sets how many bytes of recent changes stay in memory, where reads find them without the tables.
    pub fn limit_recent_changes(&mut self, bytes_max: usize) {
        self.recent_bytes_max = bytes_max;
    }

    /// Keeps up to this many bytes of the values that gets have read from the tables in memory. By default none are
    /// kept. Only the first call has an effect.
    pub fn cache_values(&mut self, bytes_max: usize) {
        self.store.values.enable(bytes_max);
    }

    /// Sets how many bytes of changes may accumulate before they are written to the tables. With zero, each entry is
    /// written immediately.
    pub fn limit_unwritten_changes(&mut self, bytes_max: usize) {
        self.unwritten_bytes_max = bytes_max;
    }

    /// Sets a callback that receives each new revision once its changes are readable, and the revision after the tables
    /// are replaced. The callback must not block, since it runs within [`StateMachine::apply`].
    pub fn on_new_revision(&mut self, callback: Box<dyn Fn(u64) + Send>) {
        self.on_new_revision = callback;
    }

    /// Durably sets the initial members of a blank machine, or of one after
    /// [`strip_cluster_state`](crate::strip_cluster_state). Repeating the call with the same members does nothing.
    ///
    /// # Errors
    /// [`KvError::AlreadyBootstrapped`] if the machine has other members, or has applied entries without any.
    pub fn bootstrap(&mut self, membership: Arc<Membership>) -> Result<(), KvError> {
        let initial = AppliedMembership::initial(membership);
        match &self.applied.membership {
            Some(current) if *current == initial => return Ok(()),
            // Entries never have ballot zero, so this log has applied nothing yet.
            None if self.applied.position.ballot == Ballot::ZERO => {}
            _ => return Err(KvError::AlreadyBootstrapped),
        }
        self.applied.membership = Some(initial.clone());
        self.store.write().membership = Some(initial);
        self.write()?;
        self.store.tables.flush().map_err(KvError::Tables)
    }

    /// Returns a handle that reads the state while the machine applies entries.
    pub fn reader(&self) -> KvReader {
        KvReader { store: self.store.clone(), sessions: self.sessions.clone() }
    }

    /// Returns the current revision, which counts the writes that changed a key.
    pub fn revision(&self) -> u64 {
        self.store.read().revision
    }

    fn set_auth(&mut self, auth: Arc<AuthState>) {
        self.store.write().auth = auth;
        self.has_unwritten_auth = true;
    }

    /// Begins to keep the previous item of each change, at the first mvcc command.
    fn start_mvcc(&mut self) -> Result<(), KvError> {
        self.store.write().use_mvcc();
        Ok(self.flush()?)
    }

    /// Deletes [`BEFORE_ALL`] in the tables where a merge is due. `bytes` is the size of all changes so far.
    fn merge_files(&mut self, bytes: u64, batch: &mut TableBatch) {
        for table in [CHANGES, VALUES] {
            if batch.changes.iter().any(|(changed, ..)| *changed == table) {
                self.unmerged.insert(table);
            }
        }
        if self.flushes >= MERGE_INTERVAL_FLUSHES || bytes - self.merged_at_bytes >= MERGE_INTERVAL_BYTES {
            (self.merged_at_bytes, self.flushes) = (bytes, 0);
            // In a table without new files, the deletion alone would create a file.
            for table in std::mem::take(&mut self.unmerged) {
                batch.delete(table, Bytes::from_static(&BEFORE_ALL));
            }
        }
    }

    /// Writes everything that has changed since the last call as one batch.
    fn write(&mut self) -> Result<(), KvError> {
        self.write_edited(|_| ())
    }

    /// Works like [`KvMachine::write`], but lets `edit` change the complete batch.
    fn write_edited(&mut self, edit: impl FnOnce(&mut TableBatch)) -> Result<(), KvError> {
        let mut batch = TableBatch::default();
        self.discard_outdated_import(&mut batch);
        flush::add(&self.store, &mut batch)?;
        let bytes = self.store.read().change_log.end_bytes();
        self.merge_files(bytes, &mut batch);
        session_store::write_modified(&mut self.sessions.lock(), &mut batch)?;
        let AppliedState { position, log_time, hash, membership, .. } = &self.applied;
        let state = self.store.read();
        let (changes, keys, items_hash) = state.counts();
        let (index, log_time, hash, revision) = (position.index, *log_time, *hash, state.revision);
        let progress = Progress { index, log_time, hash, revision, changes, keys, items_hash };
        batch.put(META, PROGRESS_KEY, codec::encode(&progress)?);
        batch.put(META, POSITION_KEY, codec::encode(position)?);
        if let Some(mvcc) = &state.mvcc {
            batch.put(META, PREVIOUS_KEY, codec::encode(&state.change_log.previous_from())?);
            if state.mvcc != self.written_mvcc {
                batch.put(META, MVCC_KEY, codec::encode(mvcc)?);
                self.written_mvcc = Some(mvcc.clone());
            }
        }
        if std::mem::take(&mut self.has_unwritten_auth) {
            batch.put(META, AUTH_KEY, codec::encode(&state.auth)?);
        }
        batch.put(META, HISTORY_KEY, codec::encode(&state.change_log.start())?);
        if *membership != self.written_membership {
            match membership {
                Some(membership) => batch.put(META, MEMBERS_KEY, codec::encode(membership)?),
                None => batch.delete(META, MEMBERS_KEY),
            }
            self.written_membership = membership.clone();
        }
        drop(state);
        self.write_duplicates(&mut batch)?;
        edit(&mut batch);
        self.store.tables.write(batch).map_err(KvError::Tables)?;
        let evicted = self.store.write_long(|state| state.written(progress, self.recent_bytes_max));
        drop(evicted);
        self.unwritten_bytes = 0;
        Ok(())
    }

    /// Adds the duplicate filter to the batch if it has changed. An empty filter has no record, so that the digest does
    /// not depend on when the tables were written.
    fn write_duplicates(&mut self, batch: &mut TableBatch) -> Result<(), KvError> {
        let duplicates = &self.applied.duplicates;
        if *duplicates == self.written_duplicates {
            return Ok(());
        }
        if *duplicates == DuplicateFilter::default() {
            batch.delete(META, DUPLICATES_KEY);
        } else {
            batch.put(META, DUPLICATES_KEY, codec::encode(duplicates)?);
        }
        self.written_duplicates = duplicates.clone();
        Ok(())
    }

    /// See [`KvReader::request_purge`].
    fn purge(&mut self) -> Result<(), KvError> {
        self.write()?;
        while self.store.write_long(|state| state.change_log.purge()) {
            self.write()?;
        }
        flush::rewrite_blocks(&self.store)
    }

    /// See [`KvReader::request_purge_of_compacted`].
    fn purge_compacted(&mut self) -> Result<(), KvError> {
        self.write()?;
        if let Some((first, end)) = compacted::bounds(&self.store)? {
            while self.store.write_long(|state| state.change_log.purge_before(first, end)) {
                self.write()?;
            }
            // The tables must record which previous items are gone, even if no step had anything else to write.
            self.write()?;
        }
        flush::rewrite_blocks(&self.store)
    }

    /// Removes the cluster-specific state: the members, the last entry's ballot, and the sessions, which end as if they
    /// had expired. Advances the revision by `revisions_skipped`.
    pub(crate) fn strip_cluster_state(&mut self, revisions_skipped: u64) -> Result<(), KvError> {
        // Skip revisions first, because ending the sessions uses revisions too.
        self.store.write().revision += revisions_skipped;
        let (store, sessions) = (self.store.clone(), self.sessions.clone());
        while Executor::new(&store, &mut sessions.lock()).end_sessions(self.applied.log_time) {
            self.write()?;
        }
        // The filter describes the processes of the old cluster.
        self.applied.duplicates = DuplicateFilter::default();
        self.applied.position.ballot = Ballot::ZERO;
        self.applied.membership = None;
        self.store.write().set_membership(None);
        self.write()?;
        self.store.tables.flush().map_err(KvError::Tables)
    }
}

impl StateMachine for KvMachine {
    fn applied(&self) -> Result<AppliedState, StoreError> {
        let (_, _, items_hash) = self.store.read().counts();
        Ok(AppliedState { state_hash: items_hash, ..self.applied.clone() })
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        let record = self.store.tables.get_persisted(META, PROGRESS_KEY).map_err(KvError::Tables)?;
        let progress: Progress = read::decode(PROGRESS_KEY, record)?.unwrap_or_default();
        assert!(progress.index <= self.applied.position.index, "the tables persisted an entry that was never applied");
        Ok(progress.index)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let (store, sessions) = (self.store.clone(), self.sessions.clone());
        let (before, first_change, mut auth) = {
            let state = store.read();
            (state.revision, state.change_log.next_number(), state.auth.clone())
        };
        let mut revision = before;
        let mut replies: Vec<Bytes> = Vec::with_capacity(entries.len());
        let mut slice_bytes = 0;
        for entry in entries {
            if slice_bytes > SLICE_BYTES_MAX {
                break;
            }
            let action = self.applied.advance(entry);
            if matches!(entry.payload, Payload::Membership { .. } | Payload::StopSign { .. } | Payload::Leader(_)) {
                store.write().set_membership(self.applied.membership.clone());
            }
            let mut sessions = sessions.lock();
            let mut executor = Executor::new(&store, &mut sessions);
            executor.begin_entry(entry.index, self.applied.log_time);
            let mut import = None;
            replies.push(match action {
                EntryAction::Execute(data) => match auth.content_of(data) {
                    EntryContent::Batch(batch) => executor.execute_batch(batch)?.encode().map_err(KvError::Codec)?,
                    EntryContent::Void => Bytes::from_static(AUTH_CHANGED_REPLY),
                    EntryContent::Change(change) => {
                        if let Some(user) = auth.user_removed_by(&change) {
                            executor.end_sessions_of(user);
                            executor.end_leases_of(user);
                        }
                        let next = auth.after(change);
                        executor.forget_reads_of(&auth.readers_restricted_in(&next));
                        auth = Arc::new(next);
                        self.set_auth(auth.clone());
                        Bytes::new()
                    }
                    EntryContent::Import(request) => {
                        import = Some(request);
                        Bytes::new()
                    }
                },
                EntryAction::Reply(reply) => reply,
            });
            revision = executor.revision();
            let bytes = executor.changed_bytes() + replies.last().map_or(0, Bytes::len);
            let starts_mvcc = executor.has_mvcc() && self.written_mvcc.is_none();
            drop(sessions);
            // A step writes the tables, for which the sessions must be unlocked.
            if let (Some(request), Some(reply)) = (import, replies.last_mut()) {
                *reply = self.apply_import(request)?;
                revision = self.revision();
            }
            slice_bytes += bytes;
            // Replies count too, because sessions keep them.
            self.unwritten_bytes += ENTRY_BYTES + bytes;
            if starts_mvcc {
                self.start_mvcc()?;
            } else if self.has_unwritten_auth {
                // A node that restarts without a quorum must not return to older users.
                self.flush()?;
            } else if self.unwritten_bytes > self.unwritten_bytes_max {
                self.write()?;
            }
        }
        let mut state = store.write();
        state.log_time = self.applied.log_time;
        state.trim_history(first_change, store.is_space_low.load(Ordering::Relaxed));
        drop(state);
        if revision != before {
            (self.on_new_revision)(revision);
        }
        Ok(replies)
    }

    /// Applies no-ops one by one while there are expired sessions, since each no-op ends some. Of the remaining no-ops,
    /// only the last has work to do.
    fn apply_noops(&mut self, mut run: Record) -> Result<(), StoreError> {
        let (now, last) = (self.applied.log_time.max(run.first().log_time), run.last_index());
        while run.is_run() {
            let (first, has_expired) = (run.first().index, self.sessions.lock().first_expired(now).is_some());
            let Some(rest) = run.split_off(if has_expired { first.next() } else { last }) else { break };
            if has_expired {
                self.apply(&[run.into_first()])?;
            } else {
                self.applied.advance_noops(&run);
            }
            run = rest;
        }
        self.apply(&[run.into_first()]).map(drop)
    }

    /// Returns true for a few small puts and deletes, unless they could trigger a write to the tables.
    fn is_quick(&self, entries: &[SharedEntry]) -> bool {
        // A reader may be listing all leases.
        let Some(sessions) = self.sessions.try_lock() else { return false };
        fast_path::output_bytes_max(entries, &sessions, self.applied.log_time, self.written_mvcc.is_some())
            .is_some_and(|bytes| self.unwritten_bytes + bytes <= self.unwritten_bytes_max)
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.sessions.lock().tick_interval()
    }

    fn write_tables(&mut self) -> Result<(), StoreError> {
        if self.store.wants_purge.swap(false, Ordering::Relaxed) {
            self.purge()?;
        }
        if self.store.wants_purge_of_compacted.swap(false, Ordering::Relaxed) {
            self.purge_compacted()?;
        }
        if self.unwritten_bytes == 0 {
            return Ok(());
        }
        self.flushes += 1;
        Ok(self.write()?)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.write_tables()?;
        Ok(self.store.tables.flush().map_err(KvError::Tables)?)
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        self.applied = applied_state(&*self.store.tables)?;
        self.store.reload()?;
        *self.sessions.lock() = session_store::load(&*self.store.tables, &self.store.read())?;
        self.import = ImportRecord::read(&*self.store.tables)?;
        self.written_membership = self.applied.membership.clone();
        self.written_duplicates = self.applied.duplicates.clone();
        self.written_mvcc = self.store.read().mvcc.clone();
        self.merged_at_bytes = self.store.read().change_log.end_bytes();
        self.unwritten_bytes = 0;
        (self.on_new_revision)(self.revision());
        self.applied()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        self.write_tables()?;
        let store = self.store.clone();
        Ok(Box::new(move |is_cancelled| {
            let view = store.tables.view();
            let applied = read_progress(&*view)?.index;
            let digest = digest::of_unless(&*view, is_cancelled).map_err(KvError::Tables)?;
            Ok(digest.map(|digest| (applied, digest)))
        }))
    }
}

/// Reads the applied state of the tables, which is the state that a snapshot of them covers.
///
/// # Errors
/// If the tables cannot be read or are damaged.
pub fn applied_state(tables: &(impl TableRead + ?Sized)) -> Result<AppliedState, KvError> {
    let Progress { index, log_time, hash, items_hash, .. } = read_progress(tables)?;
    let position: LogId = read::meta(tables, POSITION_KEY)?.unwrap_or_default();
    let membership = read::meta(tables, MEMBERS_KEY)?;
    let duplicates = read::meta(tables, DUPLICATES_KEY)?.unwrap_or_default();
    if position.index != index {
        let reason = format!("its index is {}, but the progress record has {index}", position.index);
        return Err(KvError::damaged("the applied position", reason));
    }
    Ok(AppliedState { position, log_time, hash, state_hash: items_hash, state_hashed_at: None, membership, duplicates })
}

/// Returns the number of keys in the tables.
///
/// # Errors
/// If the tables cannot be read or are damaged.
pub fn count_keys(tables: &(impl TableRead + ?Sized)) -> Result<u64, KvError> {
    Ok(read_progress(tables)?.keys)
}

/// Wraps [`applied_state`] as a [`ReadApplied`](consensus_api::ReadApplied) function, for snapshot stores.
pub fn read_applied(tables: &dyn TableRead) -> Result<AppliedState, Box<dyn std::error::Error + Send + Sync>> {
    Ok(applied_state(tables)?)
}
