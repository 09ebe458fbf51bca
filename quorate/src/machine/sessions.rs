//! Executes each command once, and keeps its reply for a proposer that repeats it ([`consensus_api::session`]).
//!
//! ```text
//!   session id + 0        ──▶ Head
//!   session id + number   ──▶ the reply, if it is kept
//!   "ages"                ──▶ a recent bound on the ages of the sessions
//! ```
//!
//! **No session is forgotten early.** Each entry states the ages that the proposer's [timers](RenewalTimers) have measured, and
//! ends only the sessions that are old enough by that measure.
//!
//! A reply is kept for as long as its command is remembered, and a full memory refuses new keys instead.
//!
//! Sessions are replicated state, but builds may word replies differently, so no node may decide by the size of its own
//! replies. The proposer decides for all: its entry states [how many keys fit](Sessions::keys_max). The replies can
//! therefore exceed their limit by those of the commands in flight, which admission control bounds.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use consensus_api::session::{AgeBound, Deadlines, RenewalTimers, ReplyWindow, RequestState, deadline};
use consensus_api::{Data, LogTime, TableBatch, Tables, codec};
use serde::{Deserialize, Serialize};

use super::tables::SESSIONS;
use super::{AGE_MAX, Envelope, Format, MachineError, Outcome, SessionId, Terms};

/// The number of sessions at which no idempotency key is added. It is also the limit on the replies of one node's session.
/// It affects the result of commands, so it is a constant.
pub(crate) const KEYS_MAX: usize = 1 << 20;
/// The size of the keys' replies at which no key is added. Before the third format, it limited all kept replies.
pub(super) const REPLY_BYTES_MAX: usize = 64 << 20;
/// The largest reply that fits into a record, which also holds the reply's length.
const RECORD_REPLY_BYTES_MAX: usize = codec::VALUE_BYTES_MAX - 2 * size_of::<u64>();
/// The maximum number of sessions that one command ends while there is room. A command opens at most one.
const EXPIRED_PER_COMMAND_MAX: usize = 16;
/// The number under which a session's head is stored.
const HEAD: u64 = 0;
/// The key of the stored [`AgeBound`]. The key of every other record is longer.
const AGES_KEY: &[u8] = b"ages";
const AGE_MAX_MS: u64 = AGE_MAX.as_secs() * 1000;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Head {
    last_active: LogTime,
    ttl_ms: u64,
    acked_below: u64,
}

#[derive(Debug, Default)]
struct Session {
    head: Head,
    replies: ReplyWindow<Option<Data>>,
}

/// The records that differ from the table, each with whether the table has a record under that key.
#[derive(Debug, Default)]
struct Modified(BTreeMap<(SessionId, u64), bool>);

impl Modified {
    fn on_put(&mut self, id: &SessionId, number: u64, is_new: bool) {
        self.0.entry((id.clone(), number)).or_insert(!is_new);
    }

