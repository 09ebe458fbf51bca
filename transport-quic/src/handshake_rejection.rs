//! The reasons why a node rejects another node's hello.
//!
//! A rejection is sent as the connection's close reason, so that both nodes can report it. It contains numbers and
//! validated names, but no free text, with which the sender could forge lines in the receiver's log.

use consensus_api::{AgreedOptions, ClusterId, EngineName, NodeId, SnapshotId, StoreId, WriteQuorum};
use serde::{Deserialize, Serialize};

use crate::cert_name::CertificateName;
use crate::host_certificate::HostCertificateError;

/// The reason why a node rejects another node. Both nodes report it, so the messages use the third person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeRejection {
    /// The protocol versions differ. This variant must stay first, so that every build can decode it.
    #[error(
        "protocol version {found}, but version {expected} is required; \
             run the same build on every node, or copy the data to a new cluster with 'kv-service import'"
    )]
    OtherProtocol {
        /// The version that is required.
        expected: u8,
        /// The version that was found instead.
        found: u8,
    },
    /// The nodes run different engines.
    #[error("engine {found}, but {expected} is required; start every node with the same engine")]
    OtherEngine {
        /// The rejecting node's engine.
        expected: EngineName,
        /// The rejected node's engine.
        found: EngineName,
    },
    /// The nodes belong to different clusters.
    #[error("cluster {found}, but {expected} is required; check the peers' addresses and the data directory")]
    OtherCluster {
        /// The rejecting node's cluster.
        expected: ClusterId,
        /// The rejected node's cluster.
        found: ClusterId,
    },
    /// Two founders would start from different tables.
    #[error(
        "it starts with {}, but {} is required; restore the data directories of all founders from the same snapshot, or \
         none",
        initial_tables(.found),
        initial_tables(.expected)
    )]
    OtherSnapshot {
        /// The snapshot that the rejecting node was restored from, if any.
        expected: Option<SnapshotId>,
        /// The snapshot that the rejected node was restored from, if any.
        found: Option<SnapshotId>,
    },
    /// Two founders want different write quorums.
    #[error("its write quorum is {found}, but {expected} is required; start all founders with the same write quorum")]
    OtherWriteQuorum {
        /// The rejecting node's write quorum.
        expected: WriteQuorum,
        /// The rejected node's write quorum.
        found: WriteQuorum,
    },
    /// The certificate is not for the node in the hello, or not for this cluster.
    #[error(
        "it claims to be node {claimed}, but its certificate is for {}; use the certificate of node {claimed}",
        certified(.certificate)
    )]
    WrongCertificate {
        /// The node id in the hello.
        claimed: NodeId,
        /// The name in the certificate, or `None` if it contains no valid name.
        certificate: Option<CertificateName>,
    },
    /// Both ends of the connection have the same node id.
    #[error("both sides are node {node}; give every node its own id")]
    SameNode {
        /// The duplicate id.
        node: NodeId,
    },
    /// The node is not a member, and is not accepted as an unlisted peer either.
    #[error(
        "node {node} is not a member of the cluster; start it with --join and an empty data directory, or, to start a \
         new cluster, list it as a peer on every node"
    )]
    UnknownNode {
        /// The rejected node.
        node: NodeId,
    },
    /// A member has a different store than the membership lists, so it may have lost its votes.
    #[error(
        "node {node} had store {known} and now has store {found}: its disk was replaced, so it may have lost its votes; \
         remove it ('kv-service members remove {node}') and join under an id that was never used, with --join and an \
         empty data directory"
    )]
    DiskReplaced {
        /// The rejected node.
        node: NodeId,
        /// The store in the membership.
        known: StoreId,
        /// The store in the hello.
        found: StoreId,
    },
    /// A hello or a rejection could not be encoded, decoded or validated.
    #[error("a message of the handshake is invalid; run the same build on every node")]
    Malformed,
    /// Two founders want different engine options.
    #[error(
        "its engine options are [{found}], but [{expected}] are required; start all founders with the same values of \
         these options"
    )]
    OtherOptions {
        /// The rejecting node's options.
        expected: AgreedOptions,
        /// The rejected node's options.
        found: AgreedOptions,
    },
    /// A node's build does not support the cluster's version.
    #[error("the cluster has version {current}, but a node supports only version {supported}; upgrade that node")]
    OlderBuild {
        /// The cluster's version.
        current: u8,
        /// The highest version that both nodes support.
        supported: u8,
    },
    /// The certificate has no node's name, and is not a host certificate for the node's address either.
    #[error("the certificate is not a node's: {0}; issue a new certificate")]
    NoHostCertificate(HostCertificateError),
    /// The certificate is a host certificate for hosts that the rejecting node does not know.
    #[error("the certificate is not valid for the host of any member; start a new node with --join")]
    UnknownHost,
}

fn certified(certificate: &Option<CertificateName>) -> String {
    certificate.as_ref().map_or_else(|| "no node".to_owned(), CertificateName::to_string)
}

fn initial_tables(restored_from: &Option<SnapshotId>) -> String {
    restored_from.map_or_else(|| "empty tables".to_owned(), |id| format!("the tables of snapshot {:032x}", id.0))
}
