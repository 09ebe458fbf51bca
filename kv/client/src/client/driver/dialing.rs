//! Decides when the client connects to another node, and to which node.
//!
//! The client connects first and then switches, so its requests stay where they are unless another node responds.
//! At most one attempt runs at a time. An attempt is cancelled when its reason has changed: otherwise an attempt to
//! reach a dead leader would delay the move to its successor.

use std::sync::Arc;
use std::time::Duration;

use runtime::task::AbortOnDrop;
use runtime::time::Instant;

use super::Driver;
use crate::backoff::Backoff;
use crate::client::dial::{DialError, Dialed};
use crate::client::distances::Move;
use crate::client::error::ClientError;
use crate::client::link::Link;
use crate::client::route::{Outcome, Route};
use crate::error::without_advice;
use crate::wire::{HelloError, HelloRejection, Leader, Purpose, Welcome};

/// The delay after all endpoints have failed.
const REDIAL_BACKOFF: Backoff = Backoff { min: Duration::from_millis(20), max: Duration::from_millis(500) };
/// The interval between attempts to reach the leader while another node serves the client.
const LEADER_REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node is used before the client may leave it as unhealthy. The delay grows with each unhealthy node in a
/// row, so that the client does not cycle through nodes that all fail.
const SWITCH_BACKOFF: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(4) };
/// A client without requests and watches postpones a new connection by at least the time that most elections take, and by a
/// random part of the spread.
const IDLE_DELAY_MIN_MS: u64 = 100;
const IDLE_DELAY_SPREAD_MS: u64 = 4900;
/// Without any connection, the client learns no addresses. If all members moved meanwhile, it would never find them.
const DISCONNECTED_SPREAD_MS: u64 = 900;
/// The maximum number of links that drain at a time.
const DRAINING_MAX: usize = 4;

/// Why the client wants another connection.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reason {
    Disconnected,
    /// The active node does not respond to probes.
    Silent,
    /// The active node is running, but no responses are expected from it any more.
    Unresponsive,
    /// The active node responds that it cannot serve requests.
    Refusing,
    /// The active node [knows no leader](super::super::leader_loss).
    Leaderless,
    /// Another node leads, at this address.
    Leader(String),
    /// These addresses [may be nearer](super::super::distances) than the active node.
    Nearer(Vec<String>),
}

impl Reason {
    fn as_move(&self) -> Move {
        match self {
            Reason::Nearer(_) => Move::ToNearer,
            Reason::Unresponsive | Reason::Refusing => Move::FromUnhealthy,
            // A node that is down or knows no leader costs a search nothing, because the client does not move there.
            Reason::Disconnected | Reason::Silent | Reason::Leaderless | Reason::Leader(_) => Move::Other,
        }
    }
}

/// An attempt to connect. Dropping it cancels the attempt.
pub(super) struct Attempt {
    reason: Reason,
    task: AbortOnDrop<Outcome>,
}

/// Waits for the outcome of the attempt; waits forever if there is no attempt.
pub(super) async fn finished(attempt: &mut Option<Attempt>) -> Outcome {
    let Some(running) = attempt else { return std::future::pending().await };
    (&mut running.task).await.unwrap_or_else(|error| (String::new(), Err(DialError::Unreachable(error.to_string()))))
}

impl Driver {
    /// Records the leader. Its address becomes an endpoint as well.
    pub(super) fn set_leader(&mut self, leader: Leader) {
        leader.address.iter().filter(|_| self.follows_leader).for_each(|address| self.addresses.learn(address));
        if let Some(active) = &mut self.active {
            active.leader_loss.on_leader(&leader, Instant::now());
        }
        self.leader = leader;
    }

    /// Records the members that the active node has named.
    pub(super) fn set_members(&mut self, members: &[String]) {
        // A node without a leader may be partitioned or removed, and so have missed changes.
        if self.leader.node.is_some() {
            self.addresses.retain(members);
        }
        let named = members.iter().chain(&self.leader.address).filter(|_| self.follows_leader);
        named.for_each(|address| self.addresses.learn(address));
        self.status.send_modify(|status| status.addresses = self.addresses.all().into());
    }

