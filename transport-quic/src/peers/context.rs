//! State that is shared by all tasks of a transport.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{ClusterId, NodeId, StoreId};
use parking_lot::RwLock;
use quinn::{ClientConfig, Connection, Endpoint};
use tokio::sync::watch;

use super::table::PeerTable;
use crate::config::{LinkTiming, TransportLimits};
use crate::counters::Counters;
use crate::crash_hints::CrashHints;
use crate::frame::Scope;
use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;
use crate::inbox::Inbox;
use crate::link::{CLOSE_UNTRUSTED, Link};
use crate::peer_tls::chain_of;
use crate::rejections::Rejections;
use crate::tls::NodeTls;

/// The maximum number of nodes of other clusters that are remembered.
const OTHER_CLUSTERS_MAX: usize = 256;

/// What a peer reported in its last successful handshake. The founders of a cluster need this to agree on the first
/// membership, and a joining node needs it to find the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// The id of the peer's store.
    pub store: StoreId,
    /// The peer's advertised address, as `host:port`.
    pub address: String,
    /// The peer's cluster, or `None` if it does not belong to a cluster yet.
    pub cluster: Option<ClusterId>,
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) endpoint: Endpoint,
    /// The TLS configuration for outgoing connections.
    pub(crate) client: RwLock<ClientConfig>,
    /// The current certificates, which decide who is a peer.
    pub(crate) tls: watch::Sender<Arc<NodeTls>>,
    pub(crate) limits: TransportLimits,
    pub(crate) timing: LinkTiming,
    pub(crate) peers: RwLock<PeerTable>,
    pub(crate) inbox: Inbox,
    pub(crate) crash_hints: CrashHints,
    pub(crate) counters: Arc<Counters>,
    pub(crate) rejections: Rejections,
    pub(crate) founders: watch::Sender<BTreeMap<NodeId, Founder>>,
    pub(crate) other_clusters: watch::Sender<BTreeMap<NodeId, ClusterId>>,
}

pub(crate) type SharedContext = Arc<Context>;

impl Context {
    pub(crate) fn tls(&self) -> Arc<NodeTls> {
        self.tls.borrow().clone()
    }

    /// Runs `serving`, which ends with the connection. Closes the connection once its authority is no longer trusted.
    pub(crate) async fn while_trusted(&self, connection: &Connection, serving: impl Future<Output = ()>) {
        let closing = async {
            let chain = chain_of(connection);
            // The sender lives as long as this context.
            let _ = self.tls.subscribe().wait_for(|tls| !tls.trusts(&chain)).await;
            connection.close(CLOSE_UNTRUSTED, b"the certificate's authority is no longer trusted");
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = serving => {}
            () = closing => {}
        }
    }

    pub(crate) fn hello(&self) -> Hello {
        self.peers.read().policy.hello().clone()
    }

    /// Returns the scope of this node's frames, or `None` until it belongs to a cluster.
    pub(crate) fn scope(&self) -> Option<Scope> {
        let peers = self.peers.read();
        let Hello { engine, cluster, .. } = *peers.policy.hello();
        cluster.map(|cluster| Scope { engine, cluster })
    }

    /// Adds a hint for the peer that is connected at this address, if there is one.
    #[cfg(target_os = "linux")]
    pub(crate) fn on_closed_port(&self, address: std::net::SocketAddr) {
        let canonical = |address: std::net::SocketAddr| (address.ip().to_canonical(), address.port());
        let table = self.peers.read();
        let mut links = table.peers.values().flat_map(|peer| peer.links());
        if let Some(link) = links.find(|link| canonical(link.connection.remote_address()) == canonical(address)) {
            self.crash_hints.add(link.hello.node);
        }
    }

    /// Remembers an authenticated node that has dialed this node, if it belongs to a cluster that this node is not in.
    pub(crate) fn record_other_cluster(&self, dialer: &Hello) {
        let ours = self.peers.read().policy.hello().cluster;
        let Some(theirs) = dialer.cluster.filter(|theirs| Some(*theirs) != ours) else { return };
        self.other_clusters.send_if_modified(|seen| {
            let has_capacity = seen.len() < OTHER_CLUSTERS_MAX || seen.contains_key(&dialer.node);
            has_capacity && seen.insert(dialer.node, theirs) != Some(theirs)
        });
    }

    /// Adds a dialed peer. Only at this point have both sides accepted each other's hello, so this is the only place
    /// that publishes to [`QuicTransport::founders`](crate::QuicTransport::founders).
    pub(crate) fn add_dialed_peer(&self, link: &Link) -> Result<(), HandshakeRejection> {
        self.peers.write().add_outgoing(link)?;
        let Hello { node, store, cluster, address, .. } = link.hello.clone();
        let founder = Founder { store, address, cluster };
        self.founders.send_if_modified(|seen| seen.insert(node, founder.clone()) != Some(founder));
        self.rejections.clear(node);
        Ok(())
    }
}
