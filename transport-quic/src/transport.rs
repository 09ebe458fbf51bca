use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{ClusterId, Incoming, Lane, Membership, NodeId, Transport};
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use rustls::crypto::SecureRandom;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::info;

use crate::cert_name::CertificateRole;
use crate::cluster_version::ClusterVersions;
use crate::config::TransportConfig;
use crate::counters::{Counters, TransportCounts};
use crate::endpoint;
use crate::error::TransportError;
use crate::handshake_rejection::HandshakeRejection;
use crate::hello::{Hello, SERVICE_ADDRESS_BYTES_MAX};
use crate::inbox::Inbox;
use crate::incoming;
use crate::link::CLOSE_DONE;
use crate::peers::address_probe;
use crate::peers::context::{Context, Founder, SharedContext};
use crate::peers::policy::PeerPolicy;
use crate::peers::table::PeerTable;
use crate::rejections::{Rejection, RejectionCause, Rejections};
use crate::runtime::Socket;
use crate::tls::{self, NodeTls};

/// How long `close` waits until the peers are notified.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A [`Transport`] over QUIC with mutual TLS. Dropping it closes it without waiting until the peers are notified.
#[derive(Debug)]
pub struct QuicTransport {
    context: SharedContext,
    acceptor: AbortHandle,
    local: SocketAddr,
}

/// The state of this node's two connections with one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The address that this node dials first, as `host:port`.
    pub address: String,
    /// Whether the outgoing connection is up, so that messages can be sent to the peer.
    pub sending: bool,
    /// Whether the incoming connection is up, so that messages can be received from the peer.
    pub receiving: bool,
    /// The smoothed round-trip time (RFC 9002 §5.3) of the outgoing connection, if it is up.
    pub round_trip: Option<std::time::Duration>,
}

impl PeerStatus {
    /// Returns whether both connections are up.
    pub fn is_connected(&self) -> bool {
        self.sending && self.receiving
    }
}

