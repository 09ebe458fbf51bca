//! Tracks outstanding requests and decides which outcome to report for each. This module does no I/O and reads no
//! clock: time is an argument, and frames to send are return values.
//!
//! ```text
//!              ┌──────── after a delay: rejected, or outcome unknown ─────────┐
//!              ▼                                                              │
//!   submit ─▶ ready ─▶ (a write waits for a number) ─▶ in flight ─▶ response ─┴─▶ done
//!              ▲                                          │
//!              └── at once, same number: link lost ───────┘     deadline ─▶ done: Unknown or NotApplied
//! ```
//!
//! **Safety**: if any copy of a write was sent and not definitely rejected, the write must not be reported as
//! [`ClientError::NotApplied`]. A copy counts as sent once it is passed to a link. A rejection applies only to the copy
//! that was rejected. A copy without a definite outcome sets [`Pending::unknown_reason`], which only the state
//! machine's reply to the write's number resolves. A write keeps the session and number that it was first sent with,
//! because with a new session or number it could be applied twice.
//!
//! **A lost session is reported.** If a session with ephemeral keys has ended, writes fail with
//! [`ClientError::SessionExpired`] until one caller has received that error; then the client continues in a new
//! session. A session without ephemeral keys loses nothing, so it is replaced silently.

mod sessions;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use consensus_api::SeededRandom;
use kv_api::{Command, Reply, SessionId};
use runtime::time::Instant;

use super::error::ClientError;
use super::id_map::IdMap;
use super::session::{Phase, Session};
use crate::backoff::Backoff;
use crate::error::without_advice;
use crate::protocol::ErrorCode;
use crate::retry_budget::RetryBudget;
use crate::wire::{ClientRequest, FRAME_REQUESTS_MAX, Failure, Request, Requests, Response};

/// The delay before a request is sent again.
pub(super) const RETRY_BACKOFF: Backoff = Backoff { min: Duration::from_millis(10), max: Duration::from_millis(500) };
/// A request with less time left than this is not sent again.
const RETRY_TIME_MIN: Duration = Duration::from_millis(50);
/// How long a retry waits for attempts to leave a node that refuses requests. A node whose disk hangs would keep the retry
/// for seconds before it refuses it again.
const RETRY_HOLD_MAX: Duration = Duration::from_millis(250);
/// How long a node may take to open or renew a session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// The target size of a frame. A single request may be larger.
const FRAME_BYTES_TARGET: usize = 256 << 10;

/// Identifies a connection. Ids are never reused.
pub(super) type LinkId = u64;

#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    /// Changes the store, within the session.
    Write(Command),
    /// Changes nothing.
    Read(Request),
    /// Opens a session, or renews the open session. No caller waits for it.
    Open,
    /// Closes a session.
    Close(SessionId),
}

impl RequestKind {
    /// Returns the approximate size in a frame, in bytes.
    pub(super) fn bytes(&self) -> usize {
        const FLAT: usize = 64;
        match self {
            RequestKind::Write(command) => FLAT + command.bytes(),
            RequestKind::Read(request) => request.bytes(),
            RequestKind::Open | RequestKind::Close(_) => FLAT,
        }
    }
}

/// A caller that waits for a response.
pub(super) trait Waiter {
    fn is_cancelled(&self) -> bool;
}

pub(super) type Outcome = Result<Response, ClientError>;

#[derive(Debug)]
struct Pending<W> {
    kind: RequestKind,
    /// The approximate size in a frame.
    bytes: usize,
    waiter: Option<W>,
    deadline: Option<Instant>,
    /// The session and number, assigned when the request is first sent.
    number: Option<(SessionId, u64)>,
    /// The link that a copy is in flight on, until its response arrives.
    link: Option<LinkId>,
    attempts: u32,
    /// Why the outcome is unknown. It is set if a copy may have been applied.
    unknown_reason: Option<String>,
    /// Why the last copy was rejected.
    rejection: Option<String>,
}

