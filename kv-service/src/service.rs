//! What the HTTP server and the client protocol share: the replicated log, the state machine's reader and the node's
//! identity.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::codec::CodecError;
use consensus_api::{
    AppliedMembership, ClusterId, EngineName, EngineOptions, InitialCluster, Membership, NodeId, ReadMode,
    ReplicatedLog, RequestError, StoreId,
};
use kv_client::protocol::Consistency;
use kv_machine::{
    AUTH_CHANGED_REPLY, AuthState, Batch, Command, KvError, KvLimits, KvReader, Replies, Reply, SessionTag,
};
use tokio::sync::watch;

use crate::auth::{Auth, AuthError};
use crate::backup::Downloads;
use crate::certificates::Certificates;
use crate::features::PeerLevels;
use crate::metrics::{Counts, Observed};
use crate::space::{Defragmenter, NoSpace, Space};
use crate::store::Backups;
use crate::watch::Watches;

/// A node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: ClusterId,
    /// The engine that the cluster was bootstrapped with. The log's status names the current engine.
    pub first_engine: EngineName,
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

/// The key-value service of one node, for any engine and store.
pub struct Service {
    /// Takes writes, and the read barriers of linearizable reads.
    pub log: Arc<dyn ReplicatedLog>,
    /// Reads the state machine's state.
    pub kv: KvReader,
    pub auth: Auth,
    pub peers: Arc<dyn PeerLevels>,
    /// Snapshots for download; `None` if the store has none.
    pub snapshots: Option<Arc<dyn Backups>>,
    pub downloads: Downloads,
    pub defragmenter: Defragmenter,
    pub identity: Identity,
    pub certificates: Certificates,
    /// The founders of the cluster, for nodes that join it.
    pub initial: InitialCluster,
    /// The options with which the engine runs at this node.
    pub engine_options: EngineOptions,
    /// The limits that are checked before a command is proposed.
    pub limits: KvLimits,
    /// The maximum memory of the index of all keys. Beyond it, writes that may create a key are rejected.
    pub index_bytes_max: usize,
    /// The quota and the free space on the disk.
    pub space: watch::Sender<Space>,
    /// How linearizable reads are made, unless a request asks for `lease`.
    pub reads: ReadMode,
    pub request_timeout: Duration,
    /// The state that watchers share. Every new revision wakes them.
    pub watches: Watches,
    /// The HTTP address of a node, if it is known: `host:port`, after `https://` if the node requires HTTPS.
    pub http_address_of: Box<dyn Fn(NodeId) -> Option<String> + Send + Sync>,
    /// Whether this node has no connections, because a peer says that it was removed from the cluster. The node itself may not
    /// have received that change.
    pub is_removed: Box<dyn Fn() -> bool + Send + Sync>,
    /// The node's metrics.
    pub counts: Box<dyn Fn() -> Counts + Send + Sync>,
    /// The durations of requests, and the recent history.
    pub observed: Arc<Observed>,
    /// Set if the tables are damaged. The node must then stop.
    pub failure: watch::Sender<Option<String>>,
}

/// Why a batch has no replies.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The log rejected the batch or does not know its outcome.
    #[error(transparent)]
    Log(#[from] RequestError),
    /// The index has reached its memory limit, so the batch was not proposed. Deletions are still accepted.
    #[error(
        "the index of all keys takes {mb} MiB, the most that --index-memory-mb allows; delete keys, or restart the nodes with \
         more"
    )]
    TooManyKeys { mb: usize },
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The batch cannot be encoded, so it was not proposed.
    #[error("the request cannot be encoded: {0}; make it smaller")]
    Encode(#[source] CodecError),
    /// The batch was applied, but its replies cannot be decoded.
    #[error(
        "the write was applied, but its reply cannot be read ({0}); run the same build on every node, read the state"
    )]
    Codec(#[from] CodecError),
}

