//! Configures a node's [`Builder`] from its flags, and finds its cluster.
//!
//! The rules of bootstrapping and joining are in `quorate`. This module rephrases their errors in terms of the flags.

use consensus_api::{Limits, NodeId, StoreIdent};
use kv_core::certificates::Certificates;
use kv_core::memory::Share;
use quorate::engine::EngineFactory;
use quorate::store::SupervisedStore;
use quorate::{Builder, Listening, Ready, Security, StartError};
use tokio::sync::watch;
use transport_quic::{HandshakeRejection, TransportLimits};

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::join;

/// Returns the builder of a node whose cluster was bootstrapped with `engine`.
pub(crate) fn builder(config: &NodeConfig, engine: EngineFactory, certificates: &Certificates) -> Builder {
    builder_on(config, engine, Security::Loaded(Box::new(certificates.tls())).into())
}

/// Works like [`builder`], with any transport.
pub(crate) fn builder_on(config: &NodeConfig, engine: EngineFactory, network: quorate::transport::Network) -> Builder {
    let mut builder = Builder::new(config.node, engine, network)
        .listen(config.listen.to_string())
        .peers(config.peers.clone())
        .timing(config.timing.clone())
        .scrub_bytes_per_second(config.scrub_bytes_per_second)
        .snapshots(config.snapshots.clone())
        .write_quorum(config.write_quorum)
        .engine_options(&config.engine_options)
        .limits(Limits::default().with(|limits| limits.cache_bytes_max = config.memory.bytes(Share::EntryCache)))
        .transport_limits(transport_limits(config));
    if let Some(address) = &config.advertise {
        builder = builder.advertise(address);
    }
    if let Some(seed) = config.seed {
        builder = builder.seed(seed);
    }
    builder
}

fn transport_limits(config: &NodeConfig) -> TransportLimits {
    TransportLimits::default().with(|limits| limits.replication_streams = config.replication_streams)
}

/// Returns the text with which the node responds to requests until it belongs to a cluster.
pub(crate) fn waiting_for(config: &NodeConfig) -> String {
    match &config.join {
        None if config.peers.is_empty() => "this node is starting".to_owned(),
        None => format!("the new cluster waits for its other nodes; start them ({})", list(config.peers.keys())),
        Some(join) => format!("this node is joining the cluster at {}", join.endpoints.join(", ")),
    }
}

/// Resumes in the cluster that the node's store belongs to. If the store has no cluster yet, bootstraps or joins a
/// cluster without a time limit. `waiting_for` receives the reason for waiting.
pub(crate) async fn find_cluster<S: SupervisedStore>(
    config: &NodeConfig,
    ident: &StoreIdent,
    listening: Listening<S>,
    certificates: &Certificates,
    waiting_for: &watch::Sender<String>,
) -> Result<Ready<S>, ServiceError> {
    let Some(members) = &config.join else { return Ok(listening.bootstrap().await?) };
    if let Some(cluster) = ident.cluster.filter(|_| config.pods.is_none()) {
        tracing::info!(%cluster, "the data directory already belongs to a cluster, so --join has no effect");
    }
    Ok(listening.join(async |request| Ok(join::join(members, certificates, &request, waiting_for).await?)).await?)
}

impl From<StartError> for ServiceError {
    fn from(error: StartError) -> ServiceError {
        let founding = |reason: String| ServiceError::Founding { reason };
        match error {
            StartError::EngineOption(error) => error.into(),
            StartError::OtherWriteQuorum { size, cluster } => ServiceError::Usage(format!(
                "--write-quorum is {size}, but this cluster was bootstrapped with {cluster}, and quorums of both \
                 may not intersect; leave it out, or restore a backup into a new cluster"
            )),
            StartError::WriteQuorumTooLarge { size, founders } => ServiceError::Usage(format!(
                "--write-quorum is {size}, but the number of founders is {founders}; lower it, or add founders with --peer"
            )),
            StartError::StoreReplaced { node, known, found } => {
                founding(HandshakeRejection::DiskReplaced { node, known, found }.to_string())
            }
            StartError::OtherFounders { ours, theirs } => founding(format!(
                "a peer belongs to cluster {theirs}, whose founders are not the nodes named here (they would be {ours}); \
                 give every node the same --peer list, --write-quorum and --engine-option, restore all of them from the \
                 same snapshot file or none, let no node change its address during the bootstrap, and \
                 never reuse a data directory"
            )),
            StartError::UnknownPeer { peer, founders } => founding(format!(
                "--peer names node {peer}, but this cluster was bootstrapped by nodes {}, and this node has never met \
                 it; leave it out",
                list(&founders)
            )),
            StartError::RestoredStore { .. } => {
                ServiceError::Joining { reason: format!("{error}, or start a new cluster from this one with --peer") }
            }
            StartError::Join(error) => match error.downcast() {
                Ok(error) => *error,
                Err(error) => ServiceError::Joining { reason: error.to_string() },
            },
            error => ServiceError::Start(Box::new(error)),
        }
    }
}

fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
