//! The hello, in which a node describes itself to a peer during the [handshake](crate::handshake).

use consensus_api::{AgreedOptions, ClusterId, EngineName, NodeId, SnapshotId, StoreId, WriteQuorum};
use serde::{Deserialize, Serialize};

use crate::cluster_version::ClusterVersions;

/// The maximum length of a service address, in bytes.
pub const SERVICE_ADDRESS_BYTES_MAX: usize = 300;

/// A node's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) engine: EngineName,
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
    /// A random number that changes with each start of the process. A new number shows that the peer has restarted, and
    /// that the connections to its earlier incarnation are dead.
    pub(crate) incarnation: u64,
    /// Its advertised address for peers.
    pub(crate) address: String,
    /// Its address for clients, if any. Not used here.
    pub(crate) service_address: Option<String>,
    /// The snapshot that its data directory was restored from, if any.
    pub(crate) restored_from: Option<SnapshotId>,
    /// Compared only among founders. Later the cluster id covers it.
    pub(crate) write_quorum: WriteQuorum,
    /// Compared only among founders.
    pub(crate) options: AgreedOptions,
    /// `None` until the node belongs to a cluster.
    pub(crate) cluster: Option<ClusterId>,
    /// The latest membership version that it knows. The node with the higher version is right about members, their
    /// addresses and stores.
    pub(crate) members_version: u64,
    pub(crate) versions: ClusterVersions,
    /// The highest version of the service's users that the node has heard of, or zero.
    pub(crate) users_version: u32,
}

impl Hello {
    /// Returns whether the hello's addresses are safe to log.
    pub(crate) fn is_printable(&self) -> bool {
        let texts = [Some(&self.address), self.service_address.as_ref()];
        !texts.into_iter().flatten().any(|text| text.contains(|c: char| c.is_control() || c.is_whitespace()))
    }
}
