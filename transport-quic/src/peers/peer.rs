//! Manages one peer: dials it, writes messages while it is connected, and redials it.
//!
//! ```text
//!        ┌──────────── backoff: 20 ms … 500 ms, with jitter ◀──────────────┐
//!        ▼                                                                 │
//!     dial ──▶ TLS ──▶ hello ──▶ write the lanes ──▶ the connection ends ──┤
//!        ▲                                                                 │
//!        └─────────── immediately, if the peer has dialed this node ───────┘
//! ```
//!
//! A restarted peer dials this node, and its hello contains a new incarnation. So the connection to the earlier
//! incarnation is closed long before it would time out, and a backoff is cut short.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus_api::{NodeId, SeededRandom};
use quinn::{Connection, ConnectionError};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::context::SharedContext;
use super::dial;
use super::lanes::{self, Lanes};
use crate::cert_name::CertificateName;
use crate::handshake;
use crate::handshake_rejection::HandshakeRejection;
use crate::link::{CLOSE_DONE, Link, LinkError, close_rejected};
use crate::peer_tls::certificate_of;

/// A connection that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// A peer that was unreachable for this long is logged.
const OUTAGE_MIN: Duration = Duration::from_secs(10);

/// A peer, connected or not. Dropping it stops its task and closes the outgoing connection.
#[derive(Debug)]
pub(crate) struct Peer {
    node: NodeId,
    pub(crate) address: String,
    pub(crate) lanes: Arc<Lanes>,
    /// The incarnation in the last accepted hello, or zero before any hello. Only incoming connections wake the dialer.
    incarnation_seen: watch::Sender<u64>,
    task: AbortHandle,
    /// The connection that the peer dialed.
    pub(crate) incoming: Option<Link>,
    /// The connection that this node dialed.
    pub(crate) outgoing: Option<Link>,
}

impl Peer {
    pub(crate) fn start(context: &SharedContext, node: NodeId, address: String) -> Peer {
        let lanes = Arc::new(Lanes::new(node, &context.limits, &context.counters));
        let incarnation_seen = watch::Sender::new(0);
        let task = dialer(context, node, address.clone(), &lanes, &incarnation_seen);
        Peer { node, address, lanes, incarnation_seen, task, incoming: None, outgoing: None }
    }

    /// Connects to another address from now on.
    pub(crate) fn change_address(&mut self, context: &SharedContext, address: String) {
        self.task.abort();
        self.lanes.close();
        self.lanes = Arc::new(Lanes::new(self.node, &context.limits, &context.counters));
        self.outgoing = None;
        self.task = dialer(context, self.node, address.clone(), &self.lanes, &self.incarnation_seen);
        self.address = address;
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.incoming.iter().chain(&self.outgoing)
    }

    /// Sets the connection that the peer dialed, and returns the connection that it replaces.
    pub(crate) fn set_incoming(&mut self, link: Link) -> Option<Link> {
        self.incarnation_seen.send_replace(link.hello.incarnation);
        self.incoming.replace(link)
    }

    /// Sets the connection that this node dialed. A restarted peer that does not know this node has not dialed it, so
    /// this hello may be the first of its incarnation.
    pub(crate) fn set_outgoing(&mut self, link: Link) {
        self.incarnation_seen.send_if_modified(|seen| {
            *seen = link.hello.incarnation;
            false
        });
        self.outgoing = Some(link);
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
        self.lanes.close();
    }
}

fn dialer(
    context: &SharedContext,
    node: NodeId,
    address: String,
    lanes: &Arc<Lanes>,
    incarnation_seen: &watch::Sender<u64>,
) -> AbortHandle {
    let dialer = Dialer {
        context: context.clone(),
        node,
        address,
        lanes: lanes.clone(),
        incarnation_seen: incarnation_seen.subscribe(),
        last_reached: None,
    };
    tokio::spawn(dialer.run()).abort_handle()
}

struct Dialer {
    context: SharedContext,
    node: NodeId,
    address: String,
    lanes: Arc<Lanes>,
    incarnation_seen: watch::Receiver<u64>,
    /// The IP address of the last connection.
    last_reached: Option<SocketAddr>,
}

impl Dialer {
    async fn run(mut self) {
        let mut backoff = Backoff::new(&self.context, self.node);
        let mut outage = Outage::default();
        loop {
            // Earlier incoming connections do not matter: the peer is dialed now.
            self.incarnation_seen.mark_unchanged();
            let error = match self.dial().await {
                Ok(link) => {
                    let since = Instant::now();
                    self.last_reached = Some(link.connection.remote_address());
                    if outage.end() {
                        info!(peer = self.node.0, address = self.address, "peer reachable again");
                    }
                    let error = self.serve(&link).await;
                    if since.elapsed() >= STABLE_AFTER {
                        backoff.reset();
                    }
                    error
                }
                Err(error) => error,
            };
            debug!(peer = self.node.0, address = self.address, %error, "not connected");
            if let Some(rejection) = error.rejection() {
                self.context.rejections.record(Some(self.node), &rejection);
            } else if outage.is_due(Instant::now()) {
                warn!(
                    peer = self.node.0, address = self.address, %error,
                    "peer unreachable; check that it runs, and that UDP packets of 1,280 bytes pass between the nodes"
                );
            }
            if !matches!(error, LinkError::PeerReconnected) {
                tokio::select! {
                    () = sleep(backoff.next()) => {}
                    Ok(()) = self.incarnation_seen.changed() => {}
                }
            }
        }
    }

