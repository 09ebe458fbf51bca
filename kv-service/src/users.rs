//! Records the version of the users in the handshake and in the data directory, and then confirms it to the members.
//!
//! A node that has confirmed a version never again decides by an older one. Its tables may lack that version after a
//! crash, so it remembers the number, and denies access until it has applied that version. A node that joins or lags
//! learns the number from a peer's hello, before it receives any entry.

use std::sync::Arc;
use std::time::Duration;

use kv_core::Service;
use kv_core::auth::ConfirmedVersions;
use replica::Replica;
use transport_quic::QuicTransport;

use crate::node_store::NodeStore;

/// A change that takes access away waits for this poll at every member. Being woken would cost time on each put.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records and confirms each version of the users. Once the cluster has users, also catches up with the leader so that
/// this node knows them. Runs until the future is dropped.
pub(crate) async fn watch<S: NodeStore>(
    service: &Service,
    replica: &Replica,
    store: Arc<S>,
    transport: &QuicTransport,
) {
    let record = async |version| {
        transport.raise_users_version(version);
        let store = store.clone();
        let stored = tokio::task::spawn_blocking(move || store.record_users_version(version)).await;
        let stored = stored.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        stored.map_err(|error| service.failure().send_replace(Some(error.to_string()))).is_ok()
    };
    let catch_up = async {
        while !service.auth().has_users() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tracing::info!("the cluster has users");
        while !service.auth().catch_up().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(confirm(service, replica, record), catch_up);
}

/// Confirms each version of the users that this node has applied, once `record` has stored it. `record` also gets the
/// versions of which the node has only heard, and returns whether it has succeeded. Runs until the future is dropped.
pub(crate) async fn confirm(service: &Service, replica: &Replica, record: impl AsyncFn(u32) -> bool) {
    let (mut recorded, mut confirmed) = (0, 0);
    loop {
        let (applied, known) = (service.auth().users().version, service.auth().known_version());
        if known > recorded && record(known).await {
            recorded = known;
        }
        if confirmed < applied && applied <= recorded {
            confirmed = applied;
            replica.announce_milestone(confirmed);
        }
        runtime::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the source of the versions that the members have confirmed.
pub(crate) fn confirmed_versions(replica: Arc<Replica>) -> ConfirmedVersions {
    Box::new(move |node| replica.milestone_of(node))
}
