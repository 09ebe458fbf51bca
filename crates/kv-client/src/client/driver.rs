//! The task that owns the client's state. It passes requests to the tracker, frames to the links and responses to the
//! callers, and keeps a link to the leader.
//!
//! ```text
//!   callers ── requests ──▶ ┌────────┐ ── frames ──▶ active link ═══▶ the leader, or another node that forwards
//!           ◀─ responses ── │ driver │ ◀── events ── draining links    (still have unanswered requests)
//!                           └────────┘ ── dials ──▶ one node at a time
//! ```
//!
//! When the leader changes, the client connects to the new leader and then switches; until then the old node forwards
//! requests. A node is unhealthy if it reports that it has no leader or no quorum, or if it leaves requests unanswered
//! and is silent. The client then switches to the next endpoint.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::ClusterId;
use consensus_api::random::SeededRandom;
use kv_api::SessionId;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::clock;
use super::error::ClientError;
use super::link::{Link, LinkEvent, Unhealthy};
use super::request_tracker::{LinkId, Outcome, RequestKind, RequestTracker, Waiter};
use crate::backoff::Backoff;
use crate::error::without_advice;
use crate::quic::{DialError, Dialed, Dialer};
use crate::wire::{Answer, HelloError, HelloRejection, Leader, append_frame};

/// The delay after all endpoints have failed.
const REDIAL_BACKOFF: Backoff = Backoff { min: Duration::from_millis(20), max: Duration::from_millis(500) };
/// The interval between attempts to reach the leader while another node serves the client.
const LEADER_REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// A node with unanswered requests that is silent for this long is unhealthy.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a node is used before the client may leave it as unhealthy. The delay grows with each unhealthy node in a
/// row, so that the client does not cycle through nodes that all fail.
const SWITCH_BACKOFF: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(4) };
/// The maximum number of endpoints, including member addresses that the client learns later.
const ENDPOINTS_MAX: usize = 32;
/// The maximum number of links that drain at a time.
const DRAINING_MAX: usize = 4;
/// The maximum number of requests taken from the callers in one batch.
const SUBMISSIONS_MAX: usize = 1024;
/// Capacity of the channel of link events.
const EVENTS_MAX: usize = 64;

/// A caller that waits for a response.
pub(super) struct Caller {
    pub(super) answer: oneshot::Sender<Outcome>,
    /// The caller's slot in the window, or `None` for the client's internal requests.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl Waiter for Caller {
    fn is_cancelled(&self) -> bool {
        self.answer.is_closed()
    }
}

/// A request from a caller to the driver.
pub(super) struct Submission {
    pub(super) kind: RequestKind,
    pub(super) deadline: Instant,
    pub(super) caller: Caller,
}

/// The part of the driver's state that the rest of the client can observe.
#[derive(Clone, Debug, Default)]
pub(super) struct DriverStatus {
    pub(super) connection: Option<quinn::Connection>,
    /// The open session.
    pub(super) session: Option<SessionId>,
    /// Why the last attempt to connect failed. The next success clears it.
    pub(super) failure: Option<ClientError>,
    /// How many attempts have failed since the last success.
    pub(super) failures: u32,
}

struct Attempt {
    address: String,
    is_leader: bool,
    task: JoinHandle<Result<Dialed, DialError>>,
}

pub(super) struct Driver {
    dialer: Arc<Dialer>,
    endpoints: Vec<String>,
    /// Index of the next endpoint to dial, modulo their number.
    endpoint_index: usize,
    /// Whether the client dials the leader and other members, and not only the endpoints that it was given.
    follows_leader: bool,
    tracker: RequestTracker<Caller>,
    active: Option<Link>,
    /// The links that still have unanswered requests, each with the time when it last received data or began to drain.
    draining: Vec<(Link, Instant)>,
    attempt: Option<Attempt>,
    /// The requests with lower ids were submitted before the last attempt to connect began.
    first_id_after_dial: u64,
    next_link: LinkId,
    cluster: Option<ClusterId>,
    leader: Leader,
    /// The earliest time of the next dial.
    dial_due: Instant,
    leader_due: Instant,
    failures: u32,
    /// The number of unhealthy nodes that the client has left since it last received responses without a node failure.
    unhealthy_count: u32,
    /// The total time that the machine was suspended, as last read.
    suspended: Duration,
    /// When the active link last received something, or was given a request while it had none unanswered.
    last_received: Instant,
    random: SeededRandom,
    events: mpsc::Sender<(LinkId, LinkEvent)>,
    status: watch::Sender<DriverStatus>,
}