    pub(super) fn drop_active(&mut self, now: Instant) {
        let Some(link) = self.active.take() else { return };
        // The leader may have failed with its node.
        if link.leads(&self.leader) {
            self.leader = Leader::default();
        }
        self.addresses.try_last(&link.address);
        // Redial at once the first time that a link is lost right after connecting. If it happens again, back off.
        let is_at_once = now < self.switch_due;
        self.dial_due = if is_at_once && self.unhealthy_count > 0 { self.switch_due } else { now };
        self.unhealthy_count += u32::from(is_at_once);
        self.delay_idle_dial(now);
        self.status.send_modify(|status| status.connection = None);
    }

    /// All clients learn of a crash or a new leader together. If the idle clients connected at once, their handshakes
    /// would delay the clients that have a request.
    pub(super) fn delay_idle_dial(&mut self, now: Instant) {
        let spread_ms = if self.active.is_some() { IDLE_DELAY_SPREAD_MS } else { DISCONNECTED_SPREAD_MS };
        self.idle_due = now + Duration::from_millis(IDLE_DELAY_MIN_MS + self.random.next_u64() % spread_ms);
        // An acknowledgement would count as a request. Clients that have written together would then connect together.
        self.tracker.postpone_ack(self.idle_due);
    }

    fn reason(&self, now: Instant) -> Option<Reason> {
        let Some(active) = &self.active else { return Some(Reason::Disconnected) };
        if active.liveness.is_silent() {
            return Some(Reason::Silent);
        }
        if self.tracker.in_flight(active.id) > 0 && self.is_overdue(active, now) {
            return Some(Reason::Unresponsive);
        }
        if active.is_refusing {
            return Some(Reason::Refusing);
        }
        if active.leader_loss.search_due().is_some() {
            return Some(Reason::Leaderless);
        }
        if !self.follows_leader {
            return None;
        }
        let leader = self.leader.address.as_ref().filter(|address| {
            !active.leads(&self.leader)
                && **address != active.address
                && !self.distances.rules_out(address, &active.address)
        });
        let nearer = self.distances.candidates(self.addresses.all(), &active.address, !active.has_searched);
        // Neither wish may starve the other: a leader or a near node can be unreachable for a long time.
        let is_leader_first = nearer.is_empty() || self.leader_due < self.search.due;
        match leader.filter(|_| is_leader_first) {
            Some(address) => Some(Reason::Leader(address.clone())),
            None => (!nearer.is_empty()).then_some(Reason::Nearer(nearer)),
        }
    }

    /// Returns the earliest time of an attempt for this reason.
    fn due(&self, reason: &Reason) -> Instant {
        match reason {
            Reason::Leader(_) => self.leader_due,
            Reason::Nearer(_) => self.search.due,
            Reason::Disconnected => self.dial_due,
            Reason::Leaderless => {
                let due = self.active.as_ref().and_then(|it| it.leader_loss.search_due()).unwrap_or(self.dial_due);
                // Each link counts its searches anew, so a client that moves through failing nodes must back off here.
                if self.unhealthy_count == 0 { due } else { due.max(self.switch_due) }
            }
            Reason::Silent if self.unhealthy_count == 0 => self.dial_due,
            Reason::Silent | Reason::Unresponsive | Reason::Refusing => self.dial_due.max(self.switch_due),
        }
    }

