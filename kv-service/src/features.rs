//! Keeps older builds out of a cluster that uses a feature which they lack, because they would skip its entries.
//!
//! The first entry of a feature is proposed only if every member is connected and supports the feature. After that
//! entry, each node rejects older peers, and marks its data directory so that an older build cannot open it. The state
//! machine covers the time until a node has done so: it marks its tables when it applies the entry, and a replica that
//! has skipped the entry fails the consistency check.
//!
//! A build supports all features up to its level, but a cluster uses any set of them. Handshakes and the data directory
//! carry that set, so a node that lags still knows whether the cluster has users.

use std::sync::Arc;
use std::time::Duration;

use kv_core::{Feature, Service};
use transport_quic::QuicTransport;

use crate::node_store::NodeStore;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes the transport and the store require each feature once the cluster uses it. Once the cluster has users, also
/// catches up with the leader, so that this node knows them. Runs until the future is dropped.
pub(crate) async fn watch<S: NodeStore>(service: &Service, store: Arc<S>, transport: &QuicTransport) {
    let users = async {
        require_once_used(Feature::Users, service, store.clone(), transport).await;
        while !service.auth().catch_up().await {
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
    while !service.status().uses(feature) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    transport.require_features(feature.bit());
    let stored = tokio::task::spawn_blocking(move || store.require_features(feature.bit())).await;
    match stored.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
        Ok(()) => {
            let (feature, feature_level) = (feature.name(), feature as u8);
            tracing::info!(feature, feature_level, "the cluster uses this feature, so older builds are refused");
        }
        Err(error) => drop(service.failure().send_replace(Some(error.to_string()))),
    }
}
