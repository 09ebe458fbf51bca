//! What a node does only on QUIC, whose handshakes tell it about its peers' stores and clusters.

mod address_update;
mod bootstrap;
mod old_cluster;
mod replaced_cluster;
mod security;

use std::sync::Arc;

use consensus_api::ReplicatedLog;
use replica::Replica;
use transport_quic::{LinkTiming, QuicTransport, TransportConfig};

pub(super) use self::bootstrap::wait_for_founders;
pub use self::replaced_cluster::successor_cluster;
pub use self::security::Security;
use super::error::{StartError, StopError};
use super::settings::Settings;
use super::store::{SupervisedStore, mark_outdated};

/// Starts to listen.
pub(super) async fn bind(
    settings: &Settings,
    security: &Security,
    store: &impl SupervisedStore,
) -> Result<Arc<QuicTransport>, StartError> {
    let (ident, listen) = (store.ident(), settings.listen_address()?);
    let config = TransportConfig {
        node: settings.node,
        store: ident.store,
        restored_from: ident.initial.restored_from,
        write_quorum: settings.write_quorum,
        options: settings.options_for_new_cluster()?,
        cluster: ident.cluster,
        engine: ident.owner.engine,
        bootstrap_addresses: settings.peers.clone(),
        listen: listen.clone(),
        advertise: settings.advertise.clone(),
        service_address: settings.service_address.clone(),
        tls: security.load(settings.node, listen)?,
        limits: settings.transport_limits.clone(),
        timing: LinkTiming::for_election_timeout(settings.timing.election_timeout),
    };
    Ok(Arc::new(QuicTransport::bind(config).await?))
}

/// Updates the node's address until the replica has stopped. Stops the replica, and returns
/// the reason, if another cluster has replaced this node's cluster, or if the node's old cluster still runs.
pub(super) async fn supervise<S: SupervisedStore>(
    replica: &Replica,
    store: &Arc<S>,
    transport: &QuicTransport,
    may_change_address: bool,
) -> Option<StopError> {
    let ident = store.ident();
    let update_address = async {
        address_update::run(replica, transport, &ident, may_change_address).await;
        std::future::pending().await
    };
    let failure = tokio::select! {
        biased;
        _ = replica.stopped() => return None,
        () = update_address => return None,
        error = replaced_cluster::detect(&ident, transport, replica) => {
            mark_outdated(store.clone()).await;
            error
        }
        error = old_cluster::detect(&ident, transport, replica) => StopError::OldCluster(error),
    };
    replica.shutdown().await;
    Some(failure)
}
