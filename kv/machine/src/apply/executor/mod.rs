//! Executes the requests of an entry. This file has what all commands share: sessions, revisions and the limits of a
//! batch. [`native`], [`mvcc`] and [`lease`] define what each command changes, and its reply.
//!
//! The overlay stages the changes of one command, then keeps or discards all of them. A command that changes something
//! increases the revision by one. Before the first command of an entry, the sessions of removed users end.
//!
//! The sessions are unlocked during work that may take long, because the [lookahead](super::lookahead) reads them.

mod lease;
mod lease_access;
mod mvcc;
mod native;

use std::collections::BTreeSet;

use consensus_api::session::AgeBound;
use consensus_api::{EntryAction, LogIndex, LogTime};
use kv_api::mvcc::{Command as MvccCommand, Op};
use kv_api::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Batch, Command, CommandError, Quantity, Replies, Reply, Request,
    SessionId, SessionLimit, SessionTag,
};
use parking_lot::{Mutex, MutexGuard};

pub(super) use self::lease_access::{may_use_leases, restricted_keys};
use crate::auth::is_timed;
use crate::error::KvError;
use crate::mvcc::overlay::Overlay;
use crate::sessions::expiry::Expiry;
use crate::sessions::{RequestDedup, SESSION_KEYS_MAX, Sessions};
use crate::state::owner::Owner;
use crate::state::store::Store;

/// The maximum number of records (sessions, leases, their keys and replies) that one entry removes, by expiry or on
/// request, except that the last session is removed as a whole. The remaining expired sessions are removed by the next
/// entries, and execute no requests until then. This bounds the changes of a single entry. It is a constant because it
/// affects the result of commands.
const ENDS_PER_ENTRY_MAX: usize = 4096;

/// The number of requests whose keys are looked up together. What the lookups read fits into the CPU's first cache.
const PREFETCHED_REQUESTS: usize = 32;

/// Executes the commands of an entry, one after the other.
pub(crate) struct Executor<'a> {
    overlay: Overlay<'a>,
    sessions: MutexGuard<'a, Sessions>,
    revision: u64,
    /// The log time of the current entry.
    now: LogTime,
    /// The place of the next request in the log. Places are unique, and increase along the log.
    next_place: u64,
    /// The session of the current command.
    session: Option<SessionId>,
    /// The number of records that the current entry has removed; see [`ENDS_PER_ENTRY_MAX`].
    ended_records: usize,
    /// The bytes returned by the reads of the current batch.
    result_bytes: usize,
    /// The bytes read and staged by the current batch. Rejected requests count too, which bounds the work of a batch
    /// whose requests all fail at their last operation.
    written_bytes: usize,
    /// Whether a stored reply did not fit into the replies of the current batch. Later duplicates are then rejected
    /// without copying and measuring their replies, which may have thousands of items each.
    rejects_duplicates: bool,
    /// Whether the entry has an mvcc command, executed or not.
    has_mvcc: bool,
}

/// Why a command is not applied: it is rejected without a change, or the machine fails.
enum ExecuteError {
    Rejected(Reply),
    Failed(KvError),
}

impl From<CommandError> for ExecuteError {
    fn from(error: CommandError) -> ExecuteError {
        ExecuteError::Rejected(error.into())
    }
}

impl From<KvError> for ExecuteError {
    fn from(error: KvError) -> ExecuteError {
        ExecuteError::Failed(error)
    }
}

