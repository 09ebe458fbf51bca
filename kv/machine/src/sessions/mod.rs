//! Exactly-once execution (Raft thesis §6.3): which requests of a session were executed, and their replies.
//!
//! ```text
//!   numbers   1 … acked_below          …  window  …
//!             reply dropped,           ✓ ✗ ✓ ✓ ✗      ✓ executed, reply kept: a duplicate gets the same reply
//!             never applied again                     ✗ not applied yet
//! ```
//!
//! All of this is replicated state. It depends only on the log, is stored in the tables beside the data, and is part of
//! snapshots. The open sessions and their unacknowledged replies are in memory too.
//!
//! Constants bound the number of sessions, the replies and bytes of each, and the bytes of all together. Beyond a bound
//! a request is rejected *before* it is executed, judged by the largest reply that it may have. There are two
//! exceptions, so that no client is locked out for good:
//!
//! - In a full session, the first unacknowledged number is executed: the client can acknowledge nothing before it has
//!   that reply.
//! - When all sessions together are full, or all sessions of its [account](accounts), a session may still use its
//!   share.

pub(crate) mod accounts;
pub(crate) mod expiry;
pub(crate) mod leases;
pub(crate) mod session_store;
mod stored_reply;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use bytes::Bytes;
use consensus_api::session::{AgeBound, Deadlines, ReplyWindow, RequestState, deadline};
use consensus_api::{LogIndex, LogTime};
use kv_api::{Command, Reply, SessionId, SessionInfo, SessionLimit, SessionPage, SessionTag};
use serde::{Deserialize, Serialize};

use self::accounts::{Account, Accounts};
use self::expiry::LocalTimers;
use self::leases::Leases;
use self::stored_reply::StoredReply;
use crate::state::owner::Owner;

/// The number of open sessions at which only nodes can open more. Like all limits here, it is a constant because it
/// affects the result of commands.
pub const SESSIONS_MAX: usize = 65_536;
/// The maximum number of open sessions per user, and per address for clients that are no users. So a client that never
/// closes its sessions locks out only itself.
pub const SESSIONS_PER_CLIENT_MAX: usize = SESSIONS_MAX / 4;
/// The maximum number of replies that a session keeps, and so of its requests in flight. The reply to the first
/// unacknowledged number may exceed this limit by one.
pub const SESSION_REPLIES_MAX: usize = 4_096;
/// The maximum size in bytes of the replies that a session keeps. Each reply is charged a flat overhead plus the bytes
/// that it has read. The reply to the first unacknowledged number may exceed this limit.
pub const SESSION_REPLY_BYTES_MAX: usize = 8 << 20;
/// The maximum size in bytes of the replies that the sessions of all clients keep together, not counting each session's
/// share. One user or address may use a quarter of it.
pub const SESSIONS_REPLY_BYTES_MAX: usize = 128 << 20;
/// The bytes of replies that a session may keep beyond [`SESSIONS_REPLY_BYTES_MAX`], so that a few clients that
/// acknowledge nothing only lock out themselves. A user or address loses these shares while it holds half of that
/// limit. The reply to the first unacknowledged number may always have this size. So the bound for the sessions of all
/// clients is [`SESSIONS_REPLY_BYTES_MAX`] and two shares for each of [`SESSIONS_MAX`] sessions.
pub const SESSION_REPLY_BYTES_SHARE: usize = 64 << 10;
/// The maximum number of ephemeral keys of a session. They are deleted together when the session ends.
pub const SESSION_KEYS_MAX: usize = 4_096;
/// The minimum time to live of a session, in milliseconds. A shorter time is raised to this value.
pub const SESSION_TTL_MS_MIN: u64 = 1_000;
/// The maximum time to live of a session, in milliseconds. A longer time is lowered to this value.
pub const SESSION_TTL_MS_MAX: u64 = 24 * 3_600_000;
/// The time to live, in milliseconds, of a session that is opened with a time to live of zero.
pub const SESSION_TTL_MS_DEFAULT: u64 = 60_000;

