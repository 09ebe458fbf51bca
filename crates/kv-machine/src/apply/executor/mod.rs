//! Executes commands: defines what each command changes, and its reply.
//!
//! The overlay stages the changes of one command, then keeps or discards all of them. A command that changes something
//! increases the revision by one. Before the first command of an entry, expired sessions end.

mod lease;
mod mvcc;

use consensus_api::{Data, LogIndex, LogTime};
use kv_api::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Batch, Command, CommandError, Compare, Expect, Item, KeyRange,
    KvLimits, Operation, OperationResult, Quantity, Replies, Reply, Request, ScanItem, SessionId, SessionLimit,
    SessionTag, TXN_RESULT_BYTES_MAX, Target, Txn,
};

use crate::error::KvError;
use crate::mvcc::overlay::{ItemMeta, Overlay};
use crate::sessions::{RequestDedup, SESSION_KEYS_MAX, Sessions};
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::Store;

/// The maximum number of records (sessions, leases, their keys and replies) that one entry removes, by expiry or on
/// request, except that the last session is removed as a whole. The remaining expired sessions are removed by the next
/// entries, and execute no requests until then. This bounds the changes of a single entry. It is a constant because it
/// affects the result of commands.
const ENDS_PER_ENTRY_MAX: usize = 4096;