impl<'a> Executor<'a> {
    /// For `copy_bytes_max`, see [`Overlay::limit_copy`]. It affects no result.
    pub(crate) fn new(store: &'a Store, sessions: &'a Mutex<Sessions>, copy_bytes_max: usize) -> Executor<'a> {
        Executor {
            overlay: Overlay::new(store).with_copy_bytes_max(copy_bytes_max),
            sessions: sessions.lock(),
            revision: store.read().revision,
            now: LogTime::default(),
            next_place: 0,
            session: None,
            ended_records: 0,
            result_bytes: 0,
            written_bytes: 0,
            rejects_duplicates: false,
            has_mvcc: false,
        }
    }

    /// Starts an entry with this log time. Ends the sessions that have expired, in the order of their deadlines.
    pub(crate) fn begin_entry(&mut self, index: LogIndex, now: LogTime, action: &EntryAction<'_>) {
        if matches!(action, EntryAction::Execute(data) if is_timed(data)) {
            self.sessions.record_bound(AgeBound::default());
        }
        (self.now, self.next_place, self.sessions.last_entry) = (now, first_place(index), index);
        (self.ended_records, self.result_bytes, self.written_bytes) = (0, 0, 0);
        self.rejects_duplicates = false;
        self.sessions.timers.on_entry(now);
        self.end_expired_sessions();
    }

    /// Ends the owners that were not renewed since the proposer has seen them, as far as one entry may.
    pub(crate) fn expire(&mut self, Expiry { owners, bound }: Expiry) {
        self.sessions.record_bound(bound);
        for owner in owners.into_iter().map(Owner::from_stored) {
            match owner {
                _ if !self.may_end_session() => return,
                _ if !self.sessions.is_ended_by(owner, bound, self.now) => {}
                Owner::Session(session) => self.end_session(session),
                Owner::Lease(lease) => self.end_lease(lease),
            }
        }
    }

    fn end_expired_sessions(&mut self) {
        while self.may_end_session()
            && let Some(session) = self.sessions.first_expired(self.now)
        {
            self.end_session(session);
        }
    }

    /// Ends the sessions of a removed user. Those that exceed the limit of this entry execute no more requests, and the
    /// next entries end them.
    pub(crate) fn end_sessions_of(&mut self, user: u32) {
        self.sessions.expire_all_of(user);
        self.end_expired_sessions();
    }

    /// Discards the data in the stored replies of these users; see [`Sessions::forget_reads_of`].
    pub(crate) fn forget_reads_of(&mut self, users: &BTreeSet<u32>) {
        self.sessions.forget_reads_of(users);
    }

    /// Ends as many sessions and leases as one batch may. Returns false if there were none.
    pub(crate) fn end_sessions(&mut self, now: LogTime) -> bool {
        self.now = now;
        self.ended_records = 0;
        while self.may_end_session()
            && let Some((session, _)) = self.sessions.open.first_key_value()
        {
            self.end_session(*session);
        }
        while self.may_end_session()
            && let Some(lease) = self.sessions.leases.first()
        {
            self.end_lease(lease);
        }
        self.ended_records > 0
    }

    /// Returns whether the entry may end another session or lease, of any size.
    fn may_end_session(&self) -> bool {
        self.ended_records < ENDS_PER_ENTRY_MAX
    }

    /// Returns the revision after the commands executed so far.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn has_mvcc(&self) -> bool {
        self.has_mvcc
    }

    /// Returns the size of the changes that the commands have made so far.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.overlay.kept_bytes()
    }

    /// Ends a session and deletes its ephemeral keys, all at one revision.
    fn end_session(&mut self, session: SessionId) {
        self.sessions.assume(Owner::Session(session), self.now);
        let keys = self.sessions.keys_of(session);
        let records = 1 + keys.len();
        for key in keys {
            self.overlay.stage_delete(key, Some(Owner::Session(session)));
        }
        self.keep_staged();
        self.ended_records += records + self.sessions.end(session);
    }

    /// Executes an encoded batch.
    pub(crate) fn execute_batch(&mut self, bytes: &[u8]) -> Result<Replies, KvError> {
        let batch = Batch::decode(bytes).ok();
        let Some(batch) = batch.filter(|batch| (1..=Batch::REQUESTS_MAX).contains(&batch.requests.len())) else {
            return Ok(Replies { replies: vec![Reply::Malformed] });
        };
        let (mut replies, mut requests) = (Vec::with_capacity(batch.requests.len()), batch.requests.into_iter());
        while requests.len() > 0 {
            self.prefetch(&requests.as_slice()[..requests.len().min(PREFETCHED_REQUESTS)]);
            for request in requests.by_ref().take(PREFETCHED_REQUESTS) {
                replies.push(self.execute_request(request)?);
            }
        }
        Ok(Replies { replies })
    }

    /// Looks up the keys of the next puts together, which is faster than one by one.
    fn prefetch(&self, requests: &[Request]) {
        if requests.len() > 1 {
            let keys: Vec<&[u8]> = requests.iter().filter_map(|request| key_of_put(&request.command)).collect();
            self.overlay.store().read().prefetch(&keys);
        }
    }

    fn execute_request(&mut self, request: Request) -> Result<Reply, KvError> {
        let place = self.next_place;
        self.next_place += 1;
        self.has_mvcc |= matches!(request.command, Command::Mvcc(_));
        match (request.command, request.session) {
            (Command::OpenSession { ttl_ms, client, nonce }, _) => {
                Ok(self.sessions.open(SessionId::new(place, nonce), client, ttl_ms, self.now))
            }
            (Command::KeepAlive { session, ttl_ms, acked_below }, _) => {
                Ok(self.sessions.keep_alive(session, ttl_ms, acked_below, place, self.now))
            }
            (Command::CloseSession { session }, _) => self.close(session),
            (command, None) => self.execute(command, None),
            (command, Some(tag)) => self.execute_once(command, &tag),
        }
    }

    fn close(&mut self, session: SessionId) -> Result<Reply, KvError> {
        self.sessions.assume(Owner::Session(session), self.now);
        let existed = self.sessions.open.contains_key(&session);
        if existed && !self.may_end_session() {
            return Ok(Reply::SessionFull { limit: SessionLimit::Entry });
        }
        if existed {
            self.end_session(session);
        }
        Ok(Reply::SessionClosed { existed, revision: self.revision })
    }

    /// Executes the command, unless it is a duplicate or the session rejects it.
    fn execute_once(&mut self, command: Command, tag: &SessionTag) -> Result<Reply, KvError> {
        self.sessions.assume(Owner::Session(tag.session), self.now);
        if self.rejects_duplicates && self.sessions.has_reply(tag) {
            return Ok(Reply::SessionFull { limit: SessionLimit::Entry });
        }
        let reply = match self.sessions.check_request(tag, &command, self.now) {
            RequestDedup::Execute => self.execute(command, Some(tag.session))?,
            RequestDedup::Reply(reply) => return Ok(self.repeat_reply(reply)),
        };
        // A retryable reply means that nothing was executed, so the client may retry under the same number.
        if !reply.is_retryable() {
            self.sessions.record(tag, &reply);
        }
        Ok(reply)
    }

    /// Returns an earlier reply, or rejects the request if the batch's replies would become too large. Batches packed
    /// by the service never reach that limit.
    fn repeat_reply(&mut self, reply: Reply) -> Reply {
        let bytes = reply.result_bytes();
        if self.result_bytes + bytes > BATCH_RESULT_BYTES_MAX {
            self.rejects_duplicates = true;
            return Reply::SessionFull { limit: SessionLimit::Entry };
        }
        self.result_bytes += bytes;
        reply
    }

    fn execute(&mut self, command: Command, session: Option<SessionId>) -> Result<Reply, KvError> {
        self.session = session;
        match self.stage_command(command).and_then(|reply| self.check_key_count().map(|()| reply)) {
            Ok(reply) => {
                self.keep_staged();
                self.result_bytes += reply.result_bytes();
                Ok(reply)
            }
            Err(ExecuteError::Rejected(reply)) => {
                self.overlay.discard_staged();
                Ok(reply)
            }
            Err(ExecuteError::Failed(error)) => Err(error),
        }
    }

    fn keep_staged(&mut self) {
        self.revision = self.revision_so_far();
        self.overlay.keep_staged(self.revision, &mut self.sessions);
    }

    /// Checks that the session does not own too many keys after this command.
    fn check_key_count(&self) -> Result<(), ExecuteError> {
        let Some(session) = self.session else { return Ok(()) };
        let more = self.overlay.staged_keys(session);
        // The cast is exact: a command stages few keys.
        let keys = self.sessions.key_count(session).saturating_add_signed(more as isize);
        if more > 0 && keys > SESSION_KEYS_MAX {
            // The cast is exact: a small constant.
            let limit = SessionLimit::Keys { max: SESSION_KEYS_MAX as u64 };
            Err(ExecuteError::Rejected(Reply::SessionFull { limit }))
        } else {
            Ok(())
        }
    }

    fn stage_command(&mut self, command: Command) -> Result<Reply, ExecuteError> {
        match command {
            Command::Mvcc(command) => Ok(Reply::Mvcc(Box::new(Ok(self.stage_mvcc(*command)?)))),
            command => self.stage_native(command),
        }
    }

    /// Returns the revision, including staged changes.
    fn revision_so_far(&self) -> u64 {
        self.revision + u64::from(self.overlay.has_staged())
    }

    /// Counts bytes against the limit of the batch.
    fn charge(&mut self, bytes: usize) -> Result<(), CommandError> {
        Quantity::BatchBytes.check(self.written_bytes + bytes, BATCH_WRITTEN_BYTES_MAX)?;
        self.written_bytes += bytes;
        Ok(())
    }
}

/// Returns the place of an entry's first request.
pub(super) fn first_place(index: LogIndex) -> u64 {
    const PLACES: u64 = Batch::REQUESTS_MAX as u64;
    assert!(index.0 < u64::MAX / PLACES, "the log has {index} entries, too many to number their requests");
    index.0 * PLACES
}

fn key_of_put(command: &Command) -> Option<&[u8]> {
    match command {
        Command::Put { key, .. } => Some(key),
        Command::Mvcc(command) => match &**command {
            MvccCommand::Op(Op::Put(put)) | MvccCommand::UserOp { op: Op::Put(put), .. } => Some(&put.key),
            _ => None,
        },
        _ => None,
    }
}
