//! Wraps the key-value service, and converts its errors and revisions to those of etcd's API.

use std::sync::Arc;

use consensus_api::restore::fencing_token;
use kv_api::KeyRange;
use kv_api::mvcc::{Command, EventPage, EventQuery, Op, Reply};
use kv_core::Service;
use kv_core::auth::{Need, Principal};
use kv_core::fairness::{Account, AccountPermit};
use kv_core::memory::Reservation;
use kv_core::write::MvccWriter;
use tokio::sync::OwnedSemaphorePermit;

use crate::error::{AdminError, Error};

/// One unit of a limit of the node, and the same unit of the part that the client's user may take.
pub(crate) type Slot = (OwnedSemaphorePermit, AccountPermit);

/// The facts about the node that go into the header of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeState {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// The ballot's round. It grows with each election, including across engine switches and restores.
    pub(crate) term: u64,
}

/// The store as this node has applied it. Its reads check no permissions.
pub(crate) struct Store {
    pub(crate) service: Arc<Service>,
    pub(crate) writer: MvccWriter,
}

impl Store {
    /// Spawns tasks on the current runtime, which end when the store is dropped.
    pub(crate) fn start(service: Arc<Service>) -> Arc<Store> {
        Arc::new(Store { writer: service.mvcc_writer(), service })
    }

    pub(crate) fn node(&self) -> NodeState {
        let (identity, engine) = (&self.service.settings().identity, self.service.status().replica().engine);
        NodeState {
            // The cluster id is a 128-bit hash, and the cast keeps its lower half.
            cluster_id: identity.cluster_id.0 as u64,
            member_id: identity.node.0,
            term: fencing_token(engine.ballot, self.service.read().restored_at()).round,
        }
    }

    /// Returns the member id of the leader. As in etcd, a node names a leader whenever it can serve.
    pub(crate) async fn leader(&self) -> Result<u64, Error> {
        self.service.status().leader_if_serving().await.map(|leader| leader.0).ok_or(Error::NoLeader)
    }

    /// Fails if this node has no leader, but first waits for an election as long as a read does.
    ///
    /// The clients of a crashed leader may reconnect just while the other nodes replace it, and Go's client ends its watches
    /// after "no leader". In etcd, these nodes still name the old leader at that time.
    pub(crate) async fn require_leader(&self) -> Result<(), Error> {
        let status = self.service.status();
        // Box the read, to keep the futures of all calls small.
        let serves =
            status.leader().is_some() || status.is_connected_to_quorum() && Box::pin(self.read_barrier()).await.is_ok();
        serves.then_some(()).ok_or(Error::NoLeader)
    }

    /// Returns the current revision. As in etcd, a blank store has revision 1.
    pub(crate) fn revision(&self) -> u64 {
        self.service.read().revision().max(1)
    }

    /// Makes sure that the next change has a revision above [`Store::revision`].
    pub(crate) async fn initialize(&self) -> Result<(), Error> {
        Ok(self.writer.initialize().await?)
    }

    /// Waits until this node has applied every write that was acknowledged before the call.
    pub(crate) async fn read_barrier(&self) -> Result<(), Error> {
        Ok(self.service.read().shared_barrier().await?)
    }

    /// Executes a read-only operation on one consistent state.
    pub(crate) async fn read(&self, op: &Op) -> Result<Reply, Error> {
        Ok(self.service.read().execute(op).await?)
    }

    pub(crate) async fn events(&self, query: EventQuery) -> Result<EventPage, Error> {
        Ok(self.service.read().events(query).await?)
    }

    /// See [`kv_core::watch::Watches::wait_for_change`].
    pub(crate) async fn wait_for_change(&self, ranges: &[KeyRange], from_revision: u64) -> Result<u64, Error> {
        Ok(self.service.watch().wait_for_change(ranges, from_revision).await?)
    }
}

/// The sender of a request. The server puts an `Arc<Client>` in the extensions of each request.
pub(crate) struct Client {
    pub(crate) store: Arc<Store>,
    pub(crate) principal: Principal,
}

impl Client {
    /// Returns the account to which the client's calls are charged.
    pub(crate) fn account(&self) -> Account {
        self.store.service.auth().account(&self.principal)
    }

    /// Checks the client's permissions. Call this again after any wait, before sending keys to the client.
    pub(crate) async fn authorize(&self, need: Need<'_>) -> Result<(), Error> {
        Ok(self.store.service.auth().authorize(&self.principal, need).await?)
    }

    /// Checks an authorized request again after it has waited. Unlike [`Client::authorize`], this never waits.
    pub(crate) fn check_again(&self, need: Need<'_>) -> Result<(), Error> {
        Ok(self.store.service.auth().check_again(&self.principal, need)?)
    }

    /// Executes a read-only operation on one consistent state, without checking permissions. Keep the reservation until
    /// the last wait before the result is encoded.
    pub(crate) async fn read(&self, op: &Op) -> Result<(Reply, Reservation), Error> {
        Ok(self.store.service.read().execute_for(&self.principal, op).await?)
    }

    /// Completes with the denial a few seconds after the client has ceased to be a user.
    pub(crate) async fn wait_for_revocation(&self) -> Error {
        self.store.service.auth().wait_for_revocation(&self.principal).await.into()
    }

    /// Executes the command at most once. After [`Error::Unknown`], the command may have been applied or may be applied
    /// later.
    pub(crate) async fn write(&self, command: Command) -> Result<Reply, Error> {
        Ok(self.store.writer.execute(&self.principal, command).await?)
    }

    /// Runs `work` if the client is an admin, and writes the audit line in any case.
    pub(crate) async fn administer<R>(
        &self,
        action: &str,
        work: impl Future<Output = Result<R, AdminError>>,
    ) -> Result<R, AdminError> {
        let auth = self.store.service.auth();
        let mut line = auth.audit(&self.principal, format!("etcd {action}"));
        auth.authorize_audited(&self.principal, Need::CLUSTER_ADMIN, &mut line).await.map_err(Error::from)?;
        let outcome = work.await;
        line.set_outcome(outcome.as_ref().map(drop).map_err(AdminError::audit_code));
        outcome
    }
}

/// Splits a request into its sender and its message.
pub(crate) fn split<M>(request: tonic::Request<M>) -> (Arc<Client>, M) {
    let (_, mut extensions, message) = request.into_parts();
    (extensions.remove().unwrap_or_else(|| unreachable!("the server adds the client to each request")), message)
}