    /// Connects and exchanges hellos.
    async fn dial(&mut self) -> Result<Link, LinkError> {
        let callee = self.context.peers.read().callee(self.node);
        let addresses = self.context.peers.read().addresses_to_try(self.node, &self.address);
        let (seen, limit) = (self.seen_addresses(), self.context.timing.handshake_timeout);
        let connection = tokio::select! {
            connected = dial::connect_or_fall_back(&self.context, &callee, &addresses, &seen) => connected?,
            // Abort only during TLS. If two nodes dialed each other and both aborted their hellos, they would restart
            // each other forever.
            Ok(()) = self.incarnation_seen.changed() => return Err(LinkError::PeerReconnected),
        };
        let link = timeout(limit, self.handshake(&connection)).await.map_err(|_| LinkError::TimedOut).flatten();
        if let Err(LinkError::Rejected(reason)) = &link {
            close_rejected(&connection, reason);
        }
        link
    }

    /// Returns the IP addresses at which a peer with a name was seen. If the operator has given an IP address, that route is
    /// not bypassed.
    fn seen_addresses(&self) -> Vec<SocketAddr> {
        if self.address.parse::<SocketAddr>().is_ok() {
            return Vec::new();
        }
        let source = self.context.peers.read().source_of(self.node);
        source.into_iter().chain(self.last_reached.filter(|last| Some(*last) != source)).collect()
    }

    async fn handshake(&self, connection: &Connection) -> Result<Link, LinkError> {
        let hello = handshake::exchange(connection, &self.context.hello()).await?;
        if hello.node != self.node {
            let certificate = certificate_of(connection).and_then(|der| CertificateName::of_certificate(&der).ok());
            return Err(HandshakeRejection::WrongCertificate { claimed: hello.node, certificate }.into());
        }
        let link = Link { connection: connection.clone(), hello };
        self.context.add_dialed_peer(&link)?;
        Ok(link)
    }

    /// Writes messages until the connection ends; returns the reason.
    async fn serve(&mut self, link: &Link) -> LinkError {
        debug!(peer = self.node.0, address = %link.connection.remote_address(), "connected");
        let _meter = self.context.counters.meter(&link.connection);
        let incarnation = link.hello.incarnation;
        let peer_restarted = self.incarnation_seen.wait_for(|incarnation_seen| *incarnation_seen != incarnation);
        let writing = lanes::write_all(&self.context, &link.connection, &self.lanes);
        let is_restarted = tokio::select! {
            Ok(_) = peer_restarted => true,
            () = self.context.while_trusted(&link.connection, writing) => false,
        };
        self.lanes.close();
        self.context.peers.write().remove_outgoing(link);
        let reason = link.connection.close_reason();
        let has_stopped =
            matches!(&reason, Some(ConnectionError::ApplicationClosed(close)) if close.error_code == CLOSE_DONE);
        if is_restarted || has_stopped {
            self.context.crash_hints.add(self.node);
        }
        link.connection.close(CLOSE_DONE, b"no longer used");
        if is_restarted { LinkError::PeerReconnected } else { reason.unwrap_or(ConnectionError::LocallyClosed).into() }
    }
}

/// The time without a connection, which is logged once.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    is_logged: bool,
}

impl Outage {
    /// Called after each failure. Returns true once, when the outage has lasted for [`OUTAGE_MIN`].
    fn is_due(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        let is_due = !self.is_logged && now.duration_since(since) >= OUTAGE_MIN;
        self.is_logged |= is_due;
        is_due
    }

    /// Called when the peer is connected. Returns whether the outage was logged.
    fn end(&mut self) -> bool {
        std::mem::take(self).is_logged
    }
}

/// Exponential backoff. Half of each delay is random, so that nodes that failed together do not reconnect together.
struct Backoff {
    random: SeededRandom,
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    fn new(context: &SharedContext, node: NodeId) -> Backoff {
        let (min, max) = (context.timing.redial_min, context.timing.redial_max);
        Backoff { random: SeededRandom::new(context.hello().incarnation ^ node.0), min, max, next: min }
    }

    fn reset(&mut self) {
        self.next = self.min;
    }

    fn next(&mut self) -> Duration {
        let full = self.next;
        self.next = (full * 2).min(self.max);
        let jitter = self.random.below(u64::try_from(full.as_micros() / 2).unwrap_or(u64::MAX));
        full - Duration::from_micros(jitter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_peer_is_logged_once_until_it_is_back() {
        let (start, mut outage) = (Instant::now(), Outage::default());
        let seconds = |seconds| start + Duration::from_secs(seconds);
        assert_eq!([0, 9, 10, 11, 3600].map(|at| outage.is_due(seconds(at))), [false, false, true, false, false]);
        assert!(outage.end());
        assert!(!outage.is_due(seconds(3601)) && !outage.end(), "a short outage is not logged");
        assert_eq!([3700, 3710].map(|at| outage.is_due(seconds(at))), [false, true]);
    }
}