/// The number of consecutive replies under one key of the table.
pub(crate) const PAGE_NUMBERS: u64 = 64;

/// The flat overhead of a reply: about its size in memory.
const REPLY_BYTES: usize = 128;
/// The flat overhead of an operation's result, besides the bytes that it has read.
const RESULT_BYTES: usize = 32;

/// The stored state of a session, without its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The address that opened the session.
    pub(crate) client: IpAddr,
    pub(crate) ttl_ms: u64,
    pub(crate) acked_below: u64,
    pub(crate) last_active: LogTime,
}

impl Head {
    fn lives_until(&self, time: LogTime) -> bool {
        deadline(self.last_active, self.ttl_ms) >= time
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) head: Head,
    /// The replies, by request number. Acknowledged replies are removed.
    pub(crate) replies: ReplyWindow<StoredReply>,
    reply_bytes: usize,
    /// The session's ephemeral keys. They are not stored, because each item names its session.
    keys: BTreeSet<Bytes>,
}

/// The records that differ from the table.
#[derive(Debug, Default)]
pub(crate) struct ModifiedRecords {
    pub(crate) heads: BTreeSet<SessionId>,
    pub(crate) pages: BTreeSet<(SessionId, u64)>,
    pub(crate) has_age_bound: bool,
}

pub(crate) enum RequestDedup {
    /// Execute the request, then pass its reply to [`Sessions::record`].
    Execute,
    /// Do not execute it; return this reply.
    Reply(Reply),
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) open: BTreeMap<SessionId, Session>,
    deadlines: Deadlines<SessionId>,
    accounts: Accounts,
    pub(crate) modified: ModifiedRecords,
    /// The leases, which also own keys. A session request can never address a lease.
    pub(crate) leases: Leases,
    /// The latest ages of the renewals that the log has recorded. It is `None` while the log has only entries of version 0.2.
    pub(crate) age_bound: Option<AgeBound>,
    pub(crate) timers: LocalTimers,
    /// The last entry whose execution has begun, or that an installed snapshot covers.
    pub(crate) last_entry: LogIndex,
    /// The last entry in which a user may have been denied a lease.
    pub(crate) last_denial: LogIndex,
    /// During a salvage without the stored sessions: the owners that the log has named so far.
    pub(crate) named: Option<BTreeSet<SessionId>>,
}

impl Sessions {
    /// Adds an open session.
    pub(crate) fn insert(&mut self, id: SessionId, head: Head) {
        self.deadlines.add(id, head.last_active, head.ttl_ms);
        self.accounts.add_session(Account::of(id, head.client));
        let session = Session { head, replies: ReplyWindow::default(), reply_bytes: 0, keys: BTreeSet::new() };
        let before = self.open.insert(id, session);
        assert!(before.is_none(), "session {id} was opened twice");
    }

    /// During a salvage without the stored sessions, creates an owner that the log names without having created it.
    pub(crate) fn assume(&mut self, owner: Owner, now: LogTime) {
        if !self.named.as_mut().is_some_and(|named| named.insert(owner.to_stored())) {
            return;
        }
        match owner {
            Owner::Session(id) if self.open.contains_key(&id) => {}
            Owner::Session(id) => {
                self.insert(
                    id,
                    Head { client: IpAddr::from([0; 4]), ttl_ms: SESSION_TTL_MS_MAX, acked_below: 1, last_active: now },
                );
                self.modified.heads.insert(id);
            }
            Owner::Lease(id) => drop(self.leases.grant(id, u64::MAX, None, now)),
        }
    }

    /// Restores a reply from the table. Returns false if its session is not open, or has the reply already.
    pub(crate) fn restore_reply(&mut self, id: SessionId, number: u64, reply: Reply) -> bool {
        let bytes = reply_bytes(&reply);
        let Some(session) = self.open.get_mut(&id) else { return false };
        session.reply_bytes += bytes;
        self.accounts.change_replies(Account::of(id, session.head.client), bytes, 0);
        session.replies.insert(number, StoredReply::of(&reply))
    }

