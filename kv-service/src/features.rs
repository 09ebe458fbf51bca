//! Keeps older builds out of a cluster that uses a feature which they lack. They would skip its entries.
//!
//! The first entry of a feature needs every member to be connected and to support it. After it, each node rejects older
//! peers, and marks its data directory so that an older build cannot open it. The state machine covers the moment in
//! between: it marks its tables with the entry, and a replica that has skipped the entry fails the consistency check.
//!
//! A build supports all features up to its level, but a cluster uses any set of them. Handshakes and the data directory
//! carry that set, so a node that lags still knows whether the cluster has users.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::NodeId;
use transport_quic::QuicTransport;

use crate::service::Service;
use crate::store::NodeStore;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a feature level adds. The value is that level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Users = 1,
    /// The commands behind etcd's API.
    Mvcc = 2,
}

const _: () = assert!(Feature::Mvcc as u8 == transport_quic::FEATURE_LEVEL);

impl Feature {
    /// Its bit in a set of features.
    pub(crate) fn bit(self) -> u8 {
        1 << (self as u8 - 1)
    }

    fn name(self) -> &'static str {
        match self {
            Feature::Users => "users",
            Feature::Mvcc => "etcd API",
        }
    }
}

/// Why the cluster cannot begin to use a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("node {node} runs an older build, which has no {}; upgrade every node first", .feature.name())]
    OlderMember { node: NodeId, feature: Feature },
    #[error("node {node} is not connected, and may run a build without {}; start it or remove it first", .feature.name())]
    AbsentMember { node: NodeId, feature: Feature },
}

/// What a node knows from its handshakes.
pub trait PeerLevels: Send + Sync {
    /// Returns the highest level that a peer's build supports, or `None` if the peer is not connected.
    fn supported_by(&self, node: NodeId) -> Option<u8>;

    /// Returns whether the cluster uses the feature, even if this node has not applied its first entry yet.
    fn is_required(&self, feature: Feature) -> bool;
}

impl PeerLevels for QuicTransport {
    fn supported_by(&self, node: NodeId) -> Option<u8> {
        self.feature_level_of(node)
    }

    fn is_required(&self, feature: Feature) -> bool {
        self.required_features() & feature.bit() != 0
    }
}

impl Service {
    /// Checks that all other members support the feature. Call it after a read barrier, or the membership may be stale.
    pub(crate) fn check_members(&self, feature: Feature) -> Result<(), NotReady> {
        let membership = self.log.status().engine.membership;
        membership.peers_of(self.identity.node).try_for_each(|node| match self.peers.supported_by(node) {
            None => Err(NotReady::AbsentMember { node, feature }),
            Some(level) if level < feature as u8 => Err(NotReady::OlderMember { node, feature }),
            Some(_) => Ok(()),
        })
    }

    /// Returns whether this node knows that the cluster has ever used the feature.
    pub(crate) fn uses(&self, feature: Feature) -> bool {
        match feature {
            Feature::Users => self.auth.is_in_use(&self.kv.auth()),
            Feature::Mvcc => self.kv.uses_mvcc() || self.peers.is_required(feature),
        }
    }
}

/// Requires each feature once the cluster uses it, and catches up with the users. Runs until it is dropped.
pub(crate) async fn watch<S: NodeStore>(service: &Service, store: Arc<S>, transport: &QuicTransport) {
    let users = async {
        require_once_used(Feature::Users, service, store.clone(), transport).await;
        while !service.catch_up().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(users, require_once_used(Feature::Mvcc, service, store.clone(), transport));
    std::future::pending().await
}

async fn require_once_used<S: NodeStore>(
    feature: Feature,
    service: &Service,
    store: Arc<S>,
    transport: &QuicTransport,
) {
    while !service.uses(feature) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    transport.require_features(feature.bit());
    let stored = tokio::task::spawn_blocking(move || store.require_features(feature.bit())).await;
    match stored.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
        Ok(()) => {
            let (feature, feature_level) = (feature.name(), feature as u8);
            tracing::info!(feature, feature_level, "the cluster uses this feature, so older builds are refused");
        }
        Err(error) => drop(service.failure.send_replace(Some(error.to_string()))),
    }
}
