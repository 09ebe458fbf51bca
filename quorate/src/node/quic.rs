//! What a node does only on QUIC, whose handshakes tell it about its peers' stores and clusters.

mod address_update;
mod bootstrap;
mod old_cluster;
mod outdated_store;
mod repair;
mod security;

use std::sync::Arc;

use consensus_api::ReplicatedLog;
use replica::Replica;
use transport_quic::{LinkTiming, QuicTransport, TransportConfig};

pub(super) use self::bootstrap::wait_for_founders;
pub use self::outdated_store::successor_cluster;
pub(super) use self::repair::until_outdated;
pub use self::security::Security;
use super::error::{StartError, StopError};
use super::settings::Settings;
use super::store::SupervisedStore;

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
        boots: ident.boots,
        peer_starts: store.peer_starts().map_err(StartError::store)?,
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

/// Updates the node's address and records the peers' starts, until the replica has stopped. Stops the replica, and returns
/// the reason, if the store is outdated or if the node's old cluster still runs.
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
    let watch = async {
        let failure = tokio::select! {
            biased;
            _ = replica.stopped() => return None,
            () = update_address => return None,
            error = outdated_store::detect(&ident, transport, replica) => {
                outdated_store::mark(store.clone()).await;
                error
            }
            error = old_cluster::detect(&ident, transport, replica) => StopError::OldCluster(error),
        };
        replica.shutdown().await;
        Some(failure)
    };
    tokio::join!(watch, outdated_store::save_peer_starts(store, transport, replica)).0
}
