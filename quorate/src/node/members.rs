//! Adds, promotes and removes members, and switches their engine. Each call describes the wanted result, so it is safe to repeat.

use std::time::Duration;

use consensus_api::{Forced, MemberChange, NodeId, Permit, ReadMode, ReplicatedLog, RequestError, Unconditional};
use replica::{ChangeError, StableMembers};
use runtime::time::Instant;

use super::error::MembershipError;
use super::handle::{Node, RETRY_PAUSE, Shared};
use super::join::{JoinRequest, JoinTicket};
use super::settings::member_options;
use crate::engine::EngineFactory;

/// How long a change may take. A learner may need to receive a snapshot before it can vote.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

impl<M> Node<M> {
    /// Adds the node that has sent `request` as a learner, and returns the ticket that it waits for. A learner receives
    /// the log and serves requests, but does not vote. A member that repeats its request keeps its role.
    ///
    /// # Errors
    /// Fails if the id belongs to another store, if the node's settings contradict the cluster, or if the change is not
    /// committed within a minute.
    pub async fn add_learner(&self, request: &JoinRequest) -> Result<JoinTicket, MembershipError> {
        let (engine, cluster) = (self.shared.settings.engine, &self.shared.cluster);
        if request.engine != engine.name() {
            return Err(MembershipError::OtherEngine { expected: engine.name(), found: request.engine });
        }
        let assignments = request.options.assignments();
        member_options(engine, &assignments, request.write_quorum, cluster)
            .and_then(|_| Ok(cluster.options.check_named(&assignments)?))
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
    /// Fails if the node is the last voter, if too few of the remaining voters work, if the node is a working voter
    /// while another voter is down, or if the change is not committed within a minute.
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
        self.change_with(&Unconditional, changes).await
    }

    /// Works like [`change_members`](Node::change_members), but also takes the vote of a working node while another voter
    /// is down.
    ///
    /// # Errors
    /// The errors of that function. In particular, the new voters must have a quorum.
    pub async fn force_change_members(&self, changes: &[MemberChange]) -> Result<(), MembershipError> {
        self.change_with(&Forced, changes).await
    }

    async fn change_with(&self, permit: &dyn Permit, changes: &[MemberChange]) -> Result<(), MembershipError> {
        let shared = &self.shared;
        let change = async {
            let members = shared.stable_members().await?;
            // The read has brought this node up to date, perhaps with its own removal.
            shared.check_not_removed()?;
            match members.change_while(permit, changes).await {
                Ok(()) => Ok(Ok(())),
                Err(ChangeError::Member(error)) => Ok(Err(error)),
                Err(ChangeError::Request(error)) => Err(error),
            }
        };
        Ok(shared.as_member(change).await??)
    }

    /// Switches the running cluster to another engine, and returns once this node runs it. Does nothing if the cluster
    /// already runs that engine. Commands and reads wait for about one election.
    ///
    /// # Errors
    /// Fails if the cluster's settings do not fit the engine, or if the switch is not committed within a minute.
    pub async fn switch_engine(&self, to: EngineFactory) -> Result<(), RequestError> {
        let shared = &self.shared;
        let switch = async {
            shared.read_barrier(ReadMode::Index, shared.deadline()).await?;
            shared.replica.switch_engine(to.name(), CHANGE_TIMEOUT).await.map(drop)
        };
        shared.as_member(switch).await
    }
}

impl Shared {
    /// Reads the members, and waits for a leader if there is none.
    async fn stable_members(&self) -> Result<StableMembers<'_>, RequestError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            match StableMembers::read(&*self.replica, ReadMode::Index, self.settings.request_timeout, deadline).await {
                Err(RequestError::Rejected(_)) if Instant::now() + RETRY_PAUSE < deadline => {
                    runtime::time::sleep(RETRY_PAUSE).await;
                }
                members => return members,
            }
        }
    }
}
