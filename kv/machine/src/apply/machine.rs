//! The state machine: applies entries in memory, and passes what has changed to the table writer from time to time.
//!
//! ```text
//!   entries ──▶ state in memory ──▶ replies
//!                    │ after some hundred kilobytes, and before a snapshot, a digest or shutdown
//!                    ▼
//!   table writer: batch = { changes, sessions, progress (index, log time, revision), members, position }
//! ```
//!
//! A command is durable in the log before it is applied, and stays there until the tables are durable too. After a
//! crash, the node reapplies the entries that the tables lack. The batch is atomic: if the index were written
//! separately from the items, a crash in between would apply an append twice, or never. If the sessions were written
//! separately, a retry could be mistaken for a duplicate of a write that was never applied.

mod import;
mod write;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, AppliedState, Ballot, DigestTask, DuplicateFilter, EntryAction, LogId, LogIndex, Lookahead,
    Membership, Payload, Record, SharedEntry, StateMachine, StoreError, TableRead, TableWriter, Tables, WriteTask,
};
use parking_lot::Mutex;

use self::write::WriterThread;
use super::executor::Executor;
use super::fast_path;
use super::lookahead::RenewalLookahead;
use crate::auth::{AUTH_CHANGED_REPLY, AuthState, EntryContent};
use crate::error::KvError;
use crate::reader::KvReader;
use crate::sessions::{Sessions, session_store};
use crate::state::history::leftovers::Leftovers;
use crate::state::history::purge::Purge;
use crate::state::history::retention::HistoryRetention;
use crate::state::store::{Store, read_progress};
use crate::state::{IndexProgress, MvccState, ReportProgress};
use crate::tables::import::ImportRecord;
use crate::tables::schema::{DUPLICATES_KEY, MEMBERS_KEY, META, POSITION_KEY, PROGRESS_KEY, Progress};
use crate::tables::{digest, read};

/// `apply` returns early once its changes and replies exceed this size: a short command may write or return megabytes,
/// and thousands of commands may be waiting.
const SLICE_BYTES_MAX: usize = 16 << 20;
/// The default size of the changes that may accumulate before they are passed to the table writer.
const UNWRITTEN_BYTES_MAX: usize = 256 << 10;
/// The size of the writes that may wait for the table writer's thread. Beyond it, no entry is applied.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The size charged for each entry on top of its changes, so that entries without changes also lead to a write.
const ENTRY_BYTES: usize = 16;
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
    queued_bytes_max: usize,
    /// The purge that has further changes to evict.
    purge: Option<Arc<Purge>>,
    /// The members in the tables, once the queued writes are made. The same holds for the next four fields.
    written_membership: Option<AppliedMembership>,
    written_duplicates: DuplicateFilter,
    written_mvcc: Option<MvccState>,
    /// Whether the users differ from those in the tables.
    has_unwritten_auth: bool,
    has_unwritten_restore: bool,
    /// The record of the last import, as the tables have it.
    import: Option<ImportRecord>,
    /// What the next write must delete first.
    leftovers: Option<Leftovers>,
    on_new_revision: RevisionCallback,
}

type RevisionCallback = Box<dyn Fn(u64) + Send>;