/// Tracks requests until they have an outcome.
pub(super) struct RequestTracker<W> {
    pending: IdMap<Pending<W>>,
    next_id: u64,
    ready: VecDeque<u64>,
    /// Writes that wait until the session is open and has a free number.
    unnumbered: VecDeque<u64>,
    retries: BTreeSet<(Instant, u64)>,
    retries_held_since: Option<Instant>,
    /// The deadlines in ascending order. A completed request stays here until [`RequestTracker::tick`] removes it.
    deadlines: VecDeque<(Instant, u64)>,
    /// The number of outstanding requests on each link.
    in_flight: IdMap<usize>,
    session: Session,
    session_ttl: Duration,
    /// The last session that has ended with ephemeral keys. Later sessions have higher ids.
    last_loss: Option<SessionId>,
    /// Whether a session has lost its ephemeral keys and no caller has been told yet.
    has_unreported_loss: bool,
    random: SeededRandom,
    budget: RetryBudget,
    /// Outcomes that were not taken yet.
    done: Vec<(W, Outcome)>,
}

impl<W: Waiter> RequestTracker<W> {
    pub(super) fn new(session_ttl: Duration, seed: u64) -> RequestTracker<W> {
        RequestTracker {
            pending: IdMap::default(),
            next_id: 1,
            ready: VecDeque::new(),
            unnumbered: VecDeque::new(),
            retries: BTreeSet::new(),
            retries_held_since: None,
            deadlines: VecDeque::new(),
            in_flight: IdMap::default(),
            session: Session::new(),
            session_ttl,
            last_loss: None,
            has_unreported_loss: false,
            random: SeededRandom::new(seed),
            budget: RetryBudget::default(),
            done: Vec::new(),
        }
    }

    /// Returns the id of the open session.
    pub(super) fn open_session(&self) -> Option<SessionId> {
        self.session.id()
    }

    /// Returns the outcomes since the last call.
    pub(super) fn take_outcomes(&mut self) -> Vec<(W, Outcome)> {
        std::mem::take(&mut self.done)
    }

    pub(super) fn submit(&mut self, kind: RequestKind, waiter: Option<W>, deadline: Option<Instant>) {
        let id = self.next_id;
        self.next_id += 1;
        self.budget.on_request();
        if let Some(deadline) = deadline {
            // All requests have the same timeout, so a new deadline is nearly always the latest.
            let position = self.deadlines.iter().rposition(|(at, _)| *at <= deadline).map_or(0, |before| before + 1);
            self.deadlines.insert(position, (deadline, id));
        }
        let pending = Pending {
            bytes: kind.bytes(),
            kind,
            waiter,
            deadline,
            number: None,
            link: None,
            attempts: 0,
            unknown_reason: None,
            rejection: None,
        };
        let is_write = matches!(pending.kind, RequestKind::Write(_));
        self.pending.insert(id, pending);
        if is_write && self.has_unreported_loss {
            return self.complete(id, Err(ClientError::SessionExpired));
        }
        self.ready.push_back(id);
    }

    /// Returns the time by which [`RequestTracker::tick`] must be called next.
    pub(super) fn next_wakeup(&self) -> Option<Instant> {
        let retry = self.next_retry().map(|(at, _)| at);
        let deadline = self.deadlines.front().map(|(at, _)| *at);
        [retry, deadline, self.session.next_wakeup()].into_iter().flatten().min()
    }

    /// Delays the retries for an attempt that has begun at this time, or with `None` ends that delay. However many attempts
    /// follow each other, no retry is delayed by more than [`RETRY_HOLD_MAX`].
    pub(super) fn hold_retries(&mut self, since: Option<Instant>) {
        self.retries_held_since = since;
    }

    fn next_retry(&self) -> Option<(Instant, u64)> {
        let &(at, id) = self.retries.first()?;
        Some((self.retries_held_since.map_or(at, |since| at.max(since.min(at) + RETRY_HOLD_MAX)), id))
    }

    /// Fails requests whose deadline has passed, queues retries whose delay has elapsed, and renews or replaces the
    /// session when due.
    pub(super) fn tick(&mut self, now: Instant) {
        while let Some((at, id)) = self.deadlines.front().copied()
            && (at <= now || !self.pending.contains_key(&id))
        {
            self.deadlines.pop_front();
            self.fail(id, "no response within the request timeout");
        }
        while let Some((at, id)) = self.next_retry()
            && at <= now
        {
            self.retries.pop_first();
            self.ready.push_back(id);
        }
        self.purge_queues();
        self.session.schedule_ack(now);
        if self.session.may_have_expired(now) {
            // Close the session: if it is still alive, for example after an outage, its keys would stay until it
            // expires.
            if let Some(id) = self.session.id().filter(|_| self.session.has_keys) {
                self.submit(RequestKind::Close(id), None, None);
            }
            self.replace_session();
        } else if self.session.start_renewal(now) {
            self.submit(RequestKind::Open, None, None);
        }
    }