    /// Starts or cancels an attempt. Returns the time of the next attempt if it has to wait.
    pub(super) fn dial(&mut self, now: Instant) -> Option<Instant> {
        let reason = self.reason(now);
        // A node that refuses writes still serves stale reads. Those responses must not cancel every attempt.
        let continues = |attempt: &Attempt| match &reason {
            Some(reason) if *reason == attempt.reason => true,
            None | Some(Reason::Leader(_) | Reason::Nearer(_) | Reason::Leaderless) => {
                attempt.reason == Reason::Refusing
            }
            Some(_) => false,
        };
        self.attempt = self.attempt.take().filter(continues);
        let reason = reason.filter(|_| self.attempt.is_none())?;
        let is_idle = self.tracker.is_empty() && Arc::strong_count(&self.watches) == 1;
        let due = if is_idle { self.due(&reason).max(self.idle_due) } else { self.due(&reason) };
        if now < due {
            return Some(due);
        }
        let (route, dialer, cluster) = (self.route(&reason), self.dialer.clone(), self.cluster);
        tracing::debug!(?reason, ?route, "connecting");
        let task = runtime::spawn(async move { route.dial(&dialer, cluster, Purpose::Requests).await }).abort_on_drop();
        self.first_id_after_dial = self.tracker.next_id();
        self.tracker.hold_retries((reason == Reason::Refusing).then_some(now));
        self.attempt = Some(Attempt { reason, task });
        None
    }

    fn route(&mut self, reason: &Reason) -> Route {
        if let Reason::Nearer(addresses) = reason {
            return Route::to_nearest(addresses);
        }
        let balancer = self.status.borrow().balancer.clone().filter(|_| !matches!(reason, Reason::Leader(_)));
        let returns = self.active.as_ref().map_or(0, Link::excess_returns);
        Route::new(self.addresses(reason), balancer, returns, self.random.next_u64())
    }

    /// Returns the addresses of an attempt, in the order of preference. There is at least one.
    fn addresses(&mut self, reason: &Reason) -> Vec<String> {
        if let Reason::Leader(address) = reason {
            return vec![address.clone()];
        }
        let active = self.active.as_ref().map(|active| active.address.clone());
        active.iter().for_each(|address| self.addresses.try_last(address));
        let mut addresses = self.addresses.all().to_vec();
        // A silent node stays in the list, because it may have been restarted.
        if *reason != Reason::Silent && addresses.len() > 1 {
            addresses.retain(|address| Some(address) != active.as_ref());
        }
        // Prefer the leader once. After a failure, every endpoint gets its turn to be the first.
        if active.is_none() && self.follows_leader && self.failures == 0 {
            addresses.sort_by_key(|address| Some(address) != self.leader.address.as_ref());
        }
        addresses
    }

    pub(super) fn on_dialed(&mut self, (address, outcome): Outcome) {
        let now = Instant::now();
        let Some(reason) = self.attempt.take().map(|attempt| attempt.reason.clone()) else { return };
        if let Reason::Nearer(_) = reason {
            return self.on_searched(address, &reason, outcome.ok(), now);
        }
        self.addresses.try_last(&address);
        outcome.iter().for_each(|(connected, _)| self.distances.record(&address, connected.distance));
        let is_farther = |active: &Link| self.distances.is_nearer(&active.address, &address);
        let is_far_leader = matches!(reason, Reason::Leader(_)) && self.active.as_ref().is_some_and(is_farther);
        let is_better =
            !is_far_leader && self.is_better(&reason, outcome.as_ref().ok().map(|(_, welcome)| welcome), now);
        // After a return to the same node, the next attempt may follow at once.
        if is_better || self.active.as_ref().is_none_or(|active| active.excess_returns() > 0) {
            self.tracker.hold_retries(None);
        }
        match outcome {
            Ok(dialed) if is_better => self.on_connected(address, &reason, dialed, now),
            Ok(_) => self.leader_due = now + LEADER_REDIAL_INTERVAL,
            Err(error) => {
                tracing::debug!(address, %error, "connection failed");
                self.failures += 1;
                self.leader_due = now + LEADER_REDIAL_INTERVAL;
                // Try every endpoint before waiting.
                if self.failures.is_multiple_of(self.addresses.all().len() as u32)
                    && !matches!(reason, Reason::Leader(_))
                {
                    let round = self.failures / self.addresses.all().len() as u32;
                    self.dial_due = now + REDIAL_BACKOFF.delay(round, self.random.next_u64());
                }
                self.report_failure(error, now);
            }
        }
    }