impl Driver {
    pub(super) fn new(
        dialer: Arc<Dialer>,
        endpoints: Vec<String>,
        follows_leader: bool,
        tracker: RequestTracker<Caller>,
        seed: u64,
    ) -> (Driver, mpsc::Receiver<(LinkId, LinkEvent)>, watch::Receiver<DriverStatus>) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (status, seen) = watch::channel(DriverStatus::default());
        let now = Instant::now();
        let driver = Driver {
            dialer,
            endpoint_index: (seed % endpoints.len().max(1) as u64) as usize,
            endpoints,
            follows_leader,
            tracker,
            active: None,
            draining: Vec::new(),
            attempt: None,
            first_id_after_dial: 0,
            next_link: 1,
            cluster: None,
            leader: Leader::default(),
            dial_due: now,
            leader_due: now,
            failures: 0,
            unhealthy_count: 0,
            suspended: clock::suspended(),
            last_received: now,
            random: SeededRandom::new(seed),
            events,
            status,
        };
        (driver, receiver, seen)
    }

    /// Runs until every `Client` is dropped or one of them is closed.
    pub(super) async fn run(
        mut self,
        mut submissions: mpsc::UnboundedReceiver<Submission>,
        mut events: mpsc::Receiver<(LinkId, LinkEvent)>,
    ) {
        let mut taken = Vec::with_capacity(SUBMISSIONS_MAX);
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let now = Instant::now();
            self.track_suspend();
            self.tracker.tick(now);
            let is_blocked = self.send(now);
            self.dial(now);
            self.drop_unresponsive(now);
            self.deliver_outcomes();
            let wake = tokio::time::Instant::from_std(self.next_wakeup(now));
            // An early iteration is harmless, and costs less than setting the timer for every request.
            if timer.is_elapsed() || wake < timer.deadline() {
                timer.as_mut().reset(wake);
            }
            let blocked = self.active.as_ref().filter(|_| is_blocked).map(Link::writer);
            tokio::select! {
                count = submissions.recv_many(&mut taken, SUBMISSIONS_MAX) => {
                    if count == 0 {
                        break;
                    }
                    let mut is_over = false;
                    for Submission { kind, deadline, caller } in taken.drain(..) {
                        match kind {
                            RequestKind::Stop => is_over = true,
                            kind => self.tracker.submit(kind, Some(caller), Some(deadline)),
                        }
                    }
                    if is_over {
                        break;
                    }
                }
                Some((link, message)) = events.recv() => {
                    self.on_link_event(link, message);
                    while let Ok((link, message)) = events.try_recv() {
                        self.on_link_event(link, message);
                    }
                }
                outcome = finished_attempt(&mut self.attempt) => self.on_dialed(outcome),
                () = writer_ready(blocked) => {}
                () = &mut timer => {}
            }
        }
        self.tracker.fail_all("the client was closed");
        self.deliver_outcomes();
        self.status.send_replace(DriverStatus::default());
        (self.active, self.draining) = (None, Vec::new());
        self.dialer.flush().await;
    }

    /// Tells the tracker how long the machine was suspended, because the session ages in that time.
    fn track_suspend(&mut self) {
        let suspended = clock::suspended();
        self.tracker.on_suspend(suspended.saturating_sub(self.suspended));
        self.suspended = self.suspended.max(suspended);
    }

    /// Returns the time of the next iteration if no event arrives first.
    fn next_wakeup(&self, now: Instant) -> Instant {
        const LONGEST: Duration = Duration::from_secs(1);
        let dial = match &self.active {
            _ if self.attempt.is_some() => None,
            None => Some(self.dial_due),
            Some(active) if active.unhealthy.is_some() => Some(self.dial_due),
            Some(_) => Some(self.leader_due).filter(|due| *due > now),
        };
        let turns = [self.tracker.next_wakeup(), dial, Some(now + LONGEST)];
        turns.into_iter().flatten().min().unwrap_or(now).max(now)
    }

    /// Sends as much as the active link accepts. Returns whether more requests are waiting for the link's writer.
    fn send(&mut self, now: Instant) -> bool {
        let Some(link) = &self.active else { return false };
        while self.tracker.is_ready() {
            let Some(permit) = link.try_reserve() else { return true };
            if self.tracker.in_flight(link.id) == 0 {
                self.last_received = now;
            }
            let requests = self.tracker.next_frame(link.id, link.window(), now);
            if requests.requests.is_empty() {
                // The window is full, or all ready requests wait for the session.
                break;
            }
            let mut frame = Vec::new();
            if let Err(error) = append_frame(&requests, &mut frame) {
                // Sizes are checked on submission. A request that still fails must not be retried forever.
                tracing::error!(%error, "requests cannot be encoded");
            }
            permit.send(Bytes::from(frame));
        }
        false
    }

    /// Sends the outcomes to the callers and updates the status.
    fn deliver_outcomes(&mut self) {
        for (caller, outcome) in self.tracker.take_outcomes() {
            // The caller may have gone.
            let _ = caller.answer.send(outcome);
        }
        let session = self.tracker.open_session();
        self.status.send_if_modified(|status| std::mem::replace(&mut status.session, session) != session);
        let tracker = &self.tracker;
        self.draining.retain(|(link, _)| tracker.in_flight(link.id) > 0);
    }

    fn on_link_event(&mut self, link: LinkId, message: LinkEvent) {
        let now = Instant::now();
        let is_active = self.active.as_ref().is_some_and(|active| active.id == link);
        if is_active {
            self.last_received = now;
        } else if let Some((_, last_received)) = self.draining.iter_mut().find(|(draining, _)| draining.id == link) {
            *last_received = now;
        }
        match message {
            LinkEvent::Answers(answers) => {
                let mut failing = false;
                for answer in answers {
                    failing |= matches!(&answer.answer, Answer::Failed(failure) if failure.code.is_node_failure());
                    self.tracker.on_answer(link, answer.id, answer.answer, now);
                }
                if !failing {
                    self.unhealthy_count = 0;
                }
                if let Some(active) = self.active.as_mut().filter(|_| is_active) {
                    // Responses without a node failure make the node healthy again.
                    active.unhealthy = failing.then_some(active.unhealthy.unwrap_or(Unhealthy::Refusing));
                }
            }
            LinkEvent::Leader(leader) if is_active => {
                self.set_leader(leader);
                self.leader_due = now;
            }
            LinkEvent::Leader(_) => {}
            LinkEvent::Lost(reason) => {
                tracing::debug!(reason, "link lost");
                self.tracker.on_link_lost(link, &format!("the connection was lost: {reason}"));
                self.draining.retain(|(draining, _)| draining.id != link);
                if is_active {
                    self.drop_active(now);
                }
            }
        }
    }

    /// Records the leader. Its address becomes an endpoint as well.
    fn set_leader(&mut self, leader: Leader) {
        leader.address.iter().for_each(|address| self.add_endpoint(address));
        self.leader = leader;
    }

    fn add_endpoint(&mut self, address: &String) {
        if self.follows_leader && self.endpoints.len() < ENDPOINTS_MAX && !self.endpoints.contains(address) {
            self.endpoints.push(address.clone());
        }
    }

    /// Drops draining links that are silent. Their requests are sent again.
    fn drop_unresponsive(&mut self, now: Instant) {
        let tracker = &mut self.tracker;
        self.draining.retain(|(link, last_received)| {
            let is_unresponsive = now.saturating_duration_since(*last_received) >= SILENCE_MAX;
            if is_unresponsive {
                tracker.on_link_lost(link.id, "the node did not respond");
            }
            !is_unresponsive
        });
    }

    fn drop_active(&mut self, now: Instant) {
        let Some(link) = self.active.take() else { return };
        // The leader may have failed with its node. Try the lost node last.
        if link.leads(&self.leader) {
            self.leader = Leader::default();
        }
        if self.endpoints.get(self.endpoint_index % self.endpoints.len()) == Some(&link.address) {
            self.endpoint_index += 1;
        }
        // Redial at once the first time that a link is lost right after connecting. If it happens again, back off.
        let is_at_once = now < self.dial_due;
        if !is_at_once || self.unhealthy_count == 0 {
            self.dial_due = now;
        }
        self.unhealthy_count += u32::from(is_at_once);
        self.status.send_modify(|status| status.connection = None);
    }

    /// Dials a node if there is no active link, or if the active node is unhealthy or not the leader.
    fn dial(&mut self, now: Instant) {
        if self.attempt.is_some() {
            return;
        }
        if let Some(active) = &mut self.active
            && self.tracker.in_flight(active.id) > 0
            && now.saturating_duration_since(self.last_received) >= SILENCE_MAX
        {
            active.unhealthy = Some(Unhealthy::Unresponsive);
        }
        let leader = self.leader.address.clone().filter(|_| self.follows_leader);
        let (address, is_leader) = match &self.active {
            None if now < self.dial_due => return,
            // Try the leader once. If that fails, go through the endpoints.
            None => match leader.filter(|_| self.failures == 0) {
                Some(address) => (address, true),
                None => (self.next_endpoint(None), false),
            },
            Some(active) if active.unhealthy.is_some() && now >= self.dial_due => {
                let there = active.address.clone();
                (self.next_endpoint(Some(&there)), false)
            }
            Some(active) if !active.leads(&self.leader) && now >= self.leader_due => match leader {
                Some(address) if address != active.address => (address, true),
                _ => return,
            },
            Some(_) => return,
        };
        let (dialer, cluster, target) = (self.dialer.clone(), self.cluster, address.clone());
        let task = tokio::spawn(async move { dialer.dial(&target, cluster).await });
        self.first_id_after_dial = self.tracker.next_id();
        self.attempt = Some(Attempt { address, is_leader, task });
    }

    /// Returns the next endpoint in round-robin order, skipping `other_than` if possible.
    fn next_endpoint(&mut self, other_than: Option<&str>) -> String {
        for _ in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[self.endpoint_index % self.endpoints.len()];
            self.endpoint_index += 1;
            if Some(endpoint.as_str()) != other_than {
                return endpoint.clone();
            }
        }
        self.endpoints[0].clone()
    }

    fn on_dialed(&mut self, (address, is_leader, outcome): (String, bool, Result<Dialed, DialError>)) {
        let now = Instant::now();
        match outcome {
            Ok(dialed) => self.on_connected(address, is_leader, dialed, now),
            Err(error) => {
                tracing::debug!(address, %error, "connection failed");
                self.failures += 1;
                self.leader_due = now + LEADER_REDIAL_INTERVAL;
                // Try every endpoint before waiting.
                if self.failures.is_multiple_of(self.endpoints.len() as u32) {
                    let round = self.failures / self.endpoints.len() as u32;
                    self.dial_due = now + REDIAL_BACKOFF.delay(round, self.random.next_u64());
                }
                let failures = self.failures;
                let failure = if let DialError::Hello(HelloError::Rejected(HelloRejection::Unauthenticated {
                    message,
                })) = error
                {
                    if self.active.is_none() {
                        self.tracker.on_denied(self.first_id_after_dial, &message, now);
                    }
                    ClientError::Denied { message }
                } else if error.is_permanent() {
                    ClientError::Incompatible { reason: error.to_string() }
                } else {
                    ClientError::Unreachable { reason: without_advice(&error.to_string()).to_owned() }
                };
                self.status.send_modify(|status| {
                    (status.failure, status.failures) = (Some(failure), failures);
                });
            }
        }
    }

    fn on_connected(&mut self, address: String, is_leader: bool, dialed: Dialed, now: Instant) {
        let id = self.next_link;
        self.next_link += 1;
        let link = Link::start(id, address, dialed, self.events.clone());
        tracing::debug!(node = link.welcome.node.0, address = link.address, "connected");
        self.failures = 0;
        self.cluster = Some(link.welcome.cluster);
        self.leader_due = now + if is_leader { LEADER_REDIAL_INTERVAL } else { Duration::ZERO };
        self.set_leader(link.welcome.leader.clone());
        // The known nodes may all be removed from the cluster before this client hears of another leader.
        link.welcome.members.iter().for_each(|address| self.add_endpoint(address));
        self.last_received = now;
        let connection = link.connection.clone();
        if let Some(before) = self.active.replace(link) {
            self.unhealthy_count += u32::from(before.unhealthy.is_some());
            self.drain(before);
        }
        self.dial_due = now + SWITCH_BACKOFF.delay(self.unhealthy_count, self.random.next_u64());
        self.status.send_modify(|status| {
            *status =
                DriverStatus { connection: Some(connection), session: status.session, failure: None, failures: 0 };
        });
    }

    /// Retires a link that another link has replaced. An unresponsive link is dropped and its requests are sent again;
    /// any other link is drained.
    fn drain(&mut self, link: Link) {
        if link.unhealthy == Some(Unhealthy::Unresponsive) {
            self.tracker.on_link_lost(link.id, "the node did not respond");
            return;
        }
        self.draining.push((link, Instant::now()));
        if self.draining.len() > DRAINING_MAX {
            let (oldest, _) = self.draining.remove(0);
            self.tracker.on_link_lost(oldest.id, "the node did not respond in time");
        }
    }
}

/// Waits for the current attempt and takes its result; waits forever if there is none.
async fn finished_attempt(attempt: &mut Option<Attempt>) -> (String, bool, Result<Dialed, DialError>) {
    let Some(running) = attempt else { return std::future::pending().await };
    let outcome = (&mut running.task).await;
    let outcome = outcome.unwrap_or_else(|error| Err(DialError::Unreachable(error.to_string())));
    let (address, is_leader) = (std::mem::take(&mut running.address), running.is_leader);
    *attempt = None;
    (address, is_leader, outcome)
}

/// Waits until the writer accepts a frame; waits forever if there is no writer.
async fn writer_ready(writer: Option<mpsc::Sender<Bytes>>) {
    match writer {
        // If the link is lost, `LinkEvent::Lost` wakes the driver instead.
        Some(writer) => match writer.reserve().await {
            Ok(_) => {}
            Err(_) => std::future::pending().await,
        },
        None => std::future::pending().await,
    }
}
