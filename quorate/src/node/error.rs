//! The errors of a node. Each message says what failed, the value, and what to do.

use consensus_api::{
    ClusterId, EngineName, MemberError, NodeId, OptionError, REPLACE_NODE, ReadMode, Rejection, RequestError,
    SnapshotId, StoreId, StoreOwner, WriteQuorum,
};
use replica::{FatalError, OldCopy, ReplicaError};
#[cfg(feature = "quic")]
use transport_quic::TransportError;

use crate::machine::{BoxError, MachineError};

/// The reason why a node cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The builder has no address for this node.
    #[error("node {node} has no address; list it in `peers`, or call `listen`")]
    NoAddress {
        /// This node's id.
        node: NodeId,
    },
    /// A node's id is zero, or other nodes cannot connect to its address.
    #[error(transparent)]
    InvalidPeer(Rejection),
    /// Development certificates were chosen for an address that other machines can reach.
    #[error(
        "development certificates are for one machine, but this node listens on {address}; listen on 127.0.0.1, or use \
         `Security::Certificates`"
    )]
    NotLoopback {
        /// The listening address.
        address: String,
    },
    /// An engine option is invalid, or contradicts the cluster's value.
    #[error(transparent)]
    EngineOption(#[from] OptionError),
    /// The [read mode](crate::Builder::read_mode) does not work with the other settings.
    #[error("the read mode {mode:?} needs {needs}; change that setting, or choose another mode")]
    ReadMode {
        /// The configured mode.
        mode: ReadMode,
        /// What the settings lack.
        needs: &'static str,
    },
    /// The write quorum differs from the cluster's write quorum.
    #[error(
        "the write quorum is {size}, but this cluster was bootstrapped with {cluster}, and quorums of both may not \
         intersect; leave the setting out"
    )]
    OtherWriteQuorum {
        /// The configured size.
        size: u8,
        /// The cluster's write quorum.
        cluster: WriteQuorum,
    },
    /// A new cluster would have too few voters to commit.
    #[error("the write quorum is {size}, but the number of founders is {founders}; lower it, or add peers")]
    WriteQuorumTooLarge {
        /// The configured size.
        size: u8,
        /// The number of founders, including this node.
        founders: usize,
    },
    /// The data directory cannot be opened, for example because it belongs to another node or engine.
    #[cfg(feature = "rocksdb")]
    #[error(transparent)]
    Directory(#[from] storage_rocks::StorageError),
    /// The file that should be restored cannot be opened.
    #[error("cannot open the backup {}: {source}; name a file that `Node::backup` has written", .path.display())]
    NoBackup {
        /// The path of the file.
        path: std::path::PathBuf,
        /// The error of the file system.
        source: std::io::Error,
    },
    /// The directory that was passed to [`Builder::restart`](crate::Builder::restart) is missing, or has no cluster.
    #[cfg(feature = "rocksdb")]
    #[error(
        "{} belongs to no cluster; if this node had data, mount its disk or join under a new id; to bootstrap a new, \
         empty cluster, call `start`",
        .directory.display()
    )]
    NoCluster {
        /// The data directory.
        directory: std::path::PathBuf,
    },
    /// The store that was passed to [`Builder::bind`](crate::Builder::bind) belongs to another node or engine.
    #[error(
        "the store belongs to node {} with engine {}; pass this id and engine to the builder, or use another store",
        .owner.node,
        .owner.engine
    )]
    OtherOwner {
        /// The node and engine of the store.
        owner: StoreOwner,
    },
    /// An operation on the open store failed.
    #[error("{0}")]
    Store(#[source] BoxError),
    /// The certificates are unusable, or the address is not available.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The peers know this node with another store: its data directory was lost or replaced.
    #[error(
        "node {node} had store {known} and now has store {found}: its data directory was lost, and with it its votes; {}",
        REPLACE_NODE
    )]
    StoreReplaced {
        /// This node's id.
        node: NodeId,
        /// The store in the membership.
        known: StoreId,
        /// This node's current store.
        found: StoreId,
    },
    /// A peer has bootstrapped a cluster with other founders or settings.
    #[error(
        "a peer belongs to cluster {theirs}, whose founders are not the nodes named here (they would be {ours}); give \
         every founder the same peers, write quorum and engine options, or join the running cluster"
    )]
    OtherFounders {
        /// The cluster that this node and its peers would form.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// On a transport of the program, a peer plans to bootstrap another cluster.
    #[error(
        "node {peer} has other settings for the new cluster; give every founder the same engine, peers, write quorum and \
         engine options"
    )]
    OtherPlan {
        /// The peer with other settings.
        peer: NodeId,
    },
    /// Another founder was given another initial state. This node has saved nothing.
    #[error("node {peer} has another initial state than this node; start every founder with the same state")]
    OtherInitialState {
        /// The founder with another state.
        peer: NodeId,
    },
    /// The transport of the program was closed, for example by an earlier node.
    #[error("the transport is closed; pass a new transport to each start")]
    TransportClosed,
    /// The tables are damaged, and nothing can replace them.
    #[error(
        "the tables are damaged: {damage}; this node has no intact snapshot and knows no peer, so restore a backup into a \
         new data directory, or salvage the data (docs/storage.md#salvage)"
    )]
    NoIntactCopy {
        /// A description of the damage.
        damage: String,
    },
    /// The store was restored from a backup, but the old cluster still runs.
    #[error(transparent)]
    OldCluster(#[from] OldClusterError),
    /// A configured peer has never belonged to this node's cluster.
    #[error(
        "node {peer} is listed as a peer, but it is no founder of this cluster, and this node has never met it; leave it \
         out, and let it join"
    )]
    UnknownPeer {
        /// The configured peer.
        peer: NodeId,
        /// The founders of the cluster.
        founders: Vec<NodeId>,
    },
    /// A store that was restored from a backup cannot join, because its tables may differ from the cluster's tables.
    #[error(
        "the data directory was restored from snapshot {snapshot}, but a node that joins gets its tables from the \
         cluster; use a blank directory"
    )]
    RestoredStore {
        /// The snapshot of the backup.
        snapshot: SnapshotId,
    },
    /// The function that asks a member for a [`JoinTicket`](crate::JoinTicket) has failed.
    #[error("cannot join the cluster: {0}")]
    Join(#[source] BoxError),
    /// The ticket was issued for another node, or for an earlier data directory of this node.
    #[error("the ticket is for store {found}, but this node has store {expected}; request a new ticket")]
    OtherTicket {
        /// This node's store.
        expected: StoreId,
        /// The store in the ticket.
        found: StoreId,
    },
    /// The stored state cannot be loaded, for example because it needs a later version.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The state machine's applied state has no members, so its snapshots would fail.
    #[error("the state machine has no members; store `Ready::founders` in its applied state when its tables are blank")]
    NoMembership,
    /// The replica cannot recover from the store.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl StartError {
    pub(super) fn store(error: impl Into<BoxError>) -> StartError {
        StartError::Store(error.into())
    }

    /// Returns whether another node holds the directory or the port.
    pub(super) fn is_in_use(&self) -> bool {
        match self {
            #[cfg(feature = "rocksdb")]
            StartError::Directory(storage_rocks::StorageError::InUse { .. }) => true,
            #[cfg(feature = "quic")]
            StartError::Transport(TransportError::AddressInUse { .. }) => true,
            _ => false,
        }
    }
}

