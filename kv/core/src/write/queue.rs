//! Lets concurrent writes of different clients share an entry.
//!
//! ```text
//!   writes ─▶ queue ─▶ the next free permit ─▶ batcher ─▶ shared entries
//! ```
//!
//! A write is authorized before it is queued, and shares an entry only with writes that have the same version of the
//! users. A queue proposes in one of two ways:
//!
//! | | [once](ProposalQueue::proposing_once) | [with retries](ProposalQueue::with_retries) |
//! | --- | --- | --- |
//! | an entry gets no reply | the outcome is unknown | it is repeated in a [session](super::node_session) |
//! | no permit is free | the writes wait [briefly](replica::throttle) | the writes wait for [up to 100 ms](permit_deadline), and then for a session |
//! | the deadlines within an entry, of which the earliest counts | differ by at most 10 ms | are [close](Deadline::is_close_to) |

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::join_all;
use kv_api::{Batch, Quantity, Reply, SessionLimit};
use kv_machine::AuthState;
use parking_lot::Mutex;
use replica::throttle::{DEADLINE_SPREAD_MAX, PROPOSAL_PERMITS, Started, Throttle, WAIT_MAX};
use runtime::time::{Instant, timeout_at};
use tokio::sync::{Semaphore, oneshot};

use super::node_session::NodeSession;
use super::waiter::{Response, Waiter, all_left};
use super::{Admitted, Batcher, Deadline, WriteBatch, Writer};
use crate::error::{Error, Unknown};
use crate::memory::Reservation;

/// The number of proposals in progress at which further writes wait in a queue with retries, and how long they wait.
const RETRYING_PERMITS: usize = 4;
const PERMIT_WAIT_MAX: Duration = Duration::from_millis(100);
/// Each of those proposals has a session. An overloaded node admits its newest proposals first, so if all sessions waited
/// for admission, the other APIs would starve this queue.
const SESSIONS_MAX: usize = 32;

/// Returns until when writes wait for a permit, if the links delay a proposal by `path_delay`. Over short links, the permits
/// are taken because the cluster is busy, and larger entries help. Over long links they are taken because entries travel, so
/// further entries follow the previous entry at an interval that uses three quarters of the sessions.
fn permit_deadline(path_delay: Option<Duration>, previous_entry_at: Instant) -> Instant {
    let interval = |delay: Duration| (delay / (SESSIONS_MAX as u32 * 3 / 4)).clamp(WAIT_MAX, PERMIT_WAIT_MAX);
    let long_path = path_delay.filter(|delay| *delay > WAIT_MAX * RETRYING_PERMITS as u32);
    long_path.map_or_else(|| Instant::now() + PERMIT_WAIT_MAX, |delay| previous_entry_at + interval(delay))
}

/// The writes that wait for a shared entry.
pub(super) struct ProposalQueue {
    throttle: Throttle,
    /// While this list is not empty, one task is about to take it. Its length is bounded by the memory that the writes
    /// have reserved, or by the short wait and the front end's limit on requests in progress.
    waiting: Mutex<Vec<(Admitted, Waiter)>>,
    /// The sessions that have no batch, or `None` if the queue proposes each entry once.
    idle_sessions: Option<Mutex<Vec<NodeSession>>>,
    session_permits: Semaphore,
    previous_entry_at: Mutex<Instant>,
}

impl ProposalQueue {
    /// Creates a queue that never repeats an entry.
    pub(super) fn proposing_once() -> Arc<ProposalQueue> {
        Arc::new(ProposalQueue {
            throttle: Throttle::new(PROPOSAL_PERMITS),
            waiting: Mutex::default(),
            idle_sessions: None,
            session_permits: Semaphore::new(0),
            previous_entry_at: Mutex::new(Instant::now()),
        })
    }

    /// Creates a queue that repeats an entry without a reply, and still executes each write at most once.
    pub(super) fn with_retries() -> Arc<ProposalQueue> {
        let (throttle, idle_sessions) = (Throttle::new(RETRYING_PERMITS), Some(Mutex::default()));
        Arc::new(ProposalQueue {
            throttle,
            waiting: Mutex::default(),
            idle_sessions,
            session_permits: Semaphore::new(SESSIONS_MAX),
            previous_entry_at: Mutex::new(Instant::now()),
        })
    }

