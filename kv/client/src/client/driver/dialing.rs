//! Decides when the client connects to another node, and to which node.
//!
//! The client connects first and then switches, so its requests stay where they are unless another node responds.
//! At most one attempt runs at a time. An attempt is cancelled when its reason has changed: otherwise an attempt to
//! reach a dead leader would delay the move to its successor.

use std::time::Duration;

use runtime::task::JoinHandle;
use runtime::time::Instant;

use super::{ActiveNode, Driver, DriverStatus};
use crate::backoff::Backoff;
use crate::client::dial::{DialError, Dialed};
use crate::client::error::ClientError;
use crate::client::link::Link;
use crate::error::without_advice;
use crate::wire::{HelloError, HelloRejection, Leader};

/// The delay after all endpoints have failed.
const REDIAL_BACKOFF: Backoff = Backoff { min: Duration::from_millis(20), max: Duration::from_millis(500) };
/// The interval between attempts to reach the leader while another node serves the client.
const LEADER_REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node is used before the client may leave it as unhealthy. The delay grows with each unhealthy node in a
/// row, so that the client does not cycle through nodes that all fail.
const SWITCH_BACKOFF: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(4) };
/// The maximum number of endpoints, including member addresses that the client learns later.
const ENDPOINTS_MAX: usize = 32;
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
    /// Another node leads, at this address.
    Leader(String),
}

/// The address that an attempt ended at, and the outcome there.
type Outcome = (String, Result<Dialed, DialError>);

/// An attempt to connect. Dropping it cancels the attempt.
pub(super) struct Attempt {
    reason: Reason,
    task: JoinHandle<Outcome>,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Waits for the outcome of the attempt; waits forever if there is no attempt.
pub(super) async fn finished(attempt: &mut Option<Attempt>) -> Outcome {
    let Some(running) = attempt else { return std::future::pending().await };
    (&mut running.task).await.unwrap_or_else(|error| (String::new(), Err(DialError::Unreachable(error.to_string()))))
}

impl Driver {
    /// Records the leader. Its address becomes an endpoint as well.
    pub(super) fn set_leader(&mut self, leader: Leader) {
        leader.address.iter().for_each(|address| self.add_endpoint(address));
        if let Some(active) = &mut self.active {
            active.has_stepped_down = leader.node.is_none() && (active.has_stepped_down || active.leads(&self.leader));
        }
        self.leader = leader;
    }

    fn add_endpoint(&mut self, address: &String) {
        if self.follows_leader && self.endpoints.len() < ENDPOINTS_MAX && !self.endpoints.contains(address) {
            self.endpoints.push(address.clone());
        }
    }

    pub(super) fn drop_active(&mut self, now: Instant) {
        let Some(link) = self.active.take() else { return };
        // The leader may have failed with its node.
        if link.leads(&self.leader) {
            self.leader = Leader::default();
        }
        self.try_last(&link.address);
        // Redial at once the first time that a link is lost right after connecting. If it happens again, back off.
        let is_at_once = now < self.switch_due;
        self.dial_due = if is_at_once && self.unhealthy_count > 0 { self.switch_due } else { now };
        self.unhealthy_count += u32::from(is_at_once);
        self.status.send_modify(|status| status.connection = None);
    }

    /// Rotates the endpoints so that this address is the last one.
    fn try_last(&mut self, address: &str) {
        if let Some(position) = self.endpoints.iter().position(|endpoint| endpoint == address) {
            self.endpoints.rotate_left(position + 1);
        }
    }

    fn reason(&self, now: Instant) -> Option<Reason> {
        let Some(active) = &self.active else { return Some(Reason::Disconnected) };
        if active.liveness.is_silent() {
            return Some(Reason::Silent);
        }
        // A leader that steps down without a successor has lost its quorum, so it cannot complete its requests.
        if self.tracker.in_flight(active.id) > 0 && (active.has_stepped_down || self.is_overdue(active, now)) {
            return Some(Reason::Unresponsive);
        }
        if active.is_refusing {
            return Some(Reason::Refusing);
        }
        let leader = self.leader.address.as_ref().filter(|_| self.follows_leader && !active.leads(&self.leader));
        leader.filter(|address| **address != active.address).cloned().map(Reason::Leader)
    }

    /// Returns the earliest time of an attempt for this reason.
    fn due(&self, reason: &Reason) -> Instant {
        match reason {
            Reason::Leader(_) => self.leader_due,
            Reason::Disconnected => self.dial_due,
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
            None | Some(Reason::Leader(_)) => attempt.reason == Reason::Refusing,
            Some(_) => false,
        };
        self.attempt = self.attempt.take().filter(continues);
        let reason = reason.filter(|_| self.attempt.is_none())?;
        let due = self.due(&reason);
        if now < due {
            return Some(due);
        }
        let (addresses, dialer, cluster) = (self.addresses(&reason), self.dialer.clone(), self.cluster);
        let task = runtime::spawn(async move { dialer.dial(&addresses, cluster).await });
        self.first_id_after_dial = self.tracker.next_id();
        self.attempt = Some(Attempt { reason, task });
        None
    }

    /// Returns the addresses of an attempt, in the order of preference. There is at least one.
    fn addresses(&mut self, reason: &Reason) -> Vec<String> {
        if let Reason::Leader(address) = reason {
            return vec![address.clone()];
        }
        let active = self.active.as_ref().map(|active| active.address.clone());
        active.iter().for_each(|address| self.try_last(address));
        let mut addresses = self.endpoints.clone();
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
        self.try_last(&address);
        match outcome {
            Ok(dialed) => self.on_connected(address, &reason, dialed, now),
            Err(error) => {
                tracing::debug!(address, %error, "connection failed");
                self.failures += 1;
                self.leader_due = now + LEADER_REDIAL_INTERVAL;
                // Try every endpoint before waiting.
                if self.failures.is_multiple_of(self.endpoints.len() as u32) && !matches!(reason, Reason::Leader(_)) {
                    let round = self.failures / self.endpoints.len() as u32;
                    self.dial_due = now + REDIAL_BACKOFF.delay(round, self.random.next_u64());
                }
                self.report_failure(error, now);
            }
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
            self.unhealthy_count += u32::from(!is_to_leader);
            if matches!(reason, Reason::Silent | Reason::Unresponsive) {
                self.tracker.on_link_lost(before.id, "the node did not respond");
            }
            self.drain(before, now);
        }
        self.failures = 0;
        self.cluster = Some(link.welcome.cluster);
        self.leader_due = now + if is_to_leader { LEADER_REDIAL_INTERVAL } else { Duration::ZERO };
        self.dial_due = now;
        self.switch_due = now + SWITCH_BACKOFF.delay(self.unhealthy_count, self.random.next_u64());
        self.set_leader(link.welcome.leader.clone());
        // The known nodes may all be removed from the cluster before this client hears of another leader.
        link.welcome.members.iter().for_each(|address| self.add_endpoint(address));
        let connection = Some(ActiveNode { link: link.id, target: link.target.clone(), cluster: link.welcome.cluster });
        self.active = Some(link);
        self.status.send_modify(|status| {
            *status = DriverStatus { connection, session: status.session, failure: None, failures: 0 };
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