    /// Adds time that the machine was suspended, which `now` in [`RequestTracker::tick`] does not include.
    pub(super) fn on_suspend(&mut self, suspended: Duration) {
        self.session.on_suspend(suspended);
    }

    /// Removes the ids of completed requests from the queues once they are the majority.
    fn purge_queues(&mut self) {
        const SLACK: usize = 64;
        for queue in [&mut self.ready, &mut self.unnumbered] {
            if queue.len() > 2 * self.pending.len() + SLACK {
                queue.retain(|id| self.pending.contains_key(id));
            }
        }
        if self.deadlines.len() > 2 * self.pending.len() + SLACK {
            self.deadlines.retain(|(_, id)| self.pending.contains_key(id));
        }
    }

    /// Returns the total length of the queues, including ids of failed requests.
    #[cfg(test)]
    pub(super) fn queued(&self) -> usize {
        self.ready.len() + self.unnumbered.len()
    }

    /// Returns the number of stored deadlines, including the deadlines of completed requests.
    #[cfg(test)]
    pub(super) fn stored_deadlines(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns whether a request could be sent now.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty() || (!self.unnumbered.is_empty() && self.session.can_allocate())
    }

    /// See [`Session::postpone_ack`].
    pub(super) fn postpone_ack(&mut self, until: Instant) {
        self.session.postpone_ack(until);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Takes the next request to send. Writes that waited for a number come first.
    fn pop_ready(&mut self) -> Option<u64> {
        let unnumbered = if self.session.can_allocate() { self.unnumbered.pop_front() } else { None };
        unnumbered.or_else(|| self.ready.pop_front())
    }

    /// Returns the number of outstanding requests on a link.
    pub(super) fn in_flight(&self, link: LinkId) -> usize {
        self.in_flight.get(&link).copied().unwrap_or(0)
    }

    /// Builds the next frame for a link, within the frame limits and the node's window.
    pub(super) fn next_frame(&mut self, link: LinkId, window: usize, now: Instant) -> Requests {
        let capacity = window.saturating_sub(self.in_flight(link)).min(FRAME_REQUESTS_MAX);
        let mut frame = Vec::with_capacity(capacity.min(self.ready.len()));
        let mut bytes = 0;
        let (mut longest, mut shortest) = (Duration::ZERO, Duration::MAX);
        while frame.len() < capacity {
            let Some(id) = self.pop_ready() else { break };
            let Some(pending) = self.pending.get(&id) else { continue };
            if pending.waiter.as_ref().is_some_and(W::is_cancelled) {
                self.discard(id);
                continue;
            }
            let is_unnumbered = matches!(pending.kind, RequestKind::Write(_)) && pending.number.is_none();
            if is_unnumbered && !self.session.can_allocate() {
                self.unnumbered.push_back(id);
                if self.session.phase == Phase::Unopened {
                    self.session.phase = Phase::Opening;
                    self.submit(RequestKind::Open, None, None);
                }
                continue;
            }
            let left = pending.deadline.map(|deadline| deadline - now);
            let with_request = (longest.max(left.unwrap_or(OPEN_TIMEOUT)), shortest.min(left.unwrap_or(Duration::MAX)));
            // A frame has one timeout, and the node must not work on a request beyond that request's deadline.
            let fits = bytes + pending.bytes <= FRAME_BYTES_TARGET && node_timeout(with_request.0) <= with_request.1;
            if !frame.is_empty() && !fits {
                let queue = if is_unnumbered { &mut self.unnumbered } else { &mut self.ready };
                queue.push_front(id);
                break;
            }
            bytes += pending.bytes;
            (longest, shortest) = with_request;
            let Some(request) = self.start_attempt(id, link, now) else { continue };
            frame.push(ClientRequest { id, request });
        }
        if !frame.is_empty() {
            *self.in_flight.entry(link).or_default() += frame.len();
        }
        let timeout_ms = u32::try_from(node_timeout(longest).as_millis()).unwrap_or(u32::MAX);
        Requests { timeout_ms, requests: frame }
    }

    /// Encodes the request for a link. From now on a copy is in flight.
    fn start_attempt(&mut self, id: u64, link: LinkId, now: Instant) -> Option<Request> {
        let pending = self.pending.get_mut(&id)?;
        let request = match &pending.kind {
            RequestKind::Write(command) => {
                let (session, number) = match (pending.number, self.session.id()) {
                    (Some(number), _) => number,
                    (None, session) => (session?, self.session.allocate()),
                };
                pending.number = Some((session, number));
                // A retry still belongs to its earlier session.
                self.session.has_keys |= command.is_ephemeral() && self.session.id() == Some(session);
                let tag = self.session.tag(session, number);
                Request::Write(kv_api::Request { session: Some(tag), command: command.clone() })
            }
            RequestKind::Read(request) => request.clone(),
            RequestKind::Open => {
                let acked_below = self.session.on_open_sent(now);
                Request::Write(match self.session.id() {
                    Some(session) => Command::KeepAlive { session, ttl_ms: None, acked_below }.into(),
                    // The cast is exact: the builder limits the TTL.
                    None => Command::open_session(self.session_ttl.as_millis() as u64).into(),
                })
            }
            RequestKind::Close(session) => Request::Write(Command::CloseSession { session: *session }.into()),
            // The driver handles it.
        };
        pending.link = Some(link);
        pending.attempts += 1;
        Some(request)
    }

    /// Handles a response. It is ignored if its request is not in flight on this link.
    pub(super) fn on_response(&mut self, link: LinkId, id: u64, response: Response, now: Instant) {
        let Some(pending) = self.pending.get_mut(&id).filter(|pending| pending.link == Some(link)) else { return };
        pending.link = None;
        self.decrement_in_flight(link);
        if let Response::Failed(failure) = &response {
            tracing::debug!(id, error = failure.message, "attempt failed");
        }
        match response {
            response if matches!(self.pending[&id].kind, RequestKind::Open) => self.on_open_response(id, response, now),
            Response::Failed(failure) => self.on_failure(id, failure, now),
            Response::Reply(Reply::SessionExpired) => self.on_session_expired(id),
            // The client acknowledges only numbers whose reply it has. So the user has lost a role to read, or the
            // cluster has lost the session's state.
            Response::Reply(Reply::Forgotten) => {
                let reason = "the cluster has already discarded its reply".to_owned();
                self.complete(id, Err(ClientError::Unknown { reason }));
            }
            Response::Reply(reply) if reply.is_retryable() => {
                let message = match reply {
                    Reply::SessionFull { limit } => limit.to_string(),
                    _ => "the node has put too many writes into one entry".to_owned(),
                };
                self.on_failure(id, Failure { code: ErrorCode::TooBusy, message }, now);
            }
            // Do not report success: two clients could then believe that they hold the same lock.
            Response::Reply(Reply::Written { .. } | Reply::Txn { .. }) if self.has_lost_its_keys(id) => {
                let reason = "its session has since ended, and its ephemeral keys were deleted".to_owned();
                self.complete(id, Err(ClientError::Unknown { reason }));
            }
            response => self.complete(id, Ok(response)),
        }
        self.session.schedule_ack(now);
    }

    fn on_failure(&mut self, id: u64, Failure { code, message }: Failure, now: Instant) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        match code {
            code if code.is_transient() => {
                let is_unknown = code == ErrorCode::UnknownOutcome;
                let reason = if is_unknown { &mut pending.unknown_reason } else { &mut pending.rejection };
                *reason = Some(without_advice(&message).to_owned());
                let adds_load = (is_unknown || code == ErrorCode::TooBusy) && pending.waiter.is_some();
                if adds_load && !self.budget.try_retry(now) {
                    return self.fail(id, "the cluster is overloaded, so wait a second");
                }
                self.retry(id, now);
            }
            code => {
                let error = match (&pending.unknown_reason, code) {
                    (Some(reason), _) => {
                        let reason = format!("{reason}, and a retry failed: {}", without_advice(&message));
                        ClientError::Unknown { reason }
                    }
                    (None, ErrorCode::Unauthenticated | ErrorCode::Forbidden) => ClientError::Denied { message },
                    (None, ErrorCode::TooLarge) => ClientError::TooLarge { message },
                    (None, ErrorCode::NoSpace) => ClientError::NoSpace { message },
                    (None, ErrorCode::BadInput) => ClientError::BadInput { message },
                    (None, _) => ClientError::Unsupported { message },
                };
                self.complete(id, Err(error));
            }
        }
    }

