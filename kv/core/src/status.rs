//! What a node knows about itself and its cluster.

mod leader;
mod readiness;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use consensus_api::{EngineStatus, EventStream, NodeId, ReplicaStatus};
use kv_api::protocol::{Consistency, MemberReply};

use crate::backend::{Backend, SharedBarrier};
use crate::certificates::Certificates;
use crate::error::NoSpace;
use crate::space::{SpaceMonitor, Usage};
use readiness::Probes;

/// Reports the state of this node. Only its `async` methods wait or contact another node.
pub struct Status {
    backend: Arc<Backend>,
    space: Arc<SpaceMonitor>,
    certificates: Certificates,
    probes: Probes,
    /// Whether the node has joined in order to vote, and no check of its readiness has seen its vote yet.
    pub(crate) wants_vote: AtomicBool,
    quorum_reads: Arc<SharedBarrier>,
}

impl Status {
    pub(crate) fn new(backend: Arc<Backend>, space: Arc<SpaceMonitor>, certificates: Certificates) -> Status {
        let quorum_reads = SharedBarrier::new(backend.clone(), Consistency::Linearizable);
        Status {
            backend,
            space,
            certificates,
            probes: Probes::default(),
            wants_vote: AtomicBool::new(false),
            quorum_reads,
        }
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

    /// Returns the members in `engine` and their progress. If this node knows that it was removed, the list omits it.
    pub fn members(&self, engine: &EngineStatus) -> Vec<MemberReply> {
        self.backend.members(engine)
    }

    /// Returns the nodes that have voted or were members before the latest change, and that `engine` does not list.
    pub fn removed_members(&self, engine: &EngineStatus) -> Vec<NodeId> {
        let applied = self.backend.applied_members();
        let recent = applied.previous.iter().chain([&applied.latest]).flat_map(|it| it.members.keys());
        let known = BTreeSet::from_iter(recent.chain(applied.voted.keys()).copied());
        known.into_iter().filter(|node| !engine.membership.contains(*node)).collect()
    }

    /// Returns the HTTP address of this node or of a connected peer; see
    /// [`Peers::http_address_of`](crate::Peers::http_address_of).
    pub fn http_address_of(&self, node: NodeId) -> Option<String> {
        self.backend.peers.http_address_of(node)
    }

    /// Returns whether the node is this node or a connected peer.
    pub fn is_connected(&self, node: NodeId) -> bool {
        node == self.backend.node() || self.backend.peers.is_connected(node)
    }

    /// Returns the size of the tables' files at the last measurement, or zero for a store in memory.
    pub fn tables_bytes(&self) -> u64 {
        self.space.space().disk.tables_bytes
    }

    /// Returns the space that the replicated state uses.
    pub fn usage(&self) -> Usage {
        self.space.usage()
    }

    /// Checks that this node has reached no limit of space, and that no alarm is raised.
    ///
    /// # Errors
    /// [`NoSpace`] names the limit that is reached.
    pub fn check_space(&self) -> Result<(), NoSpace> {
        self.space.space().check(self.usage())
    }

    /// Returns when the node's certificate or its CA expires, in seconds since the Unix epoch.
    pub fn certificate_expires_unix_s(&self) -> u64 {
        self.certificates.expires_unix_s()
    }
}