/// Executes the commands of an entry, one after the other.
pub(crate) struct Executor<'a> {
    overlay: Overlay<'a>,
    sessions: &'a mut Sessions,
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
    /// The bytes staged by the current batch. Rejected requests count too, which bounds the work of a batch whose
    /// requests all fail at their last operation.
    written_bytes: usize,
    /// Whether the entry has an mvcc command, executed or not. An older build cannot decode such an entry.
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
    pub(crate) fn new(store: &'a Store, sessions: &'a mut Sessions) -> Executor<'a> {
        Executor {
            overlay: Overlay::new(store),
            sessions,
            revision: store.read().revision,
            now: LogTime::default(),
            next_place: 0,
            session: None,
            ended_records: 0,
            result_bytes: 0,
            written_bytes: 0,
            has_mvcc: false,
        }
    }

    /// Starts an entry with this log time. Ends the sessions that have expired, in the order of their deadlines.
    pub(crate) fn begin_entry(&mut self, index: LogIndex, now: LogTime) {
        const PLACES: u64 = Batch::REQUESTS_MAX as u64;
        assert!(index.0 < u64::MAX / PLACES, "the log has {index} entries, too many to count their requests");
        (self.now, self.next_place) = (now, index.0 * PLACES);
        (self.ended_records, self.result_bytes, self.written_bytes) = (0, 0, 0);
        while self.may_end_session()
            && let Some(session) = self.sessions.first_expired(now)
        {
            self.end_session(session);
        }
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
        let keys = self.sessions.keys_of(session);
        let records = 1 + keys.len();
        for key in keys {
            self.overlay.stage(key, Some(session), None);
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
        let replies =
            batch.requests.into_iter().map(|request| self.execute_request(request)).collect::<Result<_, _>>()?;
        Ok(Replies { replies })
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
        let reply = match self.sessions.check_request(tag, &command, self.now) {
            RequestDedup::Execute => self.execute(command, Some(tag.session))?,
            RequestDedup::Answer(reply) => return Ok(self.repeat_reply(reply)),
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
        self.overlay.keep_staged(self.revision, self.sessions);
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
        if !matches!(command, Command::Mvcc(_)) {
            command.check(&KvLimits::APPLIED)?;
        }
        let (before, operation) = match command {
            Command::Put { key, value, expect } => (self.expected(&key, expect)?, Operation::Put { key, value }),
            Command::PutEphemeral { key, value, expect } => {
                (self.expected(&key, expect)?, Operation::PutEphemeral { key, value })
            }
            Command::Append { key, suffix, expect } => {
                (self.expected(&key, expect)?, Operation::Append { key, suffix })
            }
            Command::Delete { key, expect } => (self.expected(&key, expect)?, Operation::Delete { key }),
            Command::Txn(txn) => return self.stage_txn(txn),
            Command::Mvcc(command) => return Ok(Reply::Mvcc(Box::new(Ok(self.stage_mvcc(*command)?)))),
            Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => {
                unreachable!("a session command is never staged")
            }
        };
        let result = self.stage_write(operation, before)?;
        let revision = self.revision_so_far();
        match result {
            OperationResult::Written { version } => Ok(Reply::Written { version, revision }),
            OperationResult::Deleted { deleted } => Ok(Reply::Deleted { deleted, revision }),
            OperationResult::Got { .. } | OperationResult::Scanned { .. } => {
                unreachable!("a write returned a read result")
            }
        }
    }

    /// Returns the revision, including staged changes.
    fn revision_so_far(&self) -> u64 {
        self.revision + u64::from(self.overlay.has_staged())
    }

    /// Returns the item of `key`, or rejects the command if the item does not match the expectation.
    fn expected(&self, key: &[u8], expect: Expect) -> Result<Option<ItemMeta>, ExecuteError> {
        let item = self.overlay.meta(key);
        let (version, mod_revision) = item.map_or((0, 0), |item| (item.version, item.mod_revision));
        let holds = match expect {
            Expect::Any => true,
            Expect::Version(expected) => expected == version,
            Expect::ModRevision(expected) => expected == mod_revision,
        };
        if holds { Ok(item) } else { Err(ExecuteError::Rejected(Reply::Mismatch { version, mod_revision })) }
    }

    /// Counts bytes against the limit of the batch.
    fn charge(&mut self, bytes: usize) -> Result<(), CommandError> {
        Quantity::BatchBytes.check(self.written_bytes + bytes, BATCH_WRITTEN_BYTES_MAX)?;
        self.written_bytes += bytes;
        Ok(())
    }

    /// Stages a write. `before` is the current item of its key.
    fn stage_write(&mut self, operation: Operation, before: Option<ItemMeta>) -> Result<OperationResult, ExecuteError> {
        let (key, start, value, session) = match operation {
            Operation::Put { key, value } => (key, None, value, None),
            Operation::PutEphemeral { key, value } => {
                (key, None, value, Some(self.session.ok_or(ExecuteError::Rejected(Reply::SessionNeeded))?))
            }
            Operation::Append { key, suffix } => {
                let start = self.overlay.get(&key)?.map(|item| item.value);
                (key, start, suffix, None)
            }
            Operation::Delete { key } => {
                let Some(before) = before else { return Ok(OperationResult::Deleted { deleted: false }) };
                self.charge(key.len())?;
                self.overlay.stage(key.0, before.session, None);
                return Ok(OperationResult::Deleted { deleted: true });
            }
            Operation::Get { .. } | Operation::Scan { .. } => unreachable!("a read is not a write"),
        };
        let value_bytes = start.as_ref().map_or(0, |start| start.len()) + value.len();
        Quantity::ValueBytes.check(value_bytes, KvLimits::APPLIED.value_bytes_max)?;
        // Charge before the copy below, which is the work that the limit bounds.
        self.charge(key.len() + value_bytes)?;
        let value = match start {
            Some(start) if !start.is_empty() => Data::from([&start[..], &value].concat()),
            _ => value,
        };
        let (version, create_revision) =
            before.map_or((0, self.revision + 1), |item| (item.version, item.create_revision));
        let item = Item { value, version: version + 1, create_revision, mod_revision: self.revision + 1, session };
        self.overlay.stage(key.0, before.and_then(|item| item.session), Some(item));
        Ok(OperationResult::Written { version: version + 1 })
    }

    fn stage_txn(&mut self, txn: Txn) -> Result<Reply, ExecuteError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let branch = if succeeded { txn.then } else { txn.otherwise };
        let mut results = Vec::with_capacity(branch.len());
        let limit = TXN_RESULT_BYTES_MAX.min(BATCH_RESULT_BYTES_MAX - self.result_bytes);
        let mut left = limit;
        for operation in branch {
            results.push(self.execute_operation(operation, &mut left, limit)?);
        }
        Ok(Reply::Txn { succeeded, revision: self.revision_so_far(), results })
    }

    fn holds(&self, compare: &Compare) -> Result<bool, KvError> {
        let item = self.overlay.meta(&compare.key).unwrap_or_default();
        let ordering = match &compare.target {
            Target::Version(version) => item.version.cmp(version),
            Target::CreateRevision(revision) => item.create_revision.cmp(revision),
            Target::ModRevision(revision) => item.mod_revision.cmp(revision),
            Target::Value(value) => {
                let item = self.overlay.get(&compare.key)?;
                item.as_ref().map(|item| &*item.value).cmp(&value.as_deref())
            }
        };
        Ok(compare.relation.holds(ordering))
    }

    /// Executes one operation of a transaction. Its results count against the bytes `left` of the `limit`.
    fn execute_operation(
        &mut self,
        operation: Operation,
        left: &mut usize,
        limit: usize,
    ) -> Result<OperationResult, ExecuteError> {
        match operation {
            Operation::Get { key } => {
                let item = self.overlay.get(&key)?;
                spend(left, item.as_ref().map_or(0, |item| charge_bytes(&key, item.value.len())), limit)?;
                Ok(OperationResult::Got { item: item.map(|item| ScanItem { key, item }) })
            }
            Operation::Scan { start, end, limit: items_max } => {
                let limits = ScanLimits { items_max: items_max as usize, bytes_max: *left };
                let page = self.overlay.scan(&KeyRange { start, end }, limits)?;
                spend(left, page.bytes, limit)?;
                Ok(OperationResult::Scanned { items: page.items, more: page.more })
            }
            Operation::Put { ref key, .. }
            | Operation::PutEphemeral { ref key, .. }
            | Operation::Append { ref key, .. }
            | Operation::Delete { ref key } => {
                let before = self.overlay.meta(key);
                self.stage_write(operation, before)
            }
        }
    }
}

/// Counts result bytes against the limit.
fn spend(left: &mut usize, bytes: usize, limit: usize) -> Result<(), CommandError> {
    Quantity::ResultBytes.check(limit - *left + bytes, limit)?;
    *left -= bytes;
    Ok(())
}