    /// A record that comes and goes between two writes leaves nothing to write.
    fn on_remove(&mut self, id: &SessionId, number: u64) {
        let key = (id.clone(), number);
        if self.0.remove(&key) != Some(false) {
            self.0.insert(key, true);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    deadlines: Deadlines<SessionId>,
    reply_bytes: usize,
    /// The number of idempotency keys, and their part of `reply_bytes`.
    keys: usize,
    key_reply_bytes: usize,
    modified: Modified,
    /// The stored bound, with which a node continues after a restart, and whether it differs from the table.
    ages: AgeBound,
    are_ages_modified: bool,
    /// This node's timers. They are not replicated.
    timers: RenewalTimers,
}

fn size_of_reply(reply: &Option<Data>) -> usize {
    reply.as_ref().map_or(0, |reply| reply.0.len())
}

impl Sessions {
    /// Returns the number of keys at which this node's memory is full.
    pub(super) fn keys_max(&self) -> u32 {
        let fitting = match self.key_reply_bytes {
            ..REPLY_BYTES_MAX => KEYS_MAX as u64,
            bytes => self.keys as u64 * REPLY_BYTES_MAX as u64 / bytes as u64,
        };
        // The cast is exact: the number is at most `KEYS_MAX`.
        fitting.max(1) as u32
    }

    /// Advances this node's timers, and returns the ages for its next proposals.
    pub(super) fn advance_timers(&mut self, elapsed: Duration, applied: LogTime) -> AgeBound {
        self.timers.advance(elapsed, self.ages);
        self.timers.bound(self.deadlines.renewed_since().unwrap_or(applied), applied)
    }

    /// Returns the outcome of a command that must not be executed. `terms` come from the command's entry.
    pub(super) fn refuse(&mut self, envelope: &Envelope, terms: Terms, now: LogTime) -> Option<Outcome> {
        if let Some(ages) = terms.ages.filter(|ages| ages.is_due_after(self.ages.renewed_before)) {
            (self.ages, self.are_ages_modified) = (ages, true);
        }
        // A horizon is never after `renewed_before`, so a session whose deadline is before the horizon is covered.
        let (keys_max, horizon) = (terms.keys_max as usize, terms.ages.map_or(now, |ages| ages.horizon.min(now)));
        self.end_expired(horizon, EXPIRED_PER_COMMAND_MAX + self.keys.saturating_sub(keys_max));
        let session = self.open.get(&envelope.session);
        match session.map(|session| session.replies.state_of(envelope.number, session.head.acked_below)) {
            Some(RequestState::Executed(reply)) => return Some(Outcome::Repeated(reply.clone())),
            Some(RequestState::Acknowledged) => return Some(Outcome::Expired),
            Some(RequestState::New) | None => {}
        }
        if deadline(envelope.created, AGE_MAX_MS) < now {
            return Some(Outcome::Expired);
        }
        let is_full = match (session, &envelope.session) {
            (None, SessionId::Key(_)) => self.open.len() >= KEYS_MAX || self.keys >= keys_max,
            _ => envelope.number.saturating_sub(envelope.acked_below) >= KEYS_MAX as u64,
        };
        is_full.then_some(Outcome::Full)
    }

    /// Records that a command was executed, and drops the replies that it acknowledges.
    pub(super) fn record(&mut self, envelope: &Envelope, reply: &Option<Data>, now: LogTime) {
        let id = &envelope.session;
        let before = self.open.get(id).map(|session| session.head);
        if let Some(Head { last_active, ttl_ms, .. }) = before {
            self.deadlines.remove(id.clone(), last_active, ttl_ms);
        }
        let acked_below = envelope.acked_below.max(before.map_or(0, |head| head.acked_below));
        self.set_head(id, Head { last_active: now, ttl_ms: envelope.ttl_ms.saturating_add(AGE_MAX_MS), acked_below });
        self.timers.on_renewal(now);
        self.modified.on_put(id, HEAD, before.is_none());
        self.remove_replies(id, acked_below);
        let room = match Format::of(envelope.version) {
            Format::First | Format::Second => REPLY_BYTES_MAX.saturating_sub(self.reply_bytes),
            Format::Third => usize::MAX,
        };
        let kept = reply.clone().filter(|reply| reply.0.len() <= room.min(RECORD_REPLY_BYTES_MAX));
        self.insert_reply(id, envelope.number, kept);
        self.modified.on_put(id, envelope.number, true);
    }

    fn set_head(&mut self, id: &SessionId, head: Head) {
        self.deadlines.add(id.clone(), head.last_active, head.ttl_ms);
        self.open.entry(id.clone()).or_default().head = head;
    }

    fn insert_reply(&mut self, id: &SessionId, number: u64, reply: Option<Data>) {
        self.reply_bytes += size_of_reply(&reply);
        if let SessionId::Key(_) = id {
            (self.keys, self.key_reply_bytes) = (self.keys + 1, self.key_reply_bytes + size_of_reply(&reply));
        }
        let is_new = self.open.get_mut(id).is_some_and(|session| session.replies.insert(number, reply));
        assert!(is_new, "command {number} of {id:?} was executed twice, or without a session");
    }

    fn remove_replies(&mut self, id: &SessionId, end: u64) {
        let Some(session) = self.open.get_mut(id) else { return };
        session.replies.remove_below(end, |number, reply| {
            self.reply_bytes -= size_of_reply(reply);
            if let SessionId::Key(_) = id {
                (self.keys, self.key_reply_bytes) = (self.keys - 1, self.key_reply_bytes - size_of_reply(reply));
            }
            self.modified.on_remove(id, number);
        });
    }

    fn end_expired(&mut self, now: LogTime, count_max: usize) {
        for _ in 0..count_max {
            let Some(id) = self.deadlines.first_before(now) else { return };
            self.remove_replies(&id, u64::MAX);
            let Some(Session { head, .. }) = self.open.remove(&id) else { unreachable!("{id:?} has a deadline") };
            self.modified.on_remove(&id, HEAD);
            self.deadlines.remove(id, head.last_active, head.ttl_ms);
        }
    }

    /// Adds the changes since the last call to `batch`.
    pub(super) fn take_changes(&mut self, batch: &mut TableBatch) -> Result<(), MachineError> {
        if std::mem::take(&mut self.are_ages_modified) {
            batch.put(SESSIONS, AGES_KEY, codec::encode(&self.ages)?);
        }
        for (id, number) in std::mem::take(&mut self.modified.0).into_keys() {
            let session = self.open.get(&id);
            let value = match number {
                HEAD => session.map(|session| codec::encode(&session.head)),
                _ => session.and_then(|session| session.replies.get(number)).map(codec::encode),
            };
            // The encoded id states its length, so a session's records are adjacent, and its head comes first.
            let key = [&codec::encode(&id)?[..], &number.to_be_bytes()].concat();
            batch.changes.push((SESSIONS, key.into(), value.transpose()?));
        }
        Ok(())
    }

    pub(super) fn load(tables: &dyn Tables) -> Result<Sessions, MachineError> {
        let (mut sessions, mut outcome) =
            (Sessions { timers: RenewalTimers::after_load(), ..Sessions::default() }, Ok(()));
        tables.scan(SESSIONS, &[], None, &mut |key, value| {
            outcome = sessions.load_record(key, value);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome.map(|()| sessions)
    }

    fn load_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), MachineError> {
        if key == AGES_KEY {
            self.ages = codec::decode(value)?;
            return Ok(());
        }
        let (id, number) = key.split_last_chunk().unwrap_or((&[], &[0; 8]));
        let id = codec::decode(id)?;
        match u64::from_be_bytes(*number) {
            HEAD => self.set_head(&id, codec::decode(value)?),
            number => self.insert_reply(&id, number, codec::decode(value)?),
        }
        Ok(())
    }
}
