//! Changes the membership on behalf of an admin, for all front ends.
//!
//! A change first waits until the current membership is stable, and completes when the new membership is in force at
//! this node.

use std::time::Duration;

use consensus_api::{AppliedMembership, MemberChange, MemberError, NodeId, Rejection, RequestError};
use kv_api::protocol::ErrorCode;
use replica::{ChangeError, StableMembers};
use runtime::time::Instant;

use super::Admin;
use crate::auth::{AdminPermit, Need, Principal};
use crate::error::Error;

impl Admin {
    /// Executes the changes that `wanted` derives from the current members. Does nothing if they alter nothing.
    /// If `is_forced`, a working voter may lose its vote while another is down.
    ///
    /// # Errors
    /// The error of `wanted`; [`Error::Auth`] if the principal is not an admin; [`Error::Log`] if the change is unsafe,
    /// or another change is still in progress at the deadline; a refusal if a change does not fit the members.
    pub async fn change_members<E: From<Error>>(
        &self,
        principal: &Principal,
        deadline: Instant,
        is_forced: bool,
        wanted: impl FnOnce(&AppliedMembership) -> Result<Vec<MemberChange>, E>,
    ) -> Result<(), E> {
        let (backend, members) = (&self.backend, self.stable_members(deadline).await?);
        // Authorize again, because the request may have waited for minutes.
        self.auth.authorize(principal, Need::CLUSTER_ADMIN).await.map_err(Error::from)?;
        let changes = wanted(members.applied())?;
        members.change_while(&AdminPermit { auth: &self.auth, principal, is_forced }, &changes).await.map_err(|error| {
            match error {
                ChangeError::Member(error) => refusal(error).into(),
                ChangeError::Request(error) => backend.write_error(error).into(),
            }
        })
    }

    /// Waits until this node's status shows every membership change that has completed, and no change is in progress.
    ///
    /// # Errors
    /// The errors of a linearizable read; [`Error::Log`] if a change is still in progress at the deadline.
    pub async fn confirm_members(&self, deadline: Instant) -> Result<(), Error> {
        self.stable_members(deadline).await.map(drop)
    }

    async fn stable_members(&self, deadline: Instant) -> Result<StableMembers<'_>, Error> {
        let (backend, settings) = (&self.backend, &self.backend.settings);
        let members = StableMembers::read(&*backend.log, settings.reads, settings.request_timeout, deadline).await;
        members.map_err(|error| match error {
            RequestError::Rejected(pending @ Rejection::ChangePending) => Error::Log(pending),
            error => backend.read_error(error),
        })
    }

    /// Removes a member.
    ///
    /// # Errors
    /// The errors of [`Admin::change_members`]. The code is [`ErrorCode::NotFound`] if the node is not a member.
    pub async fn remove_member(
        &self,
        principal: &Principal,
        node: NodeId,
        deadline: Instant,
        is_forced: bool,
    ) -> Result<(), Error> {
        self.change_members(principal, deadline, is_forced, |applied| match applied.latest.contains(node) {
            true => Ok(vec![MemberChange::Remove(node)]),
            false => Err(no_such_member(node)),
        })
        .await
    }
}

/// Converts the error, and names the remedy in the terms of this service.
pub(super) fn refusal(error: MemberError) -> Error {
    match error {
        MemberError::NotAMember { node } => no_such_member(node),
        MemberError::HasVoted { node, store } => Error::refused(
            ErrorCode::IdInUse,
            format!(
                "node {node} has voted with another disk (store {store}), and a node id is bound to the disk that it \
                 has voted with; use a node id that was never used, and if node {node} has lost its disk, remove it \
                 with DELETE /v1/members/{node}"
            ),
        ),
        MemberError::OtherStore { node, address, store } => Error::refused(
            ErrorCode::IdInUse,
            format!(
                "node {node} is a learner at {address} with store {store}, but the request has another store; if its \
                 disk was replaced, remove the member first with DELETE /v1/members/{node}, otherwise use another node id"
            ),
        ),
        MemberError::NotJoined { node } => Error::refused(
            ErrorCode::LearnerLags,
            format!("node {node} has not joined yet, so it cannot vote; start it with --join"),
        ),
        error => Error::bad_input(error),
    }
}

pub(super) fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

pub(super) fn no_such_member(node: NodeId) -> Error {
    Error::refused(ErrorCode::NotFound, format!("node {node} is not a member; list the members with GET /v1/members"))
}

/// Converts a number from a client to a node id.
///
/// # Errors
/// The code is [`ErrorCode::BadInput`] if the number is zero.
pub fn member_id(id: u64) -> Result<NodeId, Error> {
    if id == 0 { Err(Error::bad_input("invalid node id; use a whole number from 1 on")) } else { Ok(NodeId(id)) }
}
