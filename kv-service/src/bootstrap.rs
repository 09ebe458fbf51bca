//! Bootstraps a new cluster from nodes that name each other with `--peer`.
//!
//! ```text
//!   blank store ─▶ handshake with every peer, with this node's store id
//!                          │ all have answered
//!                          ▼
//!       store the founders' addresses and store ids ─▶ cluster id ─▶ the engine starts
//! ```
//!
//! A node stores its founders once, before its first vote. So a node that lost its disk cannot return under its old id: it has
//! another store id, and its peers know the old one.

use std::collections::BTreeSet;

use consensus_api::{ClusterId, InitialCluster, Member, Membership, NodeId, StoreIdent};
use transport_quic::{Founder, HandshakeRejection, QuicTransport, RejectionCause};

use crate::config::NodeConfig;
use crate::engine_options;
use crate::error::ServiceError;
use crate::outdated_store::is_rejected_as_outdated;

/// Returns the text with which the node responds to requests until it belongs to a cluster.
pub fn waiting_for(config: &NodeConfig) -> String {
    match &config.join {
        None => format!("the new cluster waits for its other nodes; start them ({})", list(config.peers.keys())),
        Some(join) => format!("this node is joining the cluster at {}", join.endpoints.join(", ")),
    }
}

/// Checks `--write-quorum` and `--engine-option` against the node's cluster, or against the founders of a new one. The cluster
/// itself checks a node that joins.
///
/// # Errors
/// [`ServiceError::Usage`].
pub fn check_flags(config: &NodeConfig, ident: &StoreIdent) -> Result<(), ServiceError> {
    if ident.cluster.is_some() {
        engine_options::of_member(ident.owner.engine, &config.engine_options, &ident.initial.options)?;
    }
    check_write_quorum(config, ident)
}

fn check_write_quorum(config: &NodeConfig, ident: &StoreIdent) -> Result<(), ServiceError> {
    let Some(size) = config.write_quorum.fixed_size() else { return Ok(()) };
    let (stored, founders) = (ident.initial.write_quorum, config.peers.len() + 1);
    match ident.cluster {
        Some(_) if stored != config.write_quorum => Err(ServiceError::Usage(format!(
            "--write-quorum is {size}, but this cluster was founded with {stored}, and quorums of both may not intersect; \
             leave it out, or restore a backup into a new cluster"
        ))),
        None if config.join.is_none() && usize::from(size) > founders => Err(ServiceError::Usage(format!(
            "--write-quorum is {size}, but the number of founders is {founders}; lower it, or add founders with --peer"
        ))),
        _ => Ok(()),
    }
}

/// Waits without a limit until every peer has sent its store id; returns the cluster that they form.
///
/// # Errors
/// [`ServiceError::Founding`] if a peer reports a permanent conflict.
pub async fn wait_for_founders(
    config: &NodeConfig,
    ident: &StoreIdent,
    transport: &QuicTransport,
) -> Result<InitialCluster, ServiceError> {
    let mut heard = transport.founders();
    let mut rejections = transport.rejections();
    let mut told: BTreeSet<NodeId> = BTreeSet::new();
    loop {
        // Waiting cannot help if the peers know this node by the store that it had before, or by a later start.
        for rejection in rejections.borrow_and_update().values() {
            let is_replaced = matches!(rejection.cause, RejectionCause::Hello(HandshakeRejection::DiskReplaced { .. }));
            if rejection.by_peer && is_replaced || is_rejected_as_outdated(config.node, rejection) {
                return Err(ServiceError::Founding { reason: rejection.cause.to_string() });
            }
        }
        let founders = heard.borrow_and_update().clone();
        let missing: BTreeSet<NodeId> =
            config.peers.keys().filter(|peer| !founders.contains_key(peer)).copied().collect();
        if missing.is_empty() {
            let peers = founders.iter().filter(|(node, _)| config.peers.contains_key(node));
            let peers = peers.map(|(node, Founder { address, store, .. })| (*node, address.clone(), *store));
            let all = peers.chain([(config.node, transport.address(), ident.store)]);
            let all = all.map(|(node, address, store)| (node, Member { address, store, priority: 0 }));
            let initial = InitialCluster::new(all, ident.initial.restored_from);
            let options = engine_options::for_new_cluster(ident.owner.engine, &config.engine_options)?;
            let initial = InitialCluster { write_quorum: config.write_quorum, options, ..initial };
            check_cluster(initial.cluster_id(), founders.values().filter_map(|founder| founder.cluster))?;
            return Ok(initial);
        }
        if missing != told {
            tracing::info!(missing = %list(&missing), "founding, waiting for peers");
            told = missing;
        }
        tokio::select! {
            Ok(()) = heard.changed() => {}
            Ok(()) = rejections.changed() => {}
            else => return Err(ServiceError::Founding { reason: "the transport has stopped".into() }),
        }
    }
}

/// Checks the peers' cluster ids. A peer that has stored its cluster earlier must have this node among its founders.
fn check_cluster(ours: ClusterId, theirs: impl Iterator<Item = ClusterId>) -> Result<(), ServiceError> {
    for cluster in theirs {
        if cluster != ours {
            let reason = format!(
                "a peer belongs to cluster {cluster}, whose founders are not the nodes named here (they would be {ours}); \
                 give every node the same --peer list, --write-quorum and --engine-option, restore all of them from the same \
                 snapshot file or none, let no node change its address while the cluster is founded, and never \
                 reuse a data directory"
            );
            return Err(ServiceError::Founding { reason });
        }
    }
    Ok(())
}

/// Returns the first membership, which consists of the founders and is the same at every node.
///
/// # Errors
/// [`ServiceError::Founding`] if `--peer` names a node that is neither a founder nor among those that this node has `met`.
pub fn members(config: &NodeConfig, initial: InitialCluster, met: &[NodeId]) -> Result<Membership, ServiceError> {
    let members = Membership::of_voters(initial.founders);
    if let Some(stranger) = config.peers.keys().find(|peer| !members.contains(**peer) && !met.contains(peer)) {
        let reason = format!(
            "--peer names node {stranger}, but this cluster was founded by nodes {}, and this node has never met it; \
             leave it out",
            list(&members.voters)
        );
        return Err(ServiceError::Founding { reason });
    }
    Ok(members)
}

fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