impl SubmitError {
    /// Returns whether the batch was not applied and will not be. Otherwise its outcome is unknown. That includes a
    /// batch in flight when the replica stopped, and replies that cannot be decoded.
    pub fn is_definite(&self) -> bool {
        match self {
            SubmitError::Auth(_) => true,
            SubmitError::Log(RequestError::Rejected(_) | RequestError::SnapshotFailed { .. }) => true,
            SubmitError::Log(RequestError::Unknown { .. } | RequestError::Stopped { .. }) => false,
            SubmitError::Encode(_) | SubmitError::TooManyKeys { .. } => true,
            SubmitError::Codec(_) => false,
        }
    }
}

impl Service {
    /// Rejects a command that may add data if there is no free space. Call it for each command, so that a put does not
    /// fail the deletes in its batch. Let the command pass anyway if it [is a duplicate](Service::is_duplicate).
    pub fn check_space(&self, command: &Command) -> Result<(), NoSpace> {
        if !command.may_create_key() {
            return Ok(());
        }
        let space = *self.space.borrow();
        // Without a quota, a put need not take the state's lock.
        space.check(space.quota_bytes.map_or(0, |_| self.kv.items_bytes()))
    }

    /// Returns whether a write was applied before, and would only get its stored reply. It waits for the state machine
    /// on another thread.
    pub async fn is_duplicate(&self, session: Option<SessionTag>) -> bool {
        let Some(tag) = session else { return false };
        if let Some(has_reply) = self.kv.try_has_reply(tag) {
            return has_reply;
        }
        let kv = self.kv.clone();
        // The task fails only if the node stops. A rejection would claim that the write was not applied.
        tokio::task::spawn_blocking(move || kv.has_reply(tag)).await.unwrap_or(true)
    }

    /// Proposes a batch that `auth` allows, for [`Service::submit`]. Returns its replies, or `None` if the users have changed
    /// and nothing was applied.
    pub(crate) async fn propose(
        &self,
        auth: &AuthState,
        batch: &Batch,
        timeout: Duration,
    ) -> Result<Option<Vec<Reply>>, SubmitError> {
        let index_bytes = self.kv.index_bytes();
        if index_bytes > self.index_bytes_max && batch.requests.iter().any(|request| request.command.may_create_key()) {
            return Err(SubmitError::TooManyKeys { mb: index_bytes >> 20 });
        }
        let (count, batch) = (batch.requests.len(), auth.encode_batch(batch).map_err(SubmitError::Encode)?);
        let applied = self.log.propose(batch, timeout).await?;
        if applied.reply == AUTH_CHANGED_REPLY {
            return Ok(None);
        }
        let replies = Replies::decode(&applied.reply)?.replies;
        if replies.len() != count {
            return Err(CodecError::Invalid(format!("{} replies to {count} requests", replies.len())).into());
        }
        Ok(Some(replies))
    }

    /// Waits until a read of the tables has the given consistency.
    ///
    /// # Errors
    /// [`RequestError`]. Nothing was changed in any case.
    pub async fn wait_until_consistent(&self, consistency: Consistency, timeout: Duration) -> Result<(), RequestError> {
        let mode = match consistency {
            Consistency::Linearizable => self.reads,
            Consistency::Lease => ReadMode::Lease,
            Consistency::Stale => return Ok(()),
        };
        self.log.read_barrier(mode, timeout).await.map(drop)
    }

    /// Returns the membership as this node has applied it, and the nodes that have ever voted.
    pub fn applied_members(&self) -> AppliedMembership {
        self.kv.membership().unwrap_or_else(|| AppliedMembership::initial(Arc::default()))
    }

    /// Stops the node if the tables are damaged.
    pub fn stop_if_broken(&self, error: &KvError) {
        if matches!(error, KvError::Tables(_) | KvError::Damaged { .. }) {
            self.failure.send_replace(Some(error.to_string()));
        }
    }
}