    /// Moves to the node that has responded first, if it is nearer and has a leader. A failure is no fault of the active node.
    fn on_searched(&mut self, address: String, reason: &Reason, dialed: Option<Dialed>, now: Instant) {
        self.search.on_searched(now, self.random.next_u64());
        let Some(active) = &mut self.active else { return };
        active.has_searched = true;
        let Some(dialed) = dialed else { return };
        self.distances.forget(&address);
        self.distances.record(&address, dialed.0.distance);
        if self.distances.is_nearer(&address, &active.address) && dialed.1.leader.node.is_some() {
            self.on_connected(address, reason, dialed, now);
        }
    }

    /// Returns whether to leave the active node for the node that an attempt has reached.
    fn is_better(&mut self, reason: &Reason, found: Option<&Welcome>, now: Instant) -> bool {
        let is_same = self.active.as_ref().zip(found).is_some_and(|(active, found)| active.welcome.node == found.node);
        self.active.iter_mut().for_each(|active| active.returns += u32::from(is_same));
        match (reason, &mut self.active) {
            // The hint may be stale: a follower names a partitioned leader until its own election timeout.
            (Reason::Leader(_), _) => found.is_some_and(|welcome| welcome.leader.node == Some(welcome.node)),
            (Reason::Leaderless, Some(active)) => active.leader_loss.on_search(found, now),
            // A new connection to the same node would only send the writes a second time.
            (Reason::Refusing | Reason::Unresponsive, Some(active)) if is_same => {
                self.switch_due = now + REDIAL_BACKOFF.delay(active.excess_returns(), self.random.next_u64());
                false
            }
            _ => true,
        }
    }

    fn report_failure(&mut self, error: DialError, now: Instant) {
        let failure = match error {
            DialError::Hello(HelloError::Rejected(HelloRejection::Unauthenticated { message })) => {
                if self.active.is_none() {
                    self.tracker.on_denied(self.first_id_after_dial, &message, now);
                }
                ClientError::Denied { message }
            }
            error if error.is_permanent() => ClientError::Incompatible { reason: error.to_string() },
            error => ClientError::Unreachable { reason: without_advice(&error.to_string()).to_owned() },
        };
        let failures = self.failures;
        self.status.send_modify(|status| (status.failure, status.failures) = (Some(failure), failures));
    }

    fn on_connected(&mut self, address: String, reason: &Reason, dialed: Dialed, now: Instant) {
        let link = Link::new(self.next_link, address, dialed, now);
        self.next_link += 1;
        tracing::debug!(node = link.welcome.node.0, address = link.address, ?reason, "connected");
        let is_to_leader = matches!(reason, Reason::Leader(_));
        if let Some(before) = self.active.take() {
            self.unhealthy_count += u32::from(!is_to_leader && !matches!(reason, Reason::Nearer(_)));
            if matches!(reason, Reason::Silent | Reason::Unresponsive | Reason::Leaderless) {
                self.tracker.on_link_lost(before.id, "the node did not respond");
            }
            self.drain(before, now);
        }
        self.failures = 0;
        self.cluster = Some(link.welcome.cluster);
        self.leader_due = now + if is_to_leader { LEADER_REDIAL_INTERVAL } else { Duration::ZERO };
        self.dial_due = now;
        let jitter = self.random.next_u64();
        self.search.on_connected(reason.as_move(), now, jitter);
        self.switch_due = now + SWITCH_BACKOFF.delay(self.unhealthy_count, jitter);
        self.set_leader(link.welcome.leader.clone());
        // The known nodes may all be removed from the cluster before this client hears of another leader.
        self.set_members(&link.welcome.members);
        let connection = Some(link.welcome.cluster);
        let balancer = link.may_be_balanced().then(|| link.address.clone());
        self.active = Some(link);
        self.status.send_modify(|status| {
            (status.connection, status.balancer, status.failure, status.failures) = (connection, balancer, None, 0);
        });
    }

    /// Keeps a link that another link has replaced until its requests are answered.
    fn drain(&mut self, mut link: Link, now: Instant) {
        link.liveness.start_waiting(now);
        self.draining.push(link);
        if self.draining.len() > DRAINING_MAX {
            let oldest = self.draining.remove(0);
            self.tracker.on_link_lost(oldest.id, "the node did not respond in time");
        }
    }
}
