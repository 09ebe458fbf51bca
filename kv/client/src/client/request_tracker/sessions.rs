//! Opens the session of the tracker, and replaces it once it has expired.

use std::time::Duration;

use kv_api::Reply;
use runtime::time::Instant;

use super::{Pending, RequestKind, RequestTracker, Waiter};
use crate::client::error::ClientError;
use crate::client::session::{Phase, Session};
use crate::error::without_advice;
use crate::protocol::ErrorCode;
use crate::wire::{Failure, Response};

impl<W: Waiter> RequestTracker<W> {
    /// Returns whether the write creates ephemeral keys in a session that the client has abandoned and is closing.
    pub(super) fn has_lost_its_keys(&self, id: u64) -> bool {
        self.pending.get(&id).is_some_and(|pending| {
            let is_ephemeral = matches!(&pending.kind, RequestKind::Write(command) if command.is_ephemeral());
            is_ephemeral && pending.number.map(|(session, _)| session) != self.session.id()
        })
    }

    /// Handles the reply that the write's session has ended, which means that this copy of the write was not applied.
    pub(super) fn on_session_expired(&mut self, id: u64) {
        let of = self.pending.get(&id).and_then(|pending| pending.number).map(|(session, _)| session);
        if of.is_some() && of == self.session.id() {
            self.replace_session();
        }
        let Some(pending) = self.pending.get_mut(&id) else { return };
        match pending.unknown_reason.take() {
            Some(reason) => {
                let reason = format!("{reason}, and then the session ended");
                self.complete(id, Err(ClientError::Unknown { reason }));
            }
            // No copy was applied, and no key was lost with the session, so treat the write as if it had never been
            // sent.
            None if of > self.last_loss => {
                pending.number = None;
                self.ready.push_back(id);
            }
            None => self.complete(id, Err(ClientError::SessionExpired)),
        }
    }

    /// Handles the response to a request that opens or renews the session.
    pub(super) fn on_open_response(&mut self, id: u64, response: Response, now: Instant) {
        match response {
            Response::Reply(Reply::SessionOpened { session, ttl_ms }) => {
                self.discard(id);
                self.session.on_opened(session, now, Duration::from_millis(ttl_ms));
                self.requeue_unnumbered();
            }
            Response::Reply(Reply::KeptAlive { ttl_ms, .. }) => {
                self.discard(id);
                if let Some(session) = self.session.id() {
                    self.session.on_opened(session, now, Duration::from_millis(ttl_ms));
                }
            }
            Response::Failed(Failure { code, .. }) if code.is_transient() => self.retry(id, now),
            Response::Reply(Reply::SessionExpired) => {
                self.discard(id);
                self.replace_session();
            }
            // A renewal is tried again until the session may have expired.
            _ if self.session.id().is_some() => self.retry(id, now),
            response => {
                self.discard(id);
                self.session.phase = Phase::Unopened;
                if let Response::Failed(
                    failure @ Failure { code: ErrorCode::Unauthenticated | ErrorCode::Forbidden, .. },
                ) = &response
                {
                    for id in std::mem::take(&mut self.unnumbered) {
                        self.on_failure(id, failure.clone(), now);
                    }
                    return;
                }
                let message = match response {
                    // Keep the message's advice, because a retry would not help.
                    Response::Reply(Reply::SessionFull { limit }) => limit.to_string(),
                    Response::Failed(failure) => without_advice(&failure.message).to_owned(),
                    response => format!("unexpected response {response:?}"),
                };
                for id in std::mem::take(&mut self.unnumbered) {
                    let reason = format!("cannot open a session: {message}");
                    self.complete(id, Err(ClientError::NotApplied { reason }));
                }
            }
        }
    }

    /// Replaces a session that has ended, or must be assumed to have ended. Later writes use the new session.
    pub(super) fn replace_session(&mut self) {
        let ended = std::mem::replace(&mut self.session, Session::new());
        // Discard pending opens and renewals: their responses would be mistaken for those of the new session.
        let stale: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, pending)| matches!(pending.kind, RequestKind::Open))
            .map(|(id, _)| *id)
            .collect();
        for id in stale {
            self.discard(id);
        }
        self.requeue_unnumbered();
        if ended.has_keys {
            (self.last_loss, self.has_unreported_loss) = (ended.id(), true);
            // Fail the unsent writes too: their callers may also rely on the lost keys, for example on a lock.
            let is_unsent =
                |pending: &Pending<W>| matches!(pending.kind, RequestKind::Write(_)) && pending.number.is_none();
            let mut unsent: Vec<u64> = self.pending.iter().filter(|(_, p)| is_unsent(p)).map(|(id, _)| *id).collect();
            unsent.sort_unstable();
            for id in unsent {
                self.complete(id, Err(ClientError::SessionExpired));
            }
        }
    }

    /// Moves the writes that wait for the session to the front of the ready queue.
    pub(super) fn requeue_unnumbered(&mut self) {
        self.unnumbered.append(&mut self.ready);
        std::mem::swap(&mut self.unnumbered, &mut self.ready);
    }
}
