//! A node's connection to its peers: QUIC, or a transport of the program.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use consensus_api::{ClusterId, InitialCluster, Membership, ReplicaStatus, StateMachine, Transport};
use node_metrics::DescriptorEncoder;
use replica::{Parts, Replica};
#[cfg(feature = "quic")]
use transport_quic::QuicTransport;

use super::error::{StartError, StopError};
use super::founders::Responder;
use super::greeter::Greeter;
#[cfg(feature = "quic")]
use super::quic::{self, Security};
use super::settings::Settings;
use super::store::SupervisedStore;
use crate::machine::{FullSnapshots, Origin};

/// How a node reaches its peers. [`Builder::new`](crate::Builder::new) converts two kinds of value into it:
///
/// - A `Security` selects QUIC, with the feature `quic`.
/// - An `Arc` of any [`Transport`] selects that transport, which the node closes when it stops. The transport must
///   authenticate its peers, and connect only nodes of one cluster.
#[derive(Clone)]
pub struct Network(pub(super) Kind);

#[derive(Clone)]
pub(super) enum Kind {
    #[cfg(feature = "quic")]
    Quic(Security),
    Custom(Arc<dyn Transport>),
}

#[cfg(feature = "quic")]
impl From<Security> for Network {
    fn from(security: Security) -> Network {
        Network(Kind::Quic(security))
    }
}

impl<T: Transport> From<Arc<T>> for Network {
    fn from(transport: Arc<T>) -> Network {
        Network(Kind::Custom(transport))
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            #[cfg(feature = "quic")]
            Kind::Quic(security) => security.fmt(f),
            Kind::Custom(_) => f.write_str("Custom"),
        }
    }
}

/// An open connection to the peers.
#[derive(Clone)]
pub(super) enum Link {
    #[cfg(feature = "quic")]
    Quic(Arc<QuicTransport>),
    Custom(Arc<Greeter>),
}

impl Link {
    pub(super) async fn bind(settings: &Settings, store: &impl SupervisedStore) -> Result<Link, StartError> {
        Ok(match &settings.network.0 {
            #[cfg(feature = "quic")]
            Kind::Quic(security) => Link::Quic(quic::bind(settings, security, store).await?),
            Kind::Custom(transport) => {
                Link::Custom(Arc::new(Greeter::new(transport.clone(), settings, &store.ident())?))
            }
        })
    }

    /// Returns the address that this node advertises.
    pub(super) fn address(&self) -> String {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => transport.address(),
            Link::Custom(greeter) => greeter.address(),
        }
    }

    /// Waits without a time limit until every peer has sent its store id, and returns the cluster that they form.
    pub(super) async fn wait_for_founders(
        &self,
        settings: &Settings,
        store: &impl SupervisedStore,
    ) -> Result<InitialCluster, StartError> {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => quic::wait_for_founders(settings, store, transport).await,
            Link::Custom(greeter) => greeter.wait_for_founders(settings, &store.ident()).await,
        }
    }

    /// Begins to exchange messages with the nodes of a cluster.
    pub(super) fn set_cluster(&self, cluster: ClusterId, founders: &Membership) {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => transport.set_cluster(cluster, founders),
            Link::Custom(greeter) => greeter.set_cluster(cluster, founders),
        }
    }

    /// Replaces the store's tables by a peer's snapshot.
    pub(super) async fn fetch_tables<S: SupervisedStore>(
        &self,
        settings: &Settings,
        store: &Arc<S>,
    ) -> Result<(), StartError> {
        let base = consensus_api::LogStore::base(&*store.log()).index.max(consensus_api::LogIndex(1));
        let transfer = &settings.snapshots.transfer;
        let transport: &dyn Transport = match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => &**transport,
            Link::Custom(greeter) => &**greeter,
        };
        Ok(replica::fetch_snapshot(store.snapshots(), transport, base, transfer).await.map(drop)?)
    }

    pub(super) fn transport(&self) -> Arc<dyn Transport> {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => transport.clone(),
            Link::Custom(greeter) => greeter.clone(),
        }
    }

    /// `origin` is `None` for a state machine that takes commands as bytes, whose founders compare nothing.
    pub(super) fn parts(
        &self,
        store: &impl SupervisedStore,
        machine: impl StateMachine,
        snapshots: Arc<FullSnapshots>,
        origin: Option<Origin>,
    ) -> Parts {
        if let Some(origin) = origin {
            return Parts::new(
                store.log(),
                Arc::new(Responder { transport: self.transport(), origin }),
                machine,
                snapshots,
            );
        }
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => Parts::new(store.log(), transport.clone(), machine, snapshots),
            Link::Custom(greeter) => Parts::new(store.log(), greeter.clone(), machine, snapshots),
        }
    }

    /// Accompanies a replica until it has stopped. Stops it, and returns the reason, if the peers show that it must not run.
    #[cfg_attr(not(feature = "quic"), expect(unused_variables))]
    pub(super) async fn supervise<S: SupervisedStore>(
        &self,
        replica: &Replica,
        store: &Arc<S>,
        may_change_address: bool,
    ) -> Option<StopError> {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => quic::supervise(replica, store, transport, may_change_address).await,
            Link::Custom(_) => None,
        }
    }

    pub(super) fn observer(&self) -> LinkObserver {
        match self {
            #[cfg(feature = "quic")]
            Link::Quic(transport) => {
                LinkObserver { address: Some(transport.local_addr()), quic: Arc::downgrade(transport) }
            }
            Link::Custom(_) => LinkObserver { address: None, quic: Weak::new() },
        }
    }
}

/// Reads the state of a link, without keeping its socket open.
pub(super) struct LinkObserver {
    pub(super) address: Option<SocketAddr>,
    #[cfg(feature = "quic")]
    quic: Weak<QuicTransport>,
    #[cfg(not(feature = "quic"))]
    #[expect(dead_code)]
    quic: Weak<()>,
}

/// Encodes the metrics of a link.
pub(super) type LinkMetrics = Box<dyn Fn(&mut DescriptorEncoder<'_>, &ReplicaStatus) -> fmt::Result + Send + Sync>;

impl LinkObserver {
    /// Returns whether the peers reject this node because it is no member.
    pub(super) fn is_removed(&self) -> bool {
        #[cfg(feature = "quic")]
        if let Some(transport) = self.quic.upgrade() {
            return transport.is_removed();
        }
        false
    }

    pub(super) fn metrics(&self) -> LinkMetrics {
        #[cfg(feature = "quic")]
        if let Some((counts, peers)) = self.quic.upgrade().map(|transport| (transport.counts(), transport.peers())) {
            return Box::new(move |encoder, status| node_metrics::encode_quic(encoder, status, &counts, &peers));
        }
        Box::new(|_, _| Ok(()))
    }
}
