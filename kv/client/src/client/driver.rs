//! The task that owns the client's state. It passes requests to the tracker, frames to the links and responses to the
//! callers, and keeps a link to the leader.
//!
//! ```text
//!   callers ── requests ──▶ ┌────────┐ ── frames ──▶ active link ═══▶ the leader, or another node that forwards
//!           ◀─ responses ── │ driver │ ◀─ messages ─ draining links    (still have outstanding requests)
//!                           └────────┘ ── dials ──▶ other nodes
//! ```
//!
//! When the leader changes, the client connects to the new leader and then switches; until then the old node forwards
//! requests. The client also leaves an unhealthy node: a node that is [silent](crate::silence), that leaves requests
//! outstanding for seconds, or that reports that it has no leader or no quorum. Outstanding requests are then sent
//! again with their numbers in the session, so each write is still applied once.

mod dialing;

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use consensus_api::{ClusterId, SeededRandom};
use kv_api::SessionId;
use runtime::time::Instant;
use tokio::sync::{Notify, watch};

use super::addresses::Addresses;
use super::clock;
use super::dial::Dialer;
use super::distances::{Distances, SearchTimer};
use super::error::ClientError;
use super::link::Link;
use super::liveness::{Expected, StallTolerance};
use super::request_tracker::{LinkId, RequestTracker};
use super::submissions::{Caller, Submission, Submissions};
use crate::wire::{Leader, Response, ServerMessage};
use dialing::Attempt;

/// How long a running node may leave all requests outstanding, beyond four times its usual wait.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The part of the driver's state that the rest of the client can observe.
#[derive(Clone, Debug, Default)]
pub(super) struct DriverStatus {
    /// The cluster of the active link, if there is such a link.
    pub(super) connection: Option<ClusterId>,
    /// The endpoints and the known members.
    pub(super) addresses: Arc<[String]>,
    /// The address of the last link, if it may be a load balancer.
    pub(super) balancer: Option<String>,
    /// The open session.
    pub(super) session: Option<SessionId>,
    /// Why the last attempt to connect failed. The next success clears it.
    pub(super) failure: Option<ClientError>,
    /// How many attempts have failed since the last success.
    pub(super) failures: u32,
}

pub(super) struct Driver {
    dialer: Arc<Dialer>,
    pub(super) submissions: Arc<Submissions>,
    addresses: Addresses,
    /// Whether the client dials the leader and other members, and not only the endpoints that it was given.
    follows_leader: bool,
    tracker: RequestTracker<Caller>,
    active: Option<Link>,
    /// The replaced links that still have outstanding requests, or whose node may turn out to have stalled.
    draining: Vec<Link>,
    stall_tolerance: StallTolerance,
    /// Each running watch holds a reference, and notifies the driver when it starts.
    watches: Arc<Notify>,
    attempt: Option<Attempt>,
    /// The requests with lower ids were submitted before the last attempt to connect began.
    first_id_after_dial: u64,
    next_link: LinkId,
    cluster: Option<ClusterId>,
    leader: Leader,
    /// The end of the delay after failed attempts to connect.
    dial_due: Instant,
    /// The earliest time at which the client may leave an unhealthy node.
    switch_due: Instant,
    /// The earliest time of the next attempt to move to the leader.
    leader_due: Instant,
    distances: Distances,
    search: SearchTimer,
    /// The earliest time of an attempt while the client has no request and no watch.
    idle_due: Instant,
    failures: u32,
    /// The number of unhealthy nodes that the client has left since it last received responses without a node failure.
    unhealthy_count: u32,
    suspended: clock::SuspendClock,
    random: SeededRandom,
    /// The session that the status names.
    published_session: Option<SessionId>,
    status: watch::Sender<DriverStatus>,
}

impl Driver {
    pub(super) fn new(
        dialer: Arc<Dialer>,
        endpoints: Vec<String>,
        follows_leader: bool,
        tracker: RequestTracker<Caller>,
        seed: u64,
    ) -> (Driver, watch::Receiver<DriverStatus>) {
        let (status, seen) = watch::channel(DriverStatus::default());
        let now = Instant::now();

        let driver = Driver {
            dialer,
            submissions: Arc::default(),
            addresses: Addresses::new(endpoints, seed),
            follows_leader,
            tracker,
            active: None,
            draining: Vec::new(),
            stall_tolerance: StallTolerance::default(),
            watches: Arc::default(),
            attempt: None,
            first_id_after_dial: 0,
            next_link: 1,
            cluster: None,
            leader: Leader::default(),
            dial_due: now,
            switch_due: now,
            leader_due: now,
            distances: Distances::default(),
            search: SearchTimer::new(now),
            idle_due: now,
            failures: 0,
            unhealthy_count: 0,
            suspended: clock::SuspendClock::start(),
            random: SeededRandom::new(seed),
            published_session: None,
            status,
        };
        (driver, seen)
    }

