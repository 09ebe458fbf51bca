//! Encodes the requests that the [proposer](replica::proposer) has admitted together as one entry, and decodes their replies.
//!
//! Requests share an entry only if the same version of the users has authorized them. Sharing does not change a request's
//! outcome: an entry stays within the state machine's [limits](EntrySize), and a request that reaches a limit because of
//! the others gets another entry.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Applied, Limits, Pressure, Queue, Rejection, RequestError};
use futures_util::future::BoxFuture;
use kv_api::protocol::Consistency;
use kv_api::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Batch, Command, Quantity, Replies, Reply, Request, SessionLimit,
};
use kv_machine::{AUTH_CHANGED_REPLY, AuthState, UNCERTAIN_RENEWAL};
use replica::proposer::{Flow, Proposer, Target, Write};
use runtime::time::Instant;

use super::urgency::{class_of, opens_session, takes_early_reply};
use crate::backend::{Backend, too_large};
use crate::error::{Error, Unknown};
use crate::limit::Limit;

/// The maximum size of the commands in an entry. An entry with a single command may be larger.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The size of a request in an entry, beyond its keys and values.
const REQUEST_BYTES: usize = 32;

/// What the commands of an entry add up to.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntrySize {
    /// The total of [`Command::bytes`].
    pub bytes: usize,
    /// The maximum number of bytes that the reads of all commands may return.
    pub result_bytes: usize,
    written_bytes: usize,
}

impl EntrySize {
    /// Returns the size with one more command.
    #[must_use]
    pub fn with(self, command: &Command) -> EntrySize {
        EntrySize {
            bytes: self.bytes + command.bytes(),
            result_bytes: self.result_bytes + command.result_bytes_max(),
            written_bytes: self.written_bytes + command.written_bytes_max(),
        }
    }

    /// Returns whether no command can fail because of the reads and writes of the others.
    pub fn is_within_limits(self) -> bool {
        self.bytes <= ENTRY_BYTES_MAX
            && self.result_bytes <= BATCH_RESULT_BYTES_MAX
            && self.written_bytes <= BATCH_WRITTEN_BYTES_MAX
    }
}

/// What the requests of an entry have in common.
#[derive(Clone)]
pub(super) struct Terms {
    users: Arc<AuthState>,
    takes_early_reply: bool,
    opens_session: bool,
}

impl PartialEq for Terms {
    fn eq(&self, other: &Terms) -> bool {
        let [own, other] = [self, other].map(|it| (it.users.version, it.takes_early_reply, it.opens_session));
        own == other
    }
}

/// What the log has done with a request.
#[derive(Debug)]
pub(super) enum Proposed {
    Done(Result<Reply, Error>),
    /// The request was not applied. Its permissions must be checked again.
    UsersChanged(Box<Request>),
}

/// Returns the error of a renewal that was proposed again. Its first copy may have taken effect, so only the state machine's
/// rejection is certain.
pub(super) fn of_second_copy(error: Error) -> Error {
    match error {
        Error::Unknown(_) | Error::Mvcc(_) => error,
        _ => Unknown::Abandoned("the renewal was proposed, but not confirmed").into(),
    }
}

/// The way of all clients' requests into the log.
pub(super) struct Entries {
    backend: Arc<Backend>,
    proposer: Proposer<Entries>,
}

impl Entries {
    pub(super) fn new(backend: Arc<Backend>) -> Arc<Entries> {
        Arc::new(Entries { proposer: Proposer::new(&backend.settings.engine_options, Limits::default()), backend })
    }

    /// Proposes requests that `users` have authorized, and returns their outcomes in order.
    pub(super) async fn propose(
        self: &Arc<Self>,
        flow: Flow,
        users: Arc<AuthState>,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Proposed> {
        let (class, takes_early_reply) = (class_of(&requests), takes_early_reply(&requests));
        let key = Terms { users, takes_early_reply, opens_session: takes_early_reply && opens_session(&requests) };
        let renewals = takes_early_reply.then(|| (key.clone(), requests.clone()));
        let mut outcomes = self.proposer.submit(self, Write { commands: requests, key, flow, class, deadline }).await;
        if let Some((key, renewals)) = renewals {
            let pairs = outcomes.iter_mut().zip(renewals).filter(|(outcome, _)| is_uncertain(outcome));
            let (uncertain, commands): (Vec<_>, Vec<_>) = pairs.unzip();
            let write = Write { commands, key: Terms { takes_early_reply: false, ..key }, flow, class, deadline };
            let repeated = Box::pin(self.proposer.submit(self, write)).await;
            for (outcome, repeated) in uncertain.into_iter().zip(repeated) {
                *outcome = match repeated {
                    Proposed::Done(outcome) => Proposed::Done(outcome.map_err(of_second_copy)),
                    unapplied @ Proposed::UsersChanged(_) => unapplied,
                };
            }
        }
        outcomes
    }

    /// Returns the replies in the result of an entry, or `None` if the users have changed.
    async fn replies_in(&self, applied: Applied, deadline: Instant) -> Result<Option<Vec<Reply>>, Error> {
        if applied.reply != AUTH_CHANGED_REPLY {
            let replies = Replies::decode(&applied.reply).map_err(|error| Unknown::InvalidReply(error.to_string()))?;
            return Ok(Some(replies.replies));
        }
        if self.backend.log.status().applied_index < applied.index {
            // The reply has come from the leader, and the callers need the new users to check the permissions again.
            Box::pin(self.backend.barrier(Consistency::Linearizable, deadline - Instant::now())).await?;
        }
        Ok(None)
    }

    /// Gives the requests that have reached a limit of their shared entry another entry. The first request has had the whole
    /// entry, so each repetition has fewer requests.
    fn repeat_excess<'a>(
        &'a self,
        terms: &'a Terms,
        batch: Batch,
        outcomes: &'a mut [Proposed],
        deadline: Instant,
    ) -> BoxFuture<'a, ()> {
        let pairs = outcomes.iter_mut().zip(batch.requests).skip(1);
        let (excess, requests): (Vec<_>, Vec<_>) = pairs.filter(|(outcome, _)| exceeds_entry(outcome)).unzip();
        Box::pin(async move {
            match self.execute(terms, requests, deadline).await {
                Ok(repeated) => excess.into_iter().zip(repeated).for_each(|(outcome, repeated)| *outcome = repeated),
                Err(error) => excess.into_iter().for_each(|outcome| *outcome = self.failed(error.clone())),
            }
        })
    }
}