    fn retry(&mut self, id: u64, now: Instant) {
        let Some(pending) = self.pending.get(&id) else { return };
        if pending.waiter.as_ref().is_some_and(W::is_cancelled) {
            return self.discard(id);
        }
        let at = now + RETRY_BACKOFF.delay(pending.attempts, self.random.next_u64());
        if pending.deadline.is_some_and(|deadline| at + RETRY_TIME_MIN >= deadline) {
            // Another copy could still be in flight at the deadline, and its outcome would be unknown.
            return self.fail(id, "no attempt succeeded within the request timeout");
        }
        self.retries.insert((at, id));
    }

    /// Handles a lost link. Its outstanding requests may have arrived; they are queued to be sent again at once.
    pub(super) fn on_link_lost(&mut self, link: LinkId, reason: &str) {
        let is_on_link = |pending: &Pending<W>| pending.link == Some(link);
        let mut ids: Vec<u64> = self.pending.iter().filter(|(_, p)| is_on_link(p)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        for id in ids {
            let Some(pending) = self.pending.get_mut(&id) else { continue };
            pending.link = None;
            match pending.kind {
                RequestKind::Write(_) => pending.unknown_reason = Some(reason.to_owned()),
                _ => pending.rejection = Some(reason.to_owned()),
            }
            self.ready.push_back(id);
        }
        self.in_flight.remove(&link);
    }

    /// Returns a number that is above the ids of all requests so far.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Handles a node's rejection of the credentials: fails the callers' requests below `id_limit` that are not in
    /// flight. Later requests wait for the next attempt to connect, because the credentials may have become valid.
    pub(super) fn on_denied(&mut self, id_limit: u64, message: &str, now: Instant) {
        let waits = |pending: &Pending<W>| pending.waiter.is_some() && pending.link.is_none();
        let mut ids: Vec<u64> = self.pending.iter().filter(|(_, p)| waits(p)).map(|(id, _)| *id).collect();
        ids.retain(|id| *id < id_limit);
        ids.sort_unstable();
        for id in ids {
            self.on_failure(id, Failure { code: ErrorCode::Unauthenticated, message: message.to_owned() }, now);
        }
    }

    /// Fails all requests.
    pub(super) fn fail_all(&mut self, reason: &str) {
        let mut ids: Vec<u64> = self.pending.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            self.fail(id, reason);
        }
    }

