//! The dependencies that all parts of the service share: the replicated log, the state machine's reader, the peers and
//! the settings.

mod quorum;
mod shared_barrier;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::codec::CodecError;
use consensus_api::{
    AppliedMembership, ClusterId, EngineName, EngineOptions, InitialCluster, Membership, NodeId, ReadMode, Rejection,
    ReplicatedLog, RequestError, StoreId,
};
use kv_api::protocol::{Consistency, ErrorCode, MembersReply};
use kv_api::{EngineCatalog, KvLimits};
use kv_machine::{AUTH_CHANGED_REPLY, KvError, KvReader};
use tokio::sync::watch;

use crate::error::Error;
use crate::memory::MemoryBudget;

pub use shared_barrier::READS_MAX;
pub(crate) use shared_barrier::SharedBarrier;

/// The message for a node that is not a member.
pub(crate) const NOT_A_MEMBER: &str = "this node is not a member of the cluster: it was removed, or has not yet received the \
                                       change that adds it; stop it, or add it with 'kv-service members' or POST /v1/members";

/// A node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The id of the node's cluster.
    pub cluster_id: ClusterId,
    /// The engine that the cluster was bootstrapped with. The log's status names the current engine.
    pub first_engine: EngineName,
    /// The node's id, which is unique within the cluster.
    pub node: NodeId,
    /// The id of the data directory. A member with the same node id and another store id is a different node.
    pub store: StoreId,
}

impl Identity {
    /// Returns whether the membership contains this node with this data directory.
    pub fn is_in(&self, membership: &Membership) -> bool {
        membership.members.get(&self.node).is_some_and(|member| member.store == self.store)
    }
}

/// The settings that stay fixed while a node runs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The ids of the cluster, the node and its data directory.
    pub identity: Identity,
    /// The members and options that the cluster was bootstrapped with. Joining nodes receive them.
    pub initial: InitialCluster,
    /// The engines that this binary includes.
    pub engines: EngineCatalog,
    /// The options with which the engine runs at this node.
    pub engine_options: EngineOptions,
    /// The limits that are checked before a command is proposed.
    pub limits: KvLimits,
    /// The maximum total size of all keys and values in bytes, or `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// The node's memory limits.
    pub memory: MemoryBudget,
    /// How reads are made linearizable, unless a request asks for a lease.
    pub reads: ReadMode,
    /// The maximum time that a request waits for the log or for a read barrier.
    pub request_timeout: Duration,
    /// The engine's election timeout. Watches derive the interval of their partition check from it.
    pub election_timeout: Duration,
    /// The interval at which an idle watch of etcd's API sends its revision, if its client asks for that.
    pub progress_interval: Duration,
}

/// Reports what a node knows about the other nodes from its connections.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Returns whether the peer is connected.
    fn is_connected(&self, node: NodeId) -> bool;

    /// Returns the highest version of the users that a peer or an earlier run has reported, or zero.
    fn users_version(&self) -> u32;

    /// Returns the HTTP address of this node or of a connected peer, as `host:port`. The address has the prefix
    /// `https://` if the node requires HTTPS.
    fn http_address_of(&self, node: NodeId) -> Option<String>;

    /// Returns whether this node has no connections because a peer reports that it was removed from the cluster. The
    /// node itself may not have received that membership change.
    fn is_removed(&self) -> bool;

    /// Asks a peer for the members and their progress. Returns `None` if the peer does not respond within `timeout`.
    async fn members_at(&self, node: NodeId, timeout: Duration) -> Option<MembersReply>;
}

pub(crate) struct Backend {
    pub(crate) log: Arc<dyn ReplicatedLog>,
    pub(crate) kv: KvReader,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) settings: Settings,
    /// The reason why the node must stop, or `None` while the node is healthy.
    pub(crate) failure: watch::Sender<Option<String>>,
}

impl Backend {
    pub(crate) fn new(log: Arc<dyn ReplicatedLog>, kv: KvReader, peers: Arc<dyn Peers>, settings: Settings) -> Backend {
        Backend { log, kv, peers, settings, failure: watch::Sender::new(None) }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.settings.identity.node
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.log.status().engine.leader
    }

    /// Waits until a read of the state machine has the given consistency.
    pub(crate) async fn barrier(&self, consistency: Consistency, timeout: Duration) -> Result<(), Error> {
        let mode = match consistency {
            Consistency::Linearizable => self.settings.reads,
            Consistency::Lease => ReadMode::Lease,
            Consistency::Stale => return Ok(()),
        };
        let outcome = match self.log.read_barrier(mode, timeout).await {
            // An engine without leases serves the read as a leader without a lease does.
            Err(RequestError::Rejected(Rejection::Unsupported { .. })) if mode == ReadMode::Lease => {
                self.log.read_barrier(ReadMode::Index, timeout).await
            }
            outcome => outcome,
        };
        outcome.map(drop).map_err(|error| self.read_error(error))
    }

    /// Proposes an entry that is encoded for one version of the users. Returns the state machine's reply, or `None` if
    /// the users have changed and nothing was applied.
    pub(crate) async fn propose(
        &self,
        entry: Result<Bytes, CodecError>,
        timeout: Duration,
    ) -> Result<Option<Bytes>, Error> {
        let applied = self.log.propose(entry.map_err(too_large)?, timeout).await;
        let applied = applied.map_err(|error| self.write_error(error))?;
        Ok(Some(applied.reply).filter(|reply| *reply != AUTH_CHANGED_REPLY))
    }

    /// Converts an error of the state machine, and stops the node if its tables are damaged.
    pub(crate) fn machine_error(&self, error: KvError) -> Error {
        if matches!(error, KvError::BeingReplaced) {
            // This error code makes clients try another node.
            return Error::refused(ErrorCode::Stopping, error);
        }
        tracing::error!(%error, "tables cannot be read");
        if matches!(error, KvError::Tables(_) | KvError::Damaged { .. }) {
            self.failure.send_replace(Some(error.to_string()));
        }
        Error::internal(error)
    }

    /// Returns the membership as this node has applied it, and the nodes that have ever voted.
    pub(crate) fn applied_members(&self) -> AppliedMembership {
        self.kv.membership().unwrap_or_else(|| AppliedMembership::initial(Arc::default()))
    }
}

pub(crate) fn too_large(error: CodecError) -> Error {
    Error::refused(ErrorCode::TooLarge, format!("the request cannot be encoded: {error}; make it smaller"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::{FakeLog, Outcome};

    #[tokio::test]
    async fn a_lease_read_becomes_an_index_read_if_the_engine_has_no_leases() {
        let log = FakeLog::alone();
        let backend = log.service().backend.clone();
        let unsupported = Rejection::Unsupported { what: "the read mode 'lease'".into() };
        log.outcomes.lock().push_back(Outcome::Error(unsupported.into()));
        backend.barrier(Consistency::Lease, Duration::from_secs(1)).await.unwrap();
        assert_eq!(*log.modes.lock(), [ReadMode::Lease, ReadMode::Index]);
    }

    #[tokio::test]
    async fn a_write_that_cannot_be_encoded_was_not_applied() {
        let backend = FakeLog::alone().service().backend.clone();
        let error = backend.propose(Err(CodecError::TooLarge { bytes: 1 }), Duration::ZERO).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::TooLarge);
    }
}
