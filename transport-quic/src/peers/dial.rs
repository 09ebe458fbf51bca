//! Connects to a peer that may be at any of several addresses (Happy Eyeballs, RFC 8305).
//!
//! Names are resolved again for each connection. Attempts start one after another and run concurrently, and the first
//! to complete TLS wins. Only the requested node [completes it](crate::peer_tls), so an address that now belongs to
//! another node does no harm.
//!
//! A name may fail to resolve while its node runs: DNS is down, or Kubernetes has not published a pod that is not ready
//! yet. So the IP addresses at which the node was seen are tried too.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use consensus_api::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{Connection, ConnectionError};
use tokio::time::{sleep, timeout};

use super::context::Context;
use crate::handshake_rejection::HandshakeRejection;
use crate::link::{LinkError, close_rejected};
use crate::peer_tls::{certificate_of, server_name};

/// The time between the starts of two attempts: the recommended minimum of RFC 8305 §5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of IP addresses that are tried for one name.
const ATTEMPTS_MAX: u32 = 16;

/// The node that a dialer wants to reach.
pub(crate) struct Callee {
    pub(crate) node: NodeId,
    /// The node's addresses. A host certificate must be valid for one of them, whichever IP address is dialed.
    pub(crate) addresses: Vec<String>,
}

/// Connects to the callee at one of these addresses, each `host:port`.
pub(crate) async fn connect(context: &Context, callee: &Callee, addresses: &[String]) -> Result<Connection, LinkError> {
    race(addresses.iter().map(|address| connect_to_host(context, callee, address)).collect()).await
}

/// Works like [`connect`], and also tries the IP addresses in `seen`. A silent DNS server takes most of a minute to fail,
/// so these attempts are repeated meanwhile.
pub(crate) async fn connect_or_fall_back(
    context: &Context,
    callee: &Callee,
    addresses: &[String],
    seen: &[SocketAddr],
) -> Result<Connection, LinkError> {
    let mut by_name = pin!(connect(context, callee, addresses));
    if seen.is_empty() {
        return by_name.await;
    }
    loop {
        let mut by_ip = pin!(async {
            sleep(ATTEMPT_DELAY).await;
            race(seen.iter().map(|address| connect_to_ip(context, callee, *address)).collect()).await
        });
        tokio::select! {
            outcome = &mut by_name => return match outcome {
                Ok(connection) => Ok(connection),
                Err(error) => by_ip.await.or(Err(error)),
            },
            outcome = &mut by_ip => if outcome.is_ok() {
                return outcome;
            }
        }
    }
}

async fn connect_to_host(context: &Context, callee: &Callee, address: &str) -> Result<Connection, LinkError> {
    let failed = |reason: String| LinkError::Address { address: address.to_owned(), reason };
    let local = context.endpoint.local_addr().map_err(|error| failed(error.to_string()))?;
    let found = tokio::net::lookup_host(address).await.map_err(|error| failed(error.to_string()))?;
    let usable: Vec<SocketAddr> = found.filter(|address| local.is_ipv6() || address.is_ipv4()).collect();
    if usable.is_empty() {
        return Err(failed("it has no IPv4 address; listen on [::] to use IPv6 as well".to_owned()));
    }
    race(usable.into_iter().map(|address| connect_to_ip(context, callee, address)).collect()).await
}

async fn connect_to_ip(context: &Context, callee: &Callee, address: SocketAddr) -> Result<Connection, LinkError> {
    let config = context.client.read().clone();
    let connecting = context.endpoint.connect_with(config, address, &server_name(callee.node));
    let connecting = connecting.map_err(|error| LinkError::Dial { address, reason: error.to_string() })?;
    let connection = match timeout(context.timing.handshake_timeout, connecting).await {
        Ok(Ok(connection)) => connection,
        // The reason may be a rejection, on which this node would act although it has not checked the sender.
        Ok(Err(ConnectionError::ApplicationClosed(_))) => {
            return Err(LinkError::Dial { address, reason: "closed during the TLS handshake".to_owned() });
        }
        Ok(Err(error)) => return Err(error.into()),
        Err(_) => return Err(LinkError::TimedOut),
    };
    let certificate = certificate_of(&connection).ok_or(HandshakeRejection::Malformed)?;
    let checked = context.tls().check_peer(&certificate, callee.node, &callee.addresses).map(drop);
    checked.inspect_err(|reason| close_rejected(&connection, reason))?;
    Ok(connection)
}

/// Returns the first attempt that succeeds. If all fail, returns a rejection if there was any, and otherwise the last
/// error.
async fn race(attempts: Vec<impl Future<Output = Result<Connection, LinkError>>>) -> Result<Connection, LinkError> {
    let mut running = FuturesUnordered::new();
    for (turn, attempt) in (0..ATTEMPTS_MAX).zip(attempts) {
        running.push(async move {
            if turn > 0 {
                sleep(ATTEMPT_DELAY * turn).await;
            }
            attempt.await
        });
    }
    let mut failure = LinkError::TimedOut;
    while let Some(outcome) = running.next().await {
        match outcome {
            Ok(connection) => return Ok(connection),
            Err(error) if failure.rejection().is_none() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}