    fn fail(&mut self, id: u64, reason: &str) {
        let Some(pending) = self.pending.get(&id) else { return };
        let because = |detail: &Option<String>| match detail {
            Some(detail) => format!("{reason}, last error: {detail}"),
            None => reason.to_owned(),
        };
        let error = match pending.kind {
            RequestKind::Write(_) if pending.link.is_some() || pending.unknown_reason.is_some() => {
                ClientError::Unknown { reason: because(&pending.unknown_reason) }
            }
            RequestKind::Write(_) => ClientError::NotApplied { reason: because(&pending.rejection) },
            RequestKind::Read(_) | RequestKind::Open | RequestKind::Close(_) => {
                ClientError::NoResponse { reason: because(&pending.rejection) }
            }
        };
        self.complete(id, Err(error));
    }

    fn complete(&mut self, id: u64, outcome: Outcome) {
        if let Some(waiter) = self.remove(id) {
            if outcome == Err(ClientError::SessionExpired) && !waiter.is_cancelled() {
                self.has_unreported_loss = false;
            }
            self.done.push((waiter, outcome));
        }
    }

    fn discard(&mut self, id: u64) {
        // Ignore the waiter: it has gone, or there was none.
        let _ = self.remove(id);
    }

    fn remove(&mut self, id: u64) -> Option<W> {
        let pending = self.pending.remove(&id)?;
        if let Some((session, number)) = pending.number
            && Some(session) == self.session.id()
        {
            self.session.responded(number);
        }
        if let Some(link) = pending.link {
            self.decrement_in_flight(link);
        }
        pending.waiter
    }

    fn decrement_in_flight(&mut self, link: LinkId) {
        if let Some(count) = self.in_flight.get_mut(&link) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(&link);
            }
        }
    }
}

/// Gives the node less than the time left, so that a rejection still arrives in time.
fn node_timeout(left: Duration) -> Duration {
    left / 4 * 3
}