    /// Returns the handle that a watch upgrades and holds, so that the driver probes an otherwise idle connection.
    pub(super) fn watches(&self) -> Weak<Notify> {
        Arc::downgrade(&self.watches)
    }

    /// Runs until every `Client` is dropped or one of them is closed.
    pub(super) async fn run(mut self) {
        let mut taken = Vec::new();
        let mut timer = std::pin::pin!(runtime::time::sleep(Duration::ZERO));
        loop {
            let now = Instant::now();
            // The session ages while the machine is suspended.
            self.tracker.on_suspend(self.suspended.take());
            self.tracker.tick(now);
            self.check_links(now);
            let is_blocked = self.send(now);
            let dial_due = self.dial(now);
            self.deliver_outcomes();
            let wake = self.next_wakeup(dial_due, now);
            // An early iteration is harmless, and costs less than setting the timer for every request.
            if timer.is_elapsed() || wake < timer.deadline() {
                timer.as_mut().reset(wake);
            }
            let links = poll_fn(|context| poll_links(&mut self.active, &mut self.draining, is_blocked, context));
            tokio::select! {
                // The links come first, so that a frame is written at once.
                biased;
                message = links => {
                    if let Some((link, message)) = message {
                        self.on_message(link, message);
                    }
                }
                is_open = poll_fn(|context| self.submissions.poll_take(context, &mut taken)) => {
                    for Submission { kind, deadline, caller } in taken.drain(..) {
                        self.tracker.submit(kind, Some(caller), Some(deadline));
                    }
                    if !is_open {
                        break;
                    }
                }
                outcome = dialing::finished(&mut self.attempt) => self.on_dialed(outcome),
                () = self.watches.notified(), if dial_due.is_some() => {}
                () = &mut timer => {}
            }
        }
        self.tracker.fail_all("the client was closed");
        self.deliver_outcomes();
        self.status.send_replace(DriverStatus::default());
        (self.active, self.draining, self.attempt) = (None, Vec::new(), None);
    }

    /// Returns the time of the next iteration if no event arrives first.
    fn next_wakeup(&self, dial_due: Option<Instant>, now: Instant) -> Instant {
        const LONGEST: Duration = Duration::from_secs(1);
        let links = self.active.iter().chain(&self.draining);
        let checks = links.map(|link| link.liveness.next_check(expected(&self.tracker, &self.watches, link)));
        let turns = [self.tracker.next_wakeup(), dial_due, Some(now + LONGEST)];
        turns.into_iter().chain(checks).flatten().min().unwrap_or(now).max(now)
    }

    /// Probes the nodes, and gives up the draining links from which no responses are expected any more. Their requests
    /// are sent again.
    fn check_links(&mut self, now: Instant) {
        for link in self.active.iter_mut().chain(&mut self.draining) {
            if link.liveness.next_check(expected(&self.tracker, &self.watches, link)).is_some_and(|due| due <= now) {
                link.check_liveness(&mut self.stall_tolerance, now);
            }
        }
        for link in &self.draining {
            if self.tracker.in_flight(link.id) > 0 && (link.liveness.is_silent() || self.is_overdue(link, now)) {
                self.tracker.on_link_lost(link.id, "the node did not respond");
            }
        }
        self.draining.retain(|link| self.tracker.in_flight(link.id) > 0 || link.liveness.may_be_stalled(now));
    }

    /// Returns whether a node has sent no response for too long. The limit grows after each unhealthy node in a row, up
    /// to four times, because the whole cluster may be that slow.
    fn is_overdue(&self, link: &Link, now: Instant) -> bool {
        let limit = RESPONSE_WAIT_MAX * (1 << self.unhealthy_count.min(2)) + 4 * link.liveness.usual_wait();
        link.liveness.stagnated(now) >= limit
    }

