//! What the services need from a node.

use std::sync::Arc;

use async_trait::async_trait;
use kv_api::KeyRange;
use kv_api::mvcc::{Command, EventPage, EventQuery, Op, Reply};

use crate::Error;
use crate::admin::Admin;

/// The facts about the node that go into the header of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Grows with each election, across switches of the engine too.
    pub term: u64,
    pub leader: Option<u64>,
}

/// The store as this node has applied it. It checks no permissions.
#[async_trait]
pub trait Store: Send + Sync {
    fn node(&self) -> NodeState;

    /// Returns the current revision, which is at least 1.
    fn revision(&self) -> u64;

    /// Makes sure that the next change has a revision above [`Store::revision`], which needs a write if the store is blank.
    async fn initialize(&self) -> Result<(), Error>;

    /// Waits until this node has applied every write that was acknowledged before the call.
    async fn read_barrier(&self) -> Result<(), Error>;

    /// Executes an operation without writes, all of it on one state.
    async fn read(&self, op: &Op) -> Result<Reply, Error>;

    async fn events(&self, query: EventQuery) -> Result<EventPage, Error>;

    /// Like [`Store::events`], but also returns compacted events while the node still has them. A node may apply
    /// changes together with their compaction, which must not cancel a watch that has caught up.
    async fn live_events(&self, query: EventQuery) -> Result<EventPage, Error>;

    /// Adds to the number of watches in the node's metrics.
    fn count_watches(&self, _change: isize) {}

    /// Waits until the store has reached this revision. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::Stopping`]; [`Error::NoLeader`] if the node is partitioned, and would wait in vain.
    async fn wait_for_revision(&self, revision: u64) -> Result<(), Error>;
}

/// What a client wants to read or do.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// Something that every user may do.
    User,
    Read(&'a KeyRange),
    Op(&'a Op),
}

/// The sender of a request. The server puts an `Arc<dyn Client>` in the extensions of each.
#[async_trait]
pub trait Client: Send + Sync {
    /// Checks the client's permissions. Call it after each wait, before keys are sent.
    async fn authorize(&self, need: Need<'_>) -> Result<(), Error>;

    /// Checks limits and permissions, and executes the command at most once.
    ///
    /// # Errors
    /// After [`Error::Unknown`] the command may have been applied, or may be later. After any other error it never is.
    async fn write(&self, command: Command) -> Result<Reply, Error>;

    /// Returns the interface for calls about the node and its cluster. Fails for a store without a node.
    fn admin(&self) -> Result<&dyn Admin, Error> {
        Err(Error::Unimplemented("Cluster and Maintenance need a node; ask a member of a cluster".to_owned()))
    }
}

/// Splits a request into its sender and its message.
pub(crate) fn split<M>(request: tonic::Request<M>) -> (Arc<dyn Client>, M) {
    let (_, mut extensions, message) = request.into_parts();
    (extensions.remove().unwrap_or_else(|| unreachable!("the server adds the client to each request")), message)
}