    /// Opens a session, unless there are too many.
    pub(crate) fn open(&mut self, id: SessionId, client: IpAddr, ttl_ms: u64, now: LogTime) -> Reply {
        if let Some(limit) = self.accounts.session_limit(Account::of(id, client), self.open.len()) {
            return Reply::SessionFull { limit };
        }
        let ttl_ms = if ttl_ms == 0 { SESSION_TTL_MS_DEFAULT } else { clamped(ttl_ms) };
        // Request numbers start at 1.
        self.insert(id, Head { client, ttl_ms, acked_below: 1, last_active: now });
        self.modified.heads.insert(id);
        self.timers.renewals.on_renewal(now);
        Reply::SessionOpened { session: id, ttl_ms }
    }

    /// Renews an open session, and acknowledges replies. `place` counts the requests of the log up to this one.
    pub(crate) fn keep_alive(
        &mut self,
        id: SessionId,
        ttl_ms: Option<u64>,
        acked_below: u64,
        place: u64,
        now: LogTime,
    ) -> Reply {
        if !self.renew(id, ttl_ms.map(clamped), now) {
            return Reply::SessionExpired;
        }
        self.acknowledge(id, acked_below);
        self.kept_alive(id, place)
    }

    /// Returns the reply to a keep-alive that has renewed the session.
    pub(crate) fn kept_alive(&self, id: SessionId, place: u64) -> Reply {
        let Some(session) = self.open.get(&id) else { return Reply::SessionExpired };
        let executed = session.replies.last_number().unwrap_or(0);
        // Each client of the session numbers its requests from 1, or from its own place in the log, and each of its
        // executed requests took a later place. So this place is above all of their numbers, including the numbers in
        // flight, which the session does not know. A client that skips numbers may have used higher numbers.
        let next_number = place.max(executed.saturating_add(1)).max(session.head.acked_below);
        Reply::KeptAlive { ttl_ms: session.head.ttl_ms, next_number }
    }

    pub(crate) fn is_open(&self, id: SessionId, now: LogTime) -> bool {
        self.open.get(&id).is_some_and(|session| session.head.lives_until(self.expired_before(now)))
    }

    /// Restarts the time to live, and changes it if `ttl_ms` is set. Returns false if the session is not open.
    fn renew(&mut self, id: SessionId, ttl_ms: Option<u64>, now: LogTime) -> bool {
        let expired_before = self.expired_before(now);
        let is_open = |session: &&mut Session| session.head.lives_until(expired_before);
        let Some(session) = self.open.get_mut(&id).filter(is_open) else { return false };
        self.timers.renewals.on_renewal(now);
        let head = &mut session.head;
        let renewed = Head { ttl_ms: ttl_ms.unwrap_or(head.ttl_ms), last_active: now, ..*head };
        if *head != renewed {
            self.deadlines.remove(id, head.last_active, head.ttl_ms);
            self.deadlines.add(id, renewed.last_active, renewed.ttl_ms);
            *head = renewed;
            self.modified.heads.insert(id);
        }
        true
    }

    /// Decides whether to execute a request. In any case, the request renews the session and acknowledges replies.
    pub(crate) fn check_request(&mut self, tag: &SessionTag, command: &Command, now: LogTime) -> RequestDedup {
        if !self.renew(tag.session, None, now) {
            return RequestDedup::Reply(Reply::SessionExpired);
        }
        self.acknowledge(tag.session, tag.acked_below);
        self.check_duplicate(tag, command)
    }

    /// Drops the replies to all numbers below `acked_below`. An older value changes nothing.
    fn acknowledge(&mut self, id: SessionId, acked_below: u64) {
        let Some(session) = self.open.get_mut(&id).filter(|session| acked_below > session.head.acked_below) else {
            return;
        };
        session.head.acked_below = acked_below;
        self.modified.heads.insert(id);
        let (mut page, mut released) = (None, 0);
        session.replies.remove_below(acked_below, |number, stored| {
            released += stored.bytes();
            if page.replace(number / PAGE_NUMBERS) != Some(number / PAGE_NUMBERS) {
                self.modified.pages.insert((id, number / PAGE_NUMBERS));
            }
        });
        session.reply_bytes -= released;
        self.accounts.change_replies(Account::of(id, session.head.client), 0, released);
    }