impl QuicTransport {
    /// Starts to listen, and to dial the bootstrap addresses. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the address is not available, the service address is too long, or the certificate is unusable or
    /// belongs to another node or host.
    pub fn bind(config: TransportConfig) -> BoxFuture<'static, Result<QuicTransport, TransportError>> {
        // An unboxed future, and every task that it spawns, would be compiled again in each caller's crate.
        Box::pin(QuicTransport::listen(config))
    }

    async fn listen(config: TransportConfig) -> Result<QuicTransport, TransportError> {
        let TransportConfig {
            node,
            store,
            engine,
            cluster,
            restored_from,
            write_quorum,
            options,
            tls,
            limits,
            timing,
            ..
        } = config;
        if let Some(name) = tls.name().filter(|name| *name.role() != CertificateRole::Node(node)) {
            return Err(TransportError::WrongCertificate { found: name.to_string(), node });
        }
        let service_address = config.service_address;
        if let Some(found) = service_address.as_ref().map(String::len).filter(|len| *len > SERVICE_ADDRESS_BYTES_MAX) {
            return Err(TransportError::ServiceAddressTooLong { found, limit: SERVICE_ADDRESS_BYTES_MAX });
        }
        let (endpoint, client, socket) = endpoint::open(&config.listen, node, &tls, &limits, &timing).await?;
        let bind_error = |source| TransportError::Bind { address: config.listen.clone(), source };
        let local = endpoint.local_addr().map_err(bind_error)?;
        let listen = if config.listen.ends_with(":0") { local.to_string() } else { config.listen };
        let address = config.advertise.unwrap_or(listen);
        let tls = watch::Sender::new(Arc::new(tls.advertising(&address)?));
        let (incarnation, members_version) = (random_incarnation()?, 0);
        #[rustfmt::skip]
        let hello = Hello {
            engine, node, store, incarnation, address, service_address, restored_from, write_quorum, options,
            cluster, members_version, versions: ClusterVersions::OF_THIS_BUILD, users_version: 0,
        };
        let context = Arc::new(Context {
            endpoint,
            client: RwLock::new(client),
            tls,
            inbox: Inbox::new(limits.inbox_bytes_max),
            crash_hints: Default::default(),
            limits,
            timing,
            peers: RwLock::new(PeerTable::new(PeerPolicy::new(hello, config.bootstrap_addresses))),
            counters: Arc::new(Counters::default()),
            rejections: Rejections::new(),
            founders: watch::Sender::new(BTreeMap::new()),
            other_clusters: watch::Sender::new(BTreeMap::new()),
        });
        context.peers.write().dial_known(&context);
        let acceptor = tokio::spawn(listen_on(socket, Arc::clone(&context))).abort_handle();
        info!(node = node.0, address = %local, "listening for peers");
        Ok(QuicTransport { context, acceptor, local })
    }

    /// Uses these certificates for new connections in both directions. An existing connection continues if its
    /// authority is still trusted. Call [`NodeTls::replacing`] first.
    ///
    /// # Errors
    /// Fails if the key does not belong to the certificate, or the certificate is for another host. The earlier
    /// certificates then stay in use.
    pub fn set_tls(&self, tls: &NodeTls) -> Result<(), TransportError> {
        let context = &self.context;
        let Hello { node, address, .. } = context.hello();
        let tls = tls.clone().advertising(&address)?;
        let (server, client) = endpoint::configs(node, &tls, &context.limits, &context.timing)?;
        context.endpoint.set_server_config(Some(server));
        *context.client.write() = client;
        context.tls.send_replace(Arc::new(tls));
        Ok(())
    }

    /// Returns the address that this node advertises to its peers.
    pub fn address(&self) -> String {
        self.context.hello().address
    }

    /// Returns all addresses that this node knows for the other members, each `host:port`. Before there is a membership,
    /// these are the bootstrap addresses.
    pub fn member_addresses(&self) -> Vec<String> {
        self.context.peers.read().policy.member_addresses()
    }

    /// Asks a peer to dial this node at its advertised [address](QuicTransport::address), and returns whether the peer
    /// has found this node there. Returns false if the peer is not connected, or after three
    /// [handshake timeouts](crate::LinkTiming::handshake_timeout).
    pub async fn is_reachable_from(&self, peer: NodeId) -> bool {
        let Some(connection) = self.outgoing_connection(peer) else { return false };
        address_probe::request(&self.context, &connection).await
    }

    fn outgoing_connection(&self, peer: NodeId) -> Option<quinn::Connection> {
        let peers = self.context.peers.read();
        let link = peers.peers.get(&peer)?.outgoing.as_ref()?;
        Some(link.connection.clone())
    }

    /// Returns the listening address, with the actual port if 0 was configured.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the [service address](TransportConfig::service_address) of a connected peer, if it has one.
    pub fn service_address(&self, node: NodeId) -> Option<String> {
        let peers = self.context.peers.read();
        let link = peers.peers.get(&node)?.links().next()?;
        link.hello.service_address.clone()
    }

    /// Returns the address that a connected peer advertises. The membership may list a different address.
    pub fn advertised_address(&self, node: NodeId) -> Option<String> {
        let peers = self.context.peers.read();
        let link = peers.peers.get(&node)?.links().next()?;
        Some(link.hello.address.clone())
    }

    /// Watches what each peer reported in its last handshake. The founders can bootstrap the cluster once the map
    /// contains all bootstrap peers.
    pub fn founders(&self) -> watch::Receiver<BTreeMap<NodeId, Founder>> {
        self.context.founders.subscribe()
    }

    /// Watches the authenticated nodes that have dialed this node from a cluster that it did not belong to at that
    /// time, each with its cluster. The map has at most 256 entries, and none is ever removed.
    pub fn other_clusters(&self) -> watch::Receiver<BTreeMap<NodeId, ClusterId>> {
        self.context.other_clusters.subscribe()
    }

    /// Binds this node to a cluster. From now on it exchanges messages with nodes of the same cluster, over the
    /// existing connections.
    ///
    /// # Panics
    /// Panics if the node is already bound to another cluster.
    pub fn set_cluster(&self, cluster: ClusterId, membership: &Membership) {
        self.context.peers.write().set_members(&self.context, Some(cluster), membership);
    }

    /// Returns whether this node has a connection to or from the peer.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.context.peers.read().peers.get(&node).is_some_and(|peer| peer.links().next().is_some())
    }

    /// Returns whether a peer reports that this node is no longer a member. A peer that has rejected this node may have
    /// exited since, so the report counts only while no peer is connected.
    pub fn is_removed(&self) -> bool {
        let is_removal = |rejection: &Rejection| {
            rejection.by_peer
                && matches!(rejection.cause, RejectionCause::Hello(HandshakeRejection::UnknownNode { .. }))
        };
        let is_connected = self.context.peers.read().peers.values().any(|peer| peer.links().next().is_some());
        !is_connected && self.rejections().borrow().values().any(is_removal)
    }

    /// Tells every peer that connects from now on that the service's users have reached this version. A lower version
    /// than before has no effect.
    pub fn raise_users_version(&self, version: u32) {
        self.context.peers.write().policy.raise_users_version(version);
    }

    /// Returns the highest [version of the users](Self::raise_users_version) of this node and of its peers' handshakes.
    pub fn users_version(&self) -> u32 {
        self.context.peers.read().policy.hello().users_version
    }

    /// Watches the current rejections between this node and its peers.
    pub fn rejections(&self) -> watch::Receiver<BTreeMap<NodeId, Rejection>> {
        self.context.rejections.watch()
    }

    /// Returns the traffic counters since the transport was bound.
    pub fn counts(&self) -> TransportCounts {
        self.context.counters.read()
    }

    /// Returns the connection state of every known peer, including disconnected peers.
    pub fn peers(&self) -> BTreeMap<NodeId, PeerStatus> {
        let peers = self.context.peers.read();
        let status = peers.peers.iter().map(|(node, peer)| {
            let status = PeerStatus {
                address: peer.address.clone(),
                sending: peer.outgoing.is_some(),
                receiving: peer.incoming.is_some(),
                round_trip: peer.outgoing.as_ref().map(|link| link.connection.rtt()),
            };
            (*node, status)
        });
        status.collect()
    }

    fn stop(&self) {
        self.context.inbox.close();
        self.acceptor.abort();
        self.context.peers.write().peers.clear();
        self.context.endpoint.close(CLOSE_DONE, b"closed");
    }
}

