//! Exactly-once execution: a request of a session is executed once, and every copy gets the first reply. A session
//! ends only at an expiry that names it, and nothing is executed in it afterwards (Raft thesis §6.3). All nodes give the same
//! replies, also when they apply an entry again after a crash.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use consensus_api::{LogIndex, LogTime, NodeId, SharedEntry};
use kv_machine::{Batch, Command, Replies, Reply, SessionId, SessionTag, batch_in};

use super::{Violation, violated};
use crate::protocol::entry_data::{Content, EntryData};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SessionNews {
    Opened(SessionId),
    Expired(SessionId),
    /// A duplicate got its reply from the session table.
    Responded {
        session: SessionId,
        number: u64,
    },
    Forgotten {
        session: SessionId,
        number: u64,
    },
}

#[derive(Debug)]
struct SessionState {
    ttl_ms: u64,
    last_active: LogTime,
    has_ended: bool,
    is_reported: bool,
    acked_below: u64,
    /// The first reply to each request.
    first_replies: BTreeMap<u64, Reply>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    through: LogIndex,
    now: LogTime,
    replies: BTreeMap<LogIndex, u64>,
    sessions: BTreeMap<SessionId, SessionState>,
}

impl Sessions {
    pub(super) fn replied(
        &mut self,
        node: NodeId,
        entry: &SharedEntry,
        reply: &Bytes,
    ) -> Result<Vec<SessionNews>, Violation> {
        let index = entry.index;
        let mut hasher = DefaultHasher::new();
        reply.hash(&mut hasher);
        let hash = hasher.finish();
        if *self.replies.entry(index).or_insert(hash) != hash {
            let reply = Replies::decode(reply);
            return violated!(
                "sessions",
                "node {node} at {index} gives a different reply than another node: {reply:?}"
            );
        }
        if index <= self.through {
            return Ok(Vec::new());
        }
        self.through = index;
        self.now = self.now.max(entry.log_time);
        let mut news = Vec::new();
        let Some(data) = entry.payload.command() else { return Ok(news) };
        if let Some(EntryData { content: Content::Expiry(expiry), .. }) = EntryData::decode(data) {
            for (_, state) in self.sessions.iter_mut().filter(|(id, _)| expiry.owners.contains(id)) {
                let is_overdue = state.last_active.millis.saturating_add(state.ttl_ms) < self.now.millis;
                state.has_ended |= is_overdue && state.last_active < expiry.bound.renewed_before;
            }
        }
        let (Ok(batch), Ok(replies)) = (Batch::decode(batch_in(data)), Replies::decode(reply)) else { return Ok(news) };
        for (request, reply) in batch.requests.iter().zip(&replies.replies) {
            let found = match (&request.session, &request.command) {
                (_, Command::OpenSession { .. }) => self.opened(reply),
                (_, Command::KeepAlive { session, acked_below, .. }) => self.kept_alive(*session, *acked_below, reply),
                (_, Command::CloseSession { session }) => {
                    if !matches!(reply, Reply::SessionFull { .. })
                        && let Some(state) = self.sessions.get_mut(session)
                    {
                        state.has_ended = true;
                    }
                    Ok(None)
                }
                (Some(tag), _) => self.responded(tag, reply),
                (None, _) => Ok(None),
            };
            match found {
                Ok(found) => news.extend(found),
                Err(details) => return violated!("sessions", "node {node} at {index} {details}"),
            }
        }
        Ok(news)
    }

    fn opened(&mut self, reply: &Reply) -> Result<Option<SessionNews>, String> {
        let Reply::SessionOpened { session, ttl_ms } = reply else { return Ok(None) };
        let state = SessionState {
            ttl_ms: *ttl_ms,
            last_active: self.now,
            has_ended: false,
            is_reported: false,
            acked_below: 1,
            first_replies: BTreeMap::new(),
        };
        match self.sessions.insert(*session, state) {
            Some(_) => Err(format!("opens session {session} a second time")),
            None => Ok(Some(SessionNews::Opened(*session))),
        }
    }

    fn kept_alive(&mut self, id: SessionId, acked_below: u64, reply: &Reply) -> Result<Option<SessionNews>, String> {
        let now = self.now;
        let open = self.sessions.get_mut(&id).filter(|state| !state.has_ended);
        match (open, reply) {
            (Some(state), Reply::KeptAlive { ttl_ms, .. }) => {
                (state.ttl_ms, state.last_active) = (*ttl_ms, now);
                state.acked_below = state.acked_below.max(acked_below);
                Ok(None)
            }
            (None, Reply::KeptAlive { .. }) => Err(format!("renews session {id}, which is not open")),
            (Some(_), Reply::SessionExpired) => Err(format!("expires session {id} too early")),
            (None, Reply::SessionExpired) => Ok(self.report_expired(id)),
            _ => Ok(None),
        }
    }

    fn report_expired(&mut self, id: SessionId) -> Option<SessionNews> {
        let state = self.sessions.get_mut(&id)?;
        (!std::mem::replace(&mut state.is_reported, true)).then_some(SessionNews::Expired(id))
    }

    fn responded(&mut self, tag: &SessionTag, reply: &Reply) -> Result<Option<SessionNews>, String> {
        let (now, SessionTag { session, number, acked_below }) = (self.now, *tag);
        let Some(state) = self.sessions.get_mut(&session) else {
            return match reply {
                Reply::SessionExpired => Ok(None),
                reply => {
                    Err(format!("replies to request {number} of session {session}, which is not open, with {reply:?}"))
                }
            };
        };
        if state.has_ended {
            return match reply {
                Reply::SessionExpired => Ok(self.report_expired(session)),
                reply => Err(format!(
                    "replies to request {number} of session {session}, which has expired or was closed, with {reply:?}"
                )),
            };
        }
        if *reply == Reply::SessionExpired {
            return Err(format!("expires session {session} too early, for request {number}"));
        }
        state.last_active = now;
        state.acked_below = state.acked_below.max(acked_below);
        if number < state.acked_below {
            return match reply {
                Reply::Forgotten => Ok(Some(SessionNews::Forgotten { session, number })),
                reply => Err(format!(
                    "replies to request {number} of session {session}, which was acknowledged, with {reply:?}"
                )),
            };
        }
        match (state.first_replies.get(&number), reply) {
            (Some(first), reply) if first == reply => Ok(Some(SessionNews::Responded { session, number })),
            (Some(first), reply) => Err(format!(
                "replies to request {number} of session {session} with {reply:?}, but its first reply was {first:?}"
            )),
            (None, Reply::Forgotten) => {
                Err(format!("has forgotten request {number} of session {session}, which is not acknowledged"))
            }
            (None, reply) if reply.is_retryable() => Ok(None),
            (None, reply) => {
                state.first_replies.insert(number, reply.clone());
                Ok(None)
            }
        }
    }
}