fn is_uncertain(outcome: &Proposed) -> bool {
    matches!(outcome, Proposed::Done(Ok(reply)) if *reply == UNCERTAIN_RENEWAL)
}

fn exceeds_entry(outcome: &Proposed) -> bool {
    let Proposed::Done(Ok(reply)) = outcome else { return false };
    matches!(
        reply,
        Reply::SessionFull { limit: SessionLimit::Entry } | Reply::TooLarge { what: Quantity::BatchBytes, .. }
    )
}

impl Target for Entries {
    type Command = Request;
    type Reply = Proposed;
    type Key = Terms;
    type Size = EntrySize;

    /// The limits of a command bound its work, and most commands take microseconds.
    const INITIAL_COMMANDS: usize = 4096;

    fn proposer(&self) -> &Proposer<Entries> {
        &self.proposer
    }

    fn size_bytes(request: &Request) -> usize {
        REQUEST_BYTES + request.command.bytes()
    }

    fn fits(&self, size: &mut EntrySize, request: &Request) -> bool {
        *size = size.with(&request.command);
        size.is_within_limits()
    }

    fn current_pressure(&self) -> Pressure {
        self.backend.log.pressure()
    }

    async fn execute(
        &self,
        terms: &Terms,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Result<Vec<Proposed>, RequestError> {
        let (log, count, batch) = (&self.backend.log, requests.len(), Batch { requests });
        let fail_all = |error: Error| Ok(std::iter::repeat_n(error, count).map(|it| Proposed::Done(Err(it))).collect());
        let (entry, timeout) = match terms.users.encode_batch(&batch) {
            Ok(entry) => (entry, deadline - Instant::now()),
            Err(error) => return fail_all(too_large(error)),
        };
        let applied = match terms.takes_early_reply {
            true => log.propose_with_early_reply(entry, timeout).await?,
            false => log.append(entry, timeout).await?,
        };
        let replies = match self.replies_in(applied, deadline).await {
            Ok(Some(replies)) if replies.len() == count => replies,
            Ok(Some(replies)) => {
                return fail_all(
                    Unknown::InvalidReply(format!("{} replies to {count} requests", replies.len())).into(),
                );
            }
            Ok(None) => return Ok(batch.requests.into_iter().map(|it| Proposed::UsersChanged(Box::new(it))).collect()),
            Err(error) => return fail_all(error),
        };
        let is_final = |reply: &&Reply| !terms.takes_early_reply || **reply != UNCERTAIN_RENEWAL;
        replies.iter().filter(is_final).filter_map(Limit::of_reply).for_each(Limit::report);
        let mut outcomes = Vec::from_iter(replies.into_iter().map(|reply| Proposed::Done(Ok(reply))));
        if !terms.takes_early_reply && outcomes.iter().skip(1).any(exceeds_entry) {
            self.repeat_excess(terms, batch, &mut outcomes, deadline).await;
        }
        Ok(outcomes)
    }

    fn failed(&self, error: RequestError) -> Proposed {
        Proposed::Done(Err(self.backend.write_error(error)))
    }

    fn refused(&self, _: Request, queue: Queue, waited: Duration) -> Proposed {
        let error = match self.backend.write_error(self.backend.log.refuse(queue, waited).into()) {
            Error::Log(Rejection::Busy) => Error::Busy(match queue {
                Queue::Disk => "too many writes wait for the disks; retry in a second",
                Queue::Link => "too many writes wait for the links between the nodes; retry in a second",
                Queue::StateMachine => "too many writes wait for the state machine; retry in a second",
                _ => "too many writes wait for their commit; retry in a second",
            }),
            error => error,
        };
        Proposed::Done(Err(error))
    }
}

#[cfg(test)]
mod tests;