    fn check_duplicate(&self, tag: &SessionTag, command: &Command) -> RequestDedup {
        let Some(session) = self.open.get(&tag.session) else { return RequestDedup::Reply(Reply::SessionExpired) };
        match session.replies.state_of(tag.number, session.head.acked_below) {
            RequestState::Acknowledged => return RequestDedup::Reply(Reply::Forgotten),
            RequestState::Executed(stored) => return RequestDedup::Reply(stored.to_reply().into_owned()),
            RequestState::New => {}
        }
        let bytes = reply_bytes_max(command);
        let is_full =
            session.replies.count() >= SESSION_REPLIES_MAX || session.reply_bytes + bytes > SESSION_REPLY_BYTES_MAX;
        // The client cannot acknowledge anything before it has this reply. So the other replies of the session do not
        // count against it.
        let is_first = tag.number == session.head.acked_below;
        let account = Account::of(tag.session, session.head.client);
        let kept = if is_first { 0 } else { session.reply_bytes };
        let has_share = kept + bytes <= SESSION_REPLY_BYTES_SHARE && (is_first || self.accounts.has_shares(account));
        if is_full && !is_first {
            return RequestDedup::Reply(Reply::SessionFull { limit: SessionLimit::Replies });
        }
        if !has_share && let Some(limit) = self.accounts.reply_limit(account, bytes) {
            return RequestDedup::Reply(Reply::SessionFull { limit });
        }
        RequestDedup::Execute
    }

    /// Keeps the reply to an executed request.
    pub(crate) fn record(&mut self, tag: &SessionTag, reply: &Reply) {
        let Some(session) = self.open.get_mut(&tag.session) else {
            unreachable!("a request without an open session was executed");
        };
        let bytes = reply_bytes(reply);
        session.reply_bytes += bytes;
        self.accounts.change_replies(Account::of(tag.session, session.head.client), bytes, 0);
        let is_new = session.replies.insert(tag.number, StoredReply::of(reply));
        assert!(is_new, "request {} of session {} was executed twice", tag.number, tag.session);
        self.modified.pages.insert((tag.session, tag.number / PAGE_NUMBERS));
    }

    pub(crate) fn has_reply(&self, tag: &SessionTag) -> bool {
        self.open.get(&tag.session).is_some_and(|session| session.replies.get(tag.number).is_some())
    }

    pub(crate) fn key_count(&self, id: SessionId) -> usize {
        self.open.get(&id).map_or(0, |session| session.keys.len())
    }

    /// Returns the ephemeral keys of the session, in order.
    pub(crate) fn keys_of(&self, id: SessionId) -> Vec<Bytes> {
        self.open.get(&id).map_or_else(Vec::new, |session| session.keys.iter().cloned().collect())
    }

    /// Attaches a key to its owner. Returns false if the owner does not exist or already has the key.
    pub(crate) fn add_key(&mut self, owner: Owner, key: &Bytes) -> bool {
        match owner {
            Owner::Session(id) => self.open.get_mut(&id).is_some_and(|session| session.keys.insert(key.clone())),
            Owner::Lease(id) => self.leases.add_key(id, key),
        }
    }

    /// Detaches a key from its owner, if the owner still exists.
    pub(crate) fn remove_key(&mut self, owner: Owner, key: &[u8]) {
        match owner {
            Owner::Session(id) => {
                if let Some(session) = self.open.get_mut(&id) {
                    session.keys.remove(key);
                }
            }
            Owner::Lease(id) => self.leases.remove_key(id, key),
        }
    }