impl fmt::Debug for KvMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvMachine").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl Drop for KvMachine {
    fn drop(&mut self) {
        self.store.writes.close();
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
        let written_mvcc = store.read().mvcc.clone();
        let import = ImportRecord::read(&*store.tables)?;
        let end = store.read().change_log.next_number().max(import.as_ref().map_or(0, |import| import.numbers().end));
        let leftovers = Leftovers::find(&*store.tables, end)?;
        Ok(KvMachine {
            import,
            // A snapshot first writes what is unwritten, and so never has the leftovers.
            unwritten_bytes: leftovers.is_some().into(),
            leftovers,
            written_mvcc,
            store: Arc::new(store),
            queued_bytes_max: 0,
            purge: None,
            sessions: Arc::new(Mutex::new(sessions)),
            written_membership: applied.membership.clone(),
            written_duplicates: applied.duplicates.clone(),
            applied,
            unwritten_bytes_max: UNWRITTEN_BYTES_MAX,
            recent_bytes_max: RECENT_BYTES_MAX,
            has_unwritten_auth: false,
            has_unwritten_restore: false,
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

    /// Sets how many bytes of writes may wait for the table writer before [`StateMachine::apply`] waits too. The default
    /// is zero, and [`StateMachine::table_writer`] sets 4 MiB. Without that thread, a call that waits makes the writes
    /// itself.
    pub fn limit_queued_writes(&mut self, bytes_max: usize) {
        self.queued_bytes_max = bytes_max;
    }

    /// Takes one step of the table writer in place of its thread, for deterministic tests: it prepares the next batch,
    /// or writes the prepared batch. Does nothing if no work is waiting.
    ///
    /// # Errors
    /// If the tables fail or are damaged.
    pub fn step_table_writer(&self) -> Result<(), KvError> {
        self.store.step_table_writer()
    }

    /// Sets a callback that receives each new revision once its changes are readable, and the revision after the tables
    /// are replaced. The callback must not block, since it runs within [`StateMachine::apply`].
    pub fn on_new_revision(&mut self, callback: Box<dyn Fn(u64) + Send>) {
        self.on_new_revision = callback;
    }

    /// Works like [`KvMachine::bootstrap_at`] without a clock.
    ///
    /// # Errors
    /// The errors of that function.
    pub fn bootstrap(&mut self, membership: Arc<Membership>) -> Result<(), KvError> {
        self.bootstrap_at(membership, 0)
    }

    /// Durably sets the initial members of a blank machine, or of one after
    /// [`strip_cluster_state`](crate::strip_cluster_state). After a crash, repeat the call with the same members.
    ///
    /// A stripped machine continues at a revision that follows from `unix_us`, the time of the restore in microseconds
    /// since 1970. All founders must pass the same time. Its sessions and leases then end as if they had expired, and
    /// their keys are deleted, at one revision for each owner that has keys: no lock may outlive its holder. Late clients
    /// of the old cluster get [`Reply::SessionExpired`](crate::Reply::SessionExpired).
    ///
    /// # Errors
    /// [`KvError::AlreadyBootstrapped`] if the machine has other members, or has applied entries without any.
    pub fn bootstrap_at(&mut self, membership: Arc<Membership>, unix_us: u64) -> Result<(), KvError> {
        let initial = AppliedMembership::initial(membership);
        // Entries never have ballot zero.
        let has_applied = self.applied.position.ballot != Ballot::ZERO;
        match &self.applied.membership {
            Some(current) if *current == initial && has_applied => return Ok(()),
            Some(current) if *current == initial => {}
            None if !has_applied => {
                // One write has the members and the revision, so a repeated call does not skip revisions again.
                let mut state = self.store.write();
                if self.applied.position.index > LogIndex::ZERO {
                    state.revision = consensus_api::restore::first_number(state.revision, unix_us);
                    (state.restored_at, self.has_unwritten_restore) = (state.revision, true);
                }
                (self.applied.membership, state.membership) = (Some(initial.clone()), Some(initial));
            }
            _ => return Err(KvError::AlreadyBootstrapped),
        }
        let (store, sessions) = (self.store.clone(), self.sessions.clone());
        while Executor::new(&store, &sessions, 0).end_sessions(self.applied.log_time) {
            self.queue_write()?;
        }
        self.write_durably()
    }

    /// Makes the machine assume that each session or lease exists when a command first names it. Only a
    /// [`salvage`](crate::salvage()) that has lost their records may use this, because it changes the results of commands.
    pub fn assume_lost_sessions(&mut self) {
        self.sessions.lock().named.get_or_insert_default();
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
        self.write_durably()
    }

    /// See [`strip_cluster_state`](crate::strip_cluster_state).
    pub(crate) fn strip_cluster_state(&mut self) -> Result<(), KvError> {
        // The filter describes the processes of the old cluster.
        self.applied.duplicates = DuplicateFilter::default();
        self.applied.position.ballot = Ballot::ZERO;
        self.applied.membership = None;
        self.store.write().set_membership(None);
        self.write_durably()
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
            let mut executor = Executor::new(&store, &sessions, self.recent_bytes_max.min(QUEUED_BYTES_MAX));
            executor.begin_entry(entry.index, self.applied.log_time, &action);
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
                    EntryContent::Expiry(expiry) => {
                        executor.expire(expiry);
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
            drop(executor);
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
                self.write_durably()?;
            } else if self.unwritten_bytes > self.unwritten_bytes_max {
                self.queue_write()?;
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

    fn lookahead(&self) -> Option<Lookahead> {
        let mut lookahead = RenewalLookahead::new(self.reader());
        Some(Box::new(move |unapplied, entry| lookahead.reply(unapplied, entry)))
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.sessions.lock().tick_interval()
    }

    fn write_tables(&mut self) -> Result<(), StoreError> {
        while !self.begin_step()?()? {}
        Ok(())
    }

    fn table_writer(&mut self) -> Option<TableWriter> {
        self.store.writes.use_thread();
        self.queued_bytes_max = QUEUED_BYTES_MAX;
        let thread = WriterThread(self.store.clone());
        Some(Box::new(move || thread.run()))
    }

    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        Ok(self.begin_step()?)
    }

    fn prepare_install(&mut self) -> Result<(), StoreError> {
        Ok(self.wait_until_idle()?)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        let writes = self.queue_for_flush()?;
        self.store.wait_for_writer(|queue| queue.written >= writes)?;
        Ok(self.store.tables.flush().map_err(KvError::Tables)?)
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        self.applied = applied_state(&*self.store.tables)?;
        // The lookahead must not combine the new users with the old sessions.
        let mut sessions = self.sessions.lock();
        self.store.reload()?;
        *sessions = session_store::load(&*self.store.tables, &self.store.read())?;
        (sessions.last_entry, sessions.last_denial) = (self.applied.position.index, self.applied.position.index);
        drop(sessions);
        self.import = ImportRecord::read(&*self.store.tables)?;
        self.written_membership = self.applied.membership.clone();
        self.written_duplicates = self.applied.duplicates.clone();
        self.written_mvcc = self.store.read().mvcc.clone();
        self.purge = None;
        self.leftovers = None;
        self.unwritten_bytes = 0;
        (self.on_new_revision)(self.revision());
        self.applied()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        let (writes, store) = (self.queue_for_flush()?, self.store.clone());
        Ok(Box::new(move |is_cancelled| {
            if !store.wait_for_writer(|queue| queue.written >= writes)? {
                return Ok(None);
            }
            // A view between the parts of a write may lack the record of an import.
            let delay = store.tables.delay_snapshots();
            let view = store.tables.view();
            drop(delay);
            let applied = read_progress(&*view)?.index;
            let digest = digest::of_unless(&*view, is_cancelled).map_err(KvError::Tables)?;
            Ok(digest.map(|digest| (applied, digest)))
        }))
    }
}

/// Reads the applied state of the tables, which is the state that a snapshot of them covers. It has several records, so
/// pass a [view](Tables::view) if the tables may be written meanwhile.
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