    /// Returns a permit for an entry that the caller proposes itself, if the queue is idle.
    pub(super) fn try_permit(&self) -> Option<Started<'_>> {
        self.throttle.try_start()
    }

    /// Queues a write that `users` have authorized, and returns the future of its response. `memory` is released with
    /// the response.
    pub(super) fn write(
        self: &Arc<Self>,
        writer: &Arc<Writer>,
        request: Admitted,
        users: Arc<AuthState>,
        deadline: Instant,
        memory: Option<Reservation>,
    ) -> impl Future<Output = Response> + use<> {
        let (response, responded) = oneshot::channel();
        let deadline = Deadline::new(Instant::now(), deadline);
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push((request, Waiter { users, deadline, response, _memory: memory }));
            waiting.len() == 1
        };
        if is_first {
            // The proposal needs a task of its own, because each client may leave at any time.
            runtime::spawn(self.clone().propose_waiting(writer.clone()));
        }
        responded.unwrap_or_else(|_| Response::Done(Err(Unknown::Abandoned("the node has stopped").into())))
    }

    /// Waits for a permit, and then proposes all queued writes.
    async fn propose_waiting(self: Arc<Self>, writer: Arc<Writer>) {
        let Some(idle_sessions) = &self.idle_sessions else {
            let _started = self.throttle.start().await;
            join_arrived().await;
            let batches = self.take_batches(&writer, Some(DEADLINE_SPREAD_MAX));
            join_all(batches.into_iter().map(|batch| propose_once(&writer, still_wanted(batch)))).await;
            return;
        };
        let first_due = self.waiting.lock().first().map_or_else(Instant::now, |(_, first)| first.deadline.start_by());
        let is_full = self.throttle.permits.available_permits() == 0;
        let path_delay = is_full.then(|| writer.backend.log.status().diagnostics.proposal_delay).flatten();
        let permit_due = first_due.min(permit_deadline(path_delay, *self.previous_entry_at.lock()));
        let _started = timeout_at(permit_due, self.throttle.permits.acquire()).await;
        *self.previous_entry_at.lock() = Instant::now();
        let mut first_permit = timeout_at(first_due, self.session_permits.acquire()).await.ok();
        join_arrived().await;
        let mut proposals = Vec::new();
        for batch in self.take_batches(&writer, None) {
            let (permit, permits, writer) = (first_permit.take(), &self.session_permits, &writer);
            proposals.push(async move {
                let due = batch.tags.iter().map(|waiter| waiter.deadline.start_by()).max().unwrap_or(first_due);
                let permit = match permit {
                    None => timeout_at(due, permits.acquire()).await.ok(),
                    first => first,
                };
                let writes = still_wanted(batch);
                if permit.is_none() {
                    return;
                }
                let mut session = idle_sessions.lock().pop().unwrap_or_default();
                session.execute(writer, writes).await;
                idle_sessions.lock().push(session);
            });
        }
        join_all(proposals).await;
    }

    /// Packs the queued writes. Within a batch, the deadlines ascend and differ by at most `deadline_spread`.
    fn take_batches(&self, writer: &Writer, deadline_spread: Option<Duration>) -> Vec<WriteBatch<Waiter>> {
        let mut waiting = std::mem::take(&mut *self.waiting.lock());
        // The writes are concurrent, so any order is valid.
        waiting.sort_by_key(|(_, waiter)| (waiter.users.version, waiter.deadline));
        let mut batcher = Batcher::default();
        for (request, waiter) in waiting {
            batcher.push(request, waiter);
        }
        let (now, bytes_max) = (Instant::now(), writer.batch_bytes_max());
        let matches = |first: &Waiter, next: &Waiter| {
            first.users.version == next.users.version
                && match deadline_spread {
                    Some(spread) => next.deadline.end() <= first.deadline.end() + spread,
                    None => next.deadline.is_close_to(first.deadline, now),
                }
        };
        std::iter::from_fn(|| batcher.next_batch_of(usize::MAX, bytes_max, matches)).collect()
    }
}

/// Lets the thread poll its sockets, so that the requests which have arrived meanwhile join the batch.
async fn join_arrived() {
    tokio::task::yield_now().await;
}

/// Fails the writes that have waited too long, drops those whose clients have left, and returns the others.
fn still_wanted(batch: WriteBatch<Waiter>) -> Vec<(Admitted, Waiter)> {
    let (now, mut wanted) = (Instant::now(), Vec::with_capacity(batch.tags.len()));
    for (request, waiter) in batch.requests.into_iter().zip(batch.tags) {
        match waiter.deadline.start(now) {
            _ if waiter.response.is_closed() => {}
            Err(error) => waiter.respond(Response::Done(Err(error))),
            Ok(_) => wanted.push((request, waiter)),
        }
    }
    wanted
}

/// Proposes one entry, and responds to its clients. Gives up once all of these clients have left.
async fn propose_once(writer: &Writer, writes: Vec<(Admitted, Waiter)>) {
    let (requests, mut waiters): (Vec<_>, Vec<_>) =
        writes.into_iter().map(|(request, waiter)| (request.into_request(), waiter)).unzip();
    let Some(first) = waiters.first() else { return };
    let (users, timeout) = (first.users.clone(), first.deadline.end() - Instant::now());
    let batch = Batch { requests };
    let outcome = tokio::select! {
        biased;
        outcome = writer.propose(&users, &batch, timeout) => outcome,
        () = all_left(&mut waiters, |waiter| waiter) => return,
    };
    let mut outcome = outcome.map(|replies| replies.unwrap_or_default().into_iter());
    for waiter in waiters {
        waiter.respond(match outcome.as_mut().map(Iterator::next) {
            Ok(Some(reply)) if !exceeds_entry(&reply) => Response::Done(Ok(reply)),
            // There is no reply if the users have changed.
            Ok(_) => Response::NotExecuted,
            Err(error) => Response::Done(Err(Error::clone(error))),
        });
    }
}

/// Returns whether a request was rejected because its entry as a whole has reached a limit.
fn exceeds_entry(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::SessionFull { limit: SessionLimit::Entry } | Reply::TooLarge { what: Quantity::BatchBytes, .. }
    )
}

#[cfg(test)]
mod tests;