#[async_trait]
impl Transport for QuicTransport {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        self.context.peers.read().send(to, lane, payload);
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        self.context.inbox.receive(batch).await
    }

    async fn next_crash_hint(&self) -> NodeId {
        self.context.crash_hints.take().await
    }

    fn set_membership(&self, membership: &Membership) {
        self.context.peers.write().set_members(&self.context, None, membership);
    }

    async fn close(&self) {
        self.stop();
        // After a timeout the peers detect the closed connection themselves.
        let _ = timeout(CLOSE_TIMEOUT, self.context.endpoint.wait_idle()).await;
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Accepts connections, and turns the closed ports of connected peers into hints.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
async fn listen_on(socket: Arc<Socket>, context: Arc<Context>) {
    let watching = async {
        #[cfg(target_os = "linux")]
        if let Err(error) = crate::closed_ports::watch(&socket.io, |address| context.on_closed_port(address)).await {
            tracing::warn!(%error, "cannot read ICMP errors, so only a timeout detects a crashed leader");
        }
    };
    tokio::join!(incoming::accept(context.clone()), watching);
}

/// Returns a random incarnation. It is never zero, because zero means that no hello was received yet.
fn random_incarnation() -> Result<u64, TransportError> {
    let mut bytes = [0; 8];
    let random: &dyn SecureRandom = tls::provider().secure_random;
    random.fill(&mut bytes).map_err(|_| rustls::Error::FailedToGetRandomBytes)?;
    Ok(u64::from_le_bytes(bytes).max(1))
}
