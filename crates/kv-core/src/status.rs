//! What a node knows about itself and its cluster.

mod readiness;

use std::sync::Arc;

use consensus_api::{EngineStatus, EventStream, NodeId, ReplicaStatus};
use kv_api::protocol::MemberReply;

use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::error::NoSpace;
use crate::feature::Feature;
use crate::space::{SpaceMonitor, Usage};
use readiness::Probes;

/// The state of this node. Only [`Status::check_ready`] waits or asks another node.
pub struct Status {
    backend: Arc<Backend>,
    space: Arc<SpaceMonitor>,
    certificates: Certificates,
    probes: Probes,
}

impl Status {
    pub(crate) fn new(backend: Arc<Backend>, space: Arc<SpaceMonitor>, certificates: Certificates) -> Status {
        Status { backend, space, certificates, probes: Probes::default() }
    }

    /// Returns the state of the engine and of the log.
    pub fn replica(&self) -> ReplicaStatus {
        self.backend.log.status()
    }

    /// Returns the replica's events from now on, such as changes of its role.
    pub fn events(&self) -> EventStream {
        self.backend.log.events()
    }

    /// Returns the leader, as this node knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.backend.leader()
    }

    /// Returns the members in this status, and their progress. A node that knows that it was removed is not among them.
    pub fn members(&self, engine: &EngineStatus) -> Vec<MemberReply> {
        self.backend.members(engine)
    }

    /// See [`Peers::http_address_of`](crate::Peers::http_address_of).
    pub fn http_address_of(&self, node: NodeId) -> Option<String> {
        self.backend.peers.http_address_of(node)
    }

    /// Returns whether the node is this node or a connected peer.
    pub fn is_connected(&self, node: NodeId) -> bool {
        node == self.backend.node() || self.backend.peers.feature_level_of(node).is_some()
    }

    /// Returns whether this node knows that the cluster has ever used the feature.
    pub fn uses(&self, feature: Feature) -> bool {
        self.backend.uses(feature)
    }

    /// Returns how much of its limits the state uses.
    pub fn usage(&self) -> Usage {
        self.space.usage()
    }

    /// Checks that this node accepts new keys.
    ///
    /// # Errors
    /// The limit that is reached.
    pub fn check_space(&self) -> Result<(), NoSpace> {
        self.space.space().check(self.usage())
    }

    /// Returns when the node's certificate or its authority expires, in seconds since 1970.
    pub fn certificate_expires_unix_s(&self) -> u64 {
        self.certificates.expires_unix_s()
    }
}