    /// Sends as much as the active link accepts. Returns whether more requests are waiting for the link to write its frame.
    fn send(&mut self, now: Instant) -> bool {
        let Some(link) = &mut self.active else { return false };
        while self.tracker.is_ready() {
            if self.tracker.in_flight(link.id) == 0 {
                link.liveness.start_waiting(now);
            }
            if !link.is_writable() {
                return true;
            }
            let requests = self.tracker.next_frame(link.id, link.window(), now);
            if requests.requests.is_empty() {
                // The window is full, or all ready requests wait for the session.
                break;
            }
            link.send(&requests);
        }
        false
    }

    /// Sends the outcomes to the callers and updates the status.
    fn deliver_outcomes(&mut self) {
        // The session comes first, so that a caller finds the session in which its write was applied.
        let session = self.tracker.open_session();
        if std::mem::replace(&mut self.published_session, session) != session {
            self.status.send_modify(|status| status.session = session);
        }
        for (caller, outcome) in self.tracker.take_outcomes() {
            // The caller may have gone.
            let _ = caller.response.send(outcome);
        }
    }

    fn on_message(&mut self, link: LinkId, message: ServerMessage) {
        let now = Instant::now();
        let is_active = self.active.as_ref().is_some_and(|active| active.id == link);
        // A former leader whose disk hangs fails one request after the other. If that counted as progress, its link would
        // drain until the last request has timed out.
        let has_only_failures = matches!(&message, ServerMessage::Responses(responses)
            if responses.iter().all(|it| matches!(it.response, Response::Failed(_))));
        let draining = self.draining.iter_mut().filter(|_| !has_only_failures);
        if let Some(sender) = self.active.iter_mut().chain(draining).find(|known| known.id == link) {
            sender.liveness.on_message(&message, now);
        }
        match message {
            ServerMessage::Responses(responses) => {
                let mut failing = false;
                for response in responses {
                    failing |=
                        matches!(&response.response, Response::Failed(failure) if failure.code.is_node_failure());
                    self.tracker.on_response(link, response.id, response.response, now);
                }
                if !failing {
                    self.unhealthy_count = 0;
                }
                if let Some(active) = self.active.as_mut().filter(|_| is_active) {
                    // Responses without a node failure make the node healthy again.
                    active.is_refusing = failing;
                }
            }
            ServerMessage::Leader(leader) if is_active => {
                self.set_leader(leader);
                self.leader_due = now;
                self.delay_idle_dial(now);
            }
            ServerMessage::Members(members) if is_active => self.set_members(&members),
            ServerMessage::Leader(_)
            | ServerMessage::Members(_)
            | ServerMessage::Alive
            | ServerMessage::Receiving
            | ServerMessage::Busy => {}
            ServerMessage::Closed(reason) => {
                tracing::debug!(reason, "link lost");
                self.tracker.on_link_lost(link, &format!("the connection was lost: {reason}"));
                self.draining.retain(|draining| draining.id != link);
                if is_active {
                    self.drop_active(now);
                }
            }
        }
    }
}

impl Drop for Driver {
    /// Fails the waiting and all later requests if the driver's runtime stops.
    fn drop(&mut self) {
        self.submissions.close();
        let _ = self.submissions.poll_take(&mut Context::from_waker(Waker::noop()), &mut Vec::new());
    }
}

/// Returns what the client expects from the node of a link.
fn expected(tracker: &RequestTracker<Caller>, watches: &Arc<Notify>, link: &Link) -> Expected {
    match tracker.in_flight(link.id) {
        0 if Arc::strong_count(watches) > 1 => Expected::Changes,
        0 => Expected::Nothing,
        _ => Expected::Responses,
    }
}

/// Polls the links for the next message. Returns `None` if the active link `is_blocked` no longer.
fn poll_links(
    active: &mut Option<Link>,
    draining: &mut [Link],
    is_blocked: bool,
    context: &mut Context<'_>,
) -> Poll<Option<(LinkId, ServerMessage)>> {
    for link in active.iter_mut().chain(draining) {
        if let Poll::Ready(message) = link.poll_message(context) {
            return Poll::Ready(Some((link.id, message)));
        }
    }
    if is_blocked && active.as_ref().is_some_and(Link::is_writable) { Poll::Ready(None) } else { Poll::Pending }
}
