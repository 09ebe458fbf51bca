//! Adds, promotes and removes members. Each call describes the wanted result, so it is safe to repeat.

use std::time::Duration;

use consensus_api::{MemberChange, NodeId, ReadMode, RequestError};
use replica::{ChangeError, StableMembers};
use tokio::time::Instant;

use super::error::MembershipError;
use super::handle::{Node, Shared};
use super::join::{JoinRequest, JoinTicket};
use super::settings::member_options;

/// How long a change may take. A learner may need to receive a snapshot before it can vote.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a change asks again for a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl<M> Node<M> {
    /// Adds the node that has sent `request` as a learner, and returns the ticket that it waits for. A learner receives
    /// the log and serves requests, but does not vote. A member that repeats its request keeps its role.
    ///
    /// # Errors
    /// Fails if the id belongs to another store, if the node's settings contradict the cluster, or if the change is not
    /// committed within a minute.
    pub async fn add_learner(&self, request: &JoinRequest) -> Result<JoinTicket, MembershipError> {
        let Shared { engine, cluster, .. } = &*self.shared;
        if request.engine != engine.name() {
            return Err(MembershipError::OtherEngine { expected: engine.name(), found: request.engine });
        }
        member_options(*engine, &request.options.assignments(), request.write_quorum, cluster)
            .map_err(|error| MembershipError::OtherSettings(Box::new(error)))?;
        let JoinRequest { node, store, .. } = *request;
        self.change_members(&[MemberChange::Add { node, address: request.address.clone(), store }]).await?;
        Ok(JoinTicket::new(request, cluster.clone()))
    }

    /// Makes a learner a voter, and waits up to a minute for the learner to catch up.
    ///
    /// # Errors
    /// Fails if the node is not a member or still lags, or if the change is not committed in time.
    pub async fn promote(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change_members(&[MemberChange::Promote(node)]).await
    }

    /// Removes a voter or a learner, whether or not it is running. Does nothing if the node is not a member.
    ///
    /// # Errors
    /// Fails if the node is the last voter, if too few of the remaining voters respond, or if the change is not
    /// committed within a minute.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change_members(&[MemberChange::Remove(node)]).await
    }

    /// Executes the changes as one change of the membership, for example to replace a voter or to set a priority. Add a
    /// new node with [`add_learner`](Node::add_learner), which also checks its settings.
    ///
    /// # Errors
    /// Fails if a change does not fit the current members, if the result is unsafe, or if the change is not committed
    /// within a minute.
    pub async fn change_members(&self, changes: &[MemberChange]) -> Result<(), MembershipError> {
        let shared = &self.shared;
        let members = shared.explain(shared.stable_members().await).await?;
        match members.change(changes).await {
            Ok(()) => Ok(()),
            Err(ChangeError::Member(error)) => Err(error.into()),
            Err(ChangeError::Request(error)) => Ok(shared.explain(Err(error)).await?),
        }
    }
}

impl Shared {
    /// Reads the members, and waits for a leader if there is none.
    async fn stable_members(&self) -> Result<StableMembers<'_>, RequestError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            match StableMembers::read(&*self.replica, ReadMode::Index, self.request_timeout, deadline).await {
                Err(RequestError::Rejected(_)) if Instant::now() + RETRY_PAUSE < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                members => return members,
            }
        }
    }
}