    /// Returns up to `limit` open sessions that follow `after`, in the order in which they were opened.
    pub(crate) fn page(&self, after: Option<SessionId>, limit: usize, now: LogTime) -> SessionPage {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut open = self.open.range((after, Bound::Unbounded)).map(|(id, session)| {
            let Head { client, ttl_ms, last_active, .. } = session.head;
            let idle_ms = now.millis.saturating_sub(last_active.millis);
            SessionInfo { session: *id, client, ttl_ms, idle_ms, keys: session.keys.len() as u64 }
        });
        SessionPage { sessions: open.by_ref().take(limit).collect(), more: open.next().is_some() }
    }

    /// Returns the first session that the next entry ends without an [`Expiry`](expiry::Expiry).
    pub(crate) fn first_expired(&self, now: LogTime) -> Option<SessionId> {
        self.deadlines.first_before(self.expired_before(now))
    }

    /// Returns the time before which a deadline needs no [`Expiry`](expiry::Expiry). That is always true of the deadline zero,
    /// which only [`Sessions::expire_all_of`] sets. Such a session may still be open, because ending many takes several entries.
    fn expired_before(&self, now: LogTime) -> LogTime {
        LogTime { millis: if self.age_bound.is_some() { 1 } else { now.millis.max(1) } }
    }

    /// Makes all sessions of a user expire at once. Their heads record this, because ending them may take several
    /// entries, between which a replica may restart.
    pub(crate) fn expire_all_of(&mut self, user: u32) {
        for (id, session) in &mut self.open {
            let head = &mut session.head;
            if Account::of(*id, head.client) == Account::User(user) {
                self.deadlines.remove(*id, head.last_active, head.ttl_ms);
                (head.last_active, head.ttl_ms) = (LogTime::default(), 0);
                self.deadlines.add(*id, head.last_active, head.ttl_ms);
                self.modified.heads.insert(*id);
            }
        }
    }

    /// Replaces the users' stored replies that contain data by [`Reply::Forgotten`]. A duplicate is authorized by its
    /// own command, so it could otherwise fetch data that its user may no longer read. It is still not executed again.
    pub(crate) fn forget_reads_of(&mut self, users: &BTreeSet<u32>) {
        if users.is_empty() {
            return;
        }
        for (id, session) in &mut self.open {
            let account = Account::of(*id, session.head.client);
            if !matches!(account, Account::User(user) if users.contains(&user)) {
                continue;
            }
            for (number, stored) in session.replies.iter_mut() {
                let Some(reply) = stored.as_read_mut() else { continue };
                let released = reply_bytes(reply) - reply_bytes(&Reply::Forgotten);
                *reply = Reply::Forgotten;
                session.reply_bytes -= released;
                self.accounts.change_replies(account, 0, released);
                self.modified.pages.insert((*id, number / PAGE_NUMBERS));
            }
        }
    }

    /// Ends a session whose keys were deleted before. Returns the number of its replies.
    pub(crate) fn end(&mut self, id: SessionId) -> usize {
        let Some(session) = self.open.remove(&id) else { return 0 };
        self.deadlines.remove(id, session.head.last_active, session.head.ttl_ms);
        self.accounts.remove_session(Account::of(id, session.head.client), session.reply_bytes);
        self.modified.heads.insert(id);
        self.modified.pages.extend(session.replies.range(0..=u64::MAX).map(|(number, _)| (id, number / PAGE_NUMBERS)));
        session.replies.count()
    }
}

fn clamped(ttl_ms: u64) -> u64 {
    ttl_ms.clamp(SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX)
}

/// Returns the size that a reply is charged against the limits.
fn reply_bytes(reply: &Reply) -> usize {
    let results = if let Reply::Txn { results, .. } = reply { results.len() } else { 0 };
    REPLY_BYTES + RESULT_BYTES * results + reply.result_bytes()
}

