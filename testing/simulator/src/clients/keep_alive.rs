//! A client that keeps its session alive by sending keep-alives to every node, several times within the session's
//! lifetime. The session must therefore never expire, however long a leader sleeps and however often leaders change.
//! The only exception is that the cluster may refuse every attempt: because the leader is overloaded, or because the
//! users keep changing.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{MonoTime, Rejection, RequestId};
use kv_machine::{AUTH_CHANGED_REPLY, Command, Reply, SessionId};

use super::ClientError;
use super::propose::propose;
use crate::world::{Response, World};

const TTL: Duration = Duration::from_secs(2);
/// The keep-alive interval. It is longer than the tick interval, so that an idle cluster still ticks.
const INTERVAL: Duration = Duration::from_millis(400);
/// The time between two attempts until one succeeds.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    /// The session, or `None` until an attempt to open it has succeeded.
    session: Option<SessionId>,
    /// When each open request was sent.
    requests: BTreeMap<RequestId, MonoTime>,
    /// The send time of the last attempt that the cluster has refused, unless a later attempt has succeeded.
    refused_at: Option<MonoTime>,
    pub(super) wakes_at: MonoTime,
}

impl KeepAlive {
    pub(super) fn wake(&mut self, world: &mut World) -> Result<(), ClientError> {
        let now = world.now();
        if self.wakes_at > now {
            return Ok(());
        }
        self.wakes_at = now + RETRY_DELAY;
        let command = match self.session {
            Some(session) => Command::KeepAlive { session, ttl_ms: None, acked_below: 0 },
            None => Command::open_session(u64::try_from(TTL.as_millis()).unwrap_or(u64::MAX)),
        };
        for node in world.ids() {
            self.requests.extend(propose(world, node, command.clone())?.map(|request| (request, now)));
        }
        Ok(())
    }

    /// Handles the response to a keep-alive client's request. Returns false if the response is for another client.
    pub(super) fn receive(&mut self, response: &Response, now: MonoTime) -> Result<bool, ClientError> {
        let Some(sent_at) = self.requests.remove(&response.id()) else { return Ok(false) };
        let reply = match response {
            Response::Done { reply, .. } if reply == AUTH_CHANGED_REPLY => {
                self.refused_at = self.refused_at.max(Some(sent_at));
                return Ok(true);
            }
            Response::Done { reply, .. } => Reply::decode(reply)?,
            Response::Rejected { reason, .. } => {
                if *reason == Rejection::Busy {
                    self.refused_at = self.refused_at.max(Some(sent_at));
                }
                return Ok(true);
            }
            Response::Read { .. } => return Ok(true),
        };
        match (reply, self.session) {
            // The other copies have opened further sessions, which expire. This session may have expired too if the
            // response is late.
            (Reply::SessionOpened { session, .. }, None) if now.since(sent_at) < TTL / 2 => {
                self.session = Some(session)
            }
            (Reply::KeptAlive { .. }, Some(_)) => {}
            (Reply::SessionExpired, Some(session)) if self.refused_at.is_none() => {
                return Err(ClientError::ExpiredTooEarly { session, ttl: TTL, interval: INTERVAL });
            }
            (Reply::SessionExpired, Some(_)) => {
                *self = KeepAlive::default();
                return Ok(true);
            }
            _ => return Ok(true),
        }
        // The session's lifetime counts from the time of the request, because the response may be late.
        self.refused_at.take_if(|at| *at <= sent_at);
        self.wakes_at = self.wakes_at.max(sent_at + INTERVAL);
        Ok(true)
    }
}
