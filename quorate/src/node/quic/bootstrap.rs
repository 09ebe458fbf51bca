//! Bootstraps a new cluster from nodes that list each other as peers.
//!
//! ```text
//!   blank store ─▶ handshake with every peer, with this node's store id
//!                          │ all have responded
//!                          ▼
//!       store the founders' addresses and store ids ─▶ cluster id ─▶ the engine starts
//! ```
//!
//! A node stores its founders once, before its first vote. So a node that has lost its disk cannot return under its old
//! id: it has another store id, and its peers know the old one.

use std::collections::BTreeMap;

use consensus_api::{InitialCluster, NodeId, StoreIdent};
use transport_quic::{Founder, HandshakeRejection, QuicTransport, Rejection, RejectionCause};

use super::old_cluster;
use crate::node::error::StartError;
use crate::node::settings::Settings;
use crate::node::store::SupervisedStore;

/// Waits without a time limit until every peer has sent its store id, and returns the cluster that they form. Fails if
/// waiting cannot help.
pub(in crate::node) async fn wait_for_founders(
    settings: &Settings,
    store: &impl SupervisedStore,
    transport: &QuicTransport,
) -> Result<InitialCluster, StartError> {
    let since = runtime::time::Instant::now();
    let (mut handshakes, mut rejections) = (transport.founders(), transport.rejections());
    let mut logged = Vec::new();
    loop {
        let rejected = rejections.borrow_and_update().clone();
        check_rejections(&store.ident(), &rejected)?;
        let heard = handshakes.borrow_and_update().clone();
        let missing: Vec<u64> =
            settings.peers.keys().filter(|peer| !heard.contains_key(peer)).map(|peer| peer.0).collect();
        if missing.is_empty() {
            let initial = initial_cluster(settings, &store.ident(), transport.address(), &heard)?;
            old_cluster::check_before_bootstrap(&initial, transport, since).await?;
            return Ok(initial);
        }
        if missing != logged {
            tracing::info!(?missing, "bootstrapping, waiting for peers");
            logged = missing;
        }
        tokio::select! {
            biased;
            Ok(()) = handshakes.changed() => {}
            Ok(()) = rejections.changed() => {}
            else => unreachable!("the transport owns both senders"),
        }
    }
}

/// Fails if a peer knows this node by an earlier store.
fn check_rejections(ident: &StoreIdent, rejections: &BTreeMap<NodeId, Rejection>) -> Result<(), StartError> {
    for rejection in rejections.values().filter(|rejection| rejection.by_peer) {
        if let RejectionCause::Hello(HandshakeRejection::DiskReplaced { node, known, found }) = rejection.cause
            && (node, found) == (ident.owner.node, ident.store)
        {
            return Err(StartError::StoreReplaced { node, known, found });
        }
    }
    Ok(())
}

/// Returns the cluster of this node and its peers. A peer that has already stored its cluster must have the same one.
fn initial_cluster(
    settings: &Settings,
    ident: &StoreIdent,
    address: String,
    heard: &BTreeMap<NodeId, Founder>,
) -> Result<InitialCluster, StartError> {
    let peers = heard.iter().filter(|(node, _)| settings.peers.contains_key(node));
    let peers = peers.map(|(node, Founder { address, store, .. })| (*node, address.clone(), *store));
    let initial = settings.new_cluster(peers.chain([(settings.node, address, ident.store)]), ident)?;
    let ours = initial.cluster_id();
    match heard.values().filter_map(|founder| founder.cluster).find(|theirs| *theirs != ours) {
        Some(theirs) => Err(StartError::OtherFounders { ours, theirs }),
        None => Ok(initial),
    }
}