/// The reason why a running node had to stop.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// The store or the state machine has failed, or this node has diverged from the others. After
    /// [`FatalError::Diverged`] the data directory is marked, and will not open again.
    #[error(transparent)]
    Replica(#[from] FatalError),
    /// The tables are damaged. The next start repairs them.
    #[error("{reason}")]
    DamagedTables {
        /// A description of the damage.
        reason: String,
    },
    /// The log is damaged, so the node must be replaced.
    #[error("{reason}")]
    DamagedLog {
        /// A description of the damage, and the remedy.
        reason: String,
    },
    /// A peer has seen a later state of this store, so the data directory is an old copy. It will not open again.
    #[error(transparent)]
    Outdated(OldCopy),
    /// A member has become the founder of a new cluster, which replaces this cluster. The data directory will not open
    /// again.
    #[error("node {member} was recovered as a new cluster; join that with a blank data directory")]
    ClusterReplaced {
        /// The founder of the new cluster.
        member: NodeId,
    },
    /// This node has bootstrapped a cluster by itself, but its old cluster still runs. The data directory stays usable.
    #[error(transparent)]
    OldCluster(OldClusterError),
}

impl StopError {
    /// Returns the cause if a [`Machine`](crate::Machine) has stopped the node, for example [`MachineError::TooNew`].
    pub fn machine_error(&self) -> Option<&MachineError> {
        let StopError::Replica(FatalError::Machine(error)) = self else { return None };
        error.downcast_ref()
    }
}

/// A running cluster lists this node as a member, while the node's data directory is for a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {peer} of cluster {cluster} still runs and dials this node, whose data directory is for a new cluster; to \
     replace that cluster, stop all its nodes first; to keep it, remove this node from it, and join under a new id \
     with a blank data directory"
)]
pub struct OldClusterError {
    /// The node that has dialed this node.
    pub peer: NodeId,
    /// The cluster of that node.
    pub cluster: ClusterId,
}

/// The reason why a node was not added, promoted or removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The new node runs another engine.
    #[error(
        "the new node runs {found}, but this cluster was bootstrapped with {expected}; start it with {expected} and a blank store"
    )]
    OtherEngine {
        /// The cluster's engine.
        expected: EngineName,
        /// The new node's engine.
        found: EngineName,
    },
    /// The new node's write quorum or engine options contradict the cluster's values.
    #[error("the new node's settings do not fit: {0}")]
    OtherSettings(#[source] Box<StartError>),
    /// A change does not fit the current members, for example because the id belongs to another store.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// The cluster has rejected the change, or its outcome is unknown. It is safe to repeat the call.
    #[error(transparent)]
    Request(#[from] RequestError),
}