/// Returns the maximum size that the reply to a command can be charged.
fn reply_bytes_max(command: &Command) -> usize {
    let results = if let Command::Txn(txn) = command { txn.then.len().max(txn.otherwise.len()) } else { 0 };
    REPLY_BYTES + RESULT_BYTES * results + command.result_bytes_max()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::{Item, KvLimits, Operation, OperationResult, ScanItem, SessionOwner, Txn};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn read() -> Command {
        Command::Txn(Txn::new().then(Operation::get("k")))
    }

    /// The reply to [`read`] for a value of this length.
    fn found(bytes: usize) -> Reply {
        let item =
            Item { value: vec![0; bytes].into(), version: 1, create_revision: 1, mod_revision: 1, session: None };
        let results = vec![OperationResult::Got { item: Some(ScanItem { key: "k".into(), item }) }];
        Reply::Txn { succeeded: true, revision: 1, results }
    }

    fn is_full(outcome: RequestDedup) -> bool {
        matches!(outcome, RequestDedup::Reply(Reply::SessionFull { .. }))
    }

    #[test]
    fn all_sessions_together_keep_a_bounded_number_of_bytes() {
        // All replies share one value.
        let reply = found(1 << 20);
        let mut sessions = Sessions::default();
        let mut kept = 0;
        let refused = (0..).find(|number| {
            let session = SessionId(number / 7);
            if number % 7 == 0 {
                // Each session has its own address, so that only the total limit applies.
                sessions.open(session, IpAddr::from([10, 0, 0, (number / 7) as u8]), 0, LogTime::default());
            }
            let tag = SessionTag { session, number: (number % 7) as u64 + 1, acked_below: 0 };
            match sessions.check_request(&tag, &read(), LogTime::default()) {
                RequestDedup::Execute => {
                    sessions.record(&tag, &reply);
                    kept += reply_bytes(&reply);
                    false
                }
                RequestDedup::Reply(rejection) => {
                    assert_eq!(rejection, Reply::SessionFull { limit: SessionLimit::RepliesOfAll });
                    true
                }
            }
        });
        assert!(refused.is_some() && kept <= SESSIONS_REPLY_BYTES_MAX && kept > SESSIONS_REPLY_BYTES_MAX - (2 << 20));
        sessions.end(SessionId(0));
        let tag = SessionTag { session: SessionId(1), number: 8, acked_below: 2 };
        assert!(matches!(sessions.check_request(&tag, &read(), LogTime::default()), RequestDedup::Execute));
    }

    #[test]
    fn a_session_may_use_its_share_when_the_total_limit_is_reached() {
        let now = LogTime::default();
        let mut sessions = Sessions::default();
        sessions.accounts.total_reply_bytes = SESSIONS_REPLY_BYTES_MAX;
        let (small, reply) =
            (Command::CloseSession { session: SessionId(0) }, Reply::Written { version: 1, revision: 1 });
        for id in [SessionId(1), SessionId(2)] {
            sessions.open(id, CLIENT, 0, now);
            let tag = |number| SessionTag { session: id, number, acked_below: 1 };
            assert!(is_full(sessions.check_request(&tag(1), &read(), now)));
            for number in 2..=(SESSION_REPLY_BYTES_SHARE / REPLY_BYTES) as u64 + 1 {
                assert!(matches!(sessions.check_request(&tag(number), &small, now), RequestDedup::Execute), "{number}");
                sessions.record(&tag(number), &reply);
            }
            assert!(is_full(sessions.check_request(&tag(10_000), &small, now)));
            assert!(
                matches!(sessions.check_request(&tag(1), &small, now), RequestDedup::Execute),
                "the first unacknowledged number"
            );
        }
    }

    #[test]
    fn the_first_unacknowledged_request_is_executed_in_a_full_session() {
        let now = LogTime::default();
        let mut sessions = Sessions::default();
        sessions.open(SessionId(1), CLIENT, 0, now);
        sessions.open.get_mut(&SessionId(1)).unwrap().reply_bytes = SESSION_REPLY_BYTES_MAX;
        let tag = |number| SessionTag { session: SessionId(1), number, acked_below: 3 };
        assert!(is_full(sessions.check_request(&tag(4), &read(), now)));
        assert!(matches!(sessions.check_request(&tag(3), &read(), now), RequestDedup::Execute));
    }

    /// Opens a session of the owner, and returns the tag of its first request.
    fn open_for(sessions: &mut Sessions, owner: SessionOwner) -> SessionTag {
        let session = SessionId::new(sessions.open.len() as u64, owner.nonce(0));
        assert!(matches!(sessions.open(session, CLIENT, 0, LogTime::default()), Reply::SessionOpened { .. }));
        SessionTag { session, number: 1, acked_below: 1 }
    }

    /// Keeps a large reply in one new session after the other. Returns the reply that rejects the first request.
    fn fill_with_replies(sessions: &mut Sessions, owner: SessionOwner) -> Reply {
        let reply = found(1 << 20);
        loop {
            let tag = open_for(sessions, owner);
            match sessions.check_request(&tag, &read(), LogTime::default()) {
                RequestDedup::Execute => sessions.record(&tag, &reply),
                RequestDedup::Reply(rejection) => return rejection,
            }
        }
    }

    #[test]
    fn the_replies_of_one_user_leave_capacity_for_others_and_those_of_all_users_for_nodes() {
        let mut sessions = Sessions::default();
        let full = |limit| Reply::SessionFull { limit };
        for user in 1..=4 {
            assert_eq!(fill_with_replies(&mut sessions, SessionOwner::User(user)), full(SessionLimit::RepliesOfClient));
        }
        assert_eq!(fill_with_replies(&mut sessions, SessionOwner::User(5)), full(SessionLimit::RepliesOfAll));
        let tag = open_for(&mut sessions, SessionOwner::Node);
        assert!(matches!(sessions.check_request(&tag, &read(), LogTime::default()), RequestDedup::Execute));
    }

    #[test]
    fn the_shares_of_one_user_are_bounded_and_do_not_use_up_the_total_limit() {
        let (mut sessions, reply) = (Sessions::default(), found(60 << 10));
        for _ in 0..SESSIONS_REPLY_BYTES_MAX / (60 << 10) {
            let tag = open_for(&mut sessions, SessionOwner::User(1));
            sessions.record(&tag, &reply);
        }
        let (small, now) = (Command::CloseSession { session: SessionId(0) }, LogTime::default());
        let first = open_for(&mut sessions, SessionOwner::User(1));
        assert!(is_full(sessions.check_request(&SessionTag { number: 2, ..first }, &small, now)));
        assert!(matches!(sessions.check_request(&first, &small, now), RequestDedup::Execute));
        let other = open_for(&mut sessions, SessionOwner::User(2));
        assert!(matches!(sessions.check_request(&other, &read(), now), RequestDedup::Execute));
    }

    #[test]
    fn the_sessions_of_one_user_leave_capacity_for_others_and_those_of_all_users_for_nodes() {
        let mut sessions = Sessions::default();
        let rejection = |sessions: &mut Sessions, owner: SessionOwner| {
            sessions.open(SessionId::new(1 << 40, owner.nonce(0)), [10, 0, 0, 1].into(), 0, LogTime::default())
        };
        for user in 1..=4 {
            for _ in 0..SESSIONS_PER_CLIENT_MAX {
                open_for(&mut sessions, SessionOwner::User(user));
            }
            let limit = match user {
                4 => SessionLimit::Sessions { max: SESSIONS_MAX as u64 },
                _ => SessionLimit::SessionsOfUser { max: SESSIONS_PER_CLIENT_MAX as u64 },
            };
            assert_eq!(rejection(&mut sessions, SessionOwner::User(user)), Reply::SessionFull { limit });
        }
        open_for(&mut sessions, SessionOwner::Node);
    }

    #[test]
    fn a_nonce_names_its_owner_whatever_its_random_bits_are() {
        for owner in [SessionOwner::User(0), SessionOwner::User(7), SessionOwner::Anonymous, SessionOwner::Node] {
            assert_eq!([0, u64::MAX].map(|random| SessionId::new(9, owner.nonce(random)).owner()), [owner; 2]);
        }
    }

    #[test]
    fn a_reply_is_never_charged_more_than_its_estimate() {
        assert!(reply_bytes(&found(KvLimits::APPLIED.value_bytes_max)) <= reply_bytes_max(&read()));
    }
}
