//! Changes the membership for an admin, on every interface.
//!
//! A change first waits until the current membership is stable, and completes when the new membership is in force at
//! this node.

mod request;

use std::sync::Arc;
use std::time::Duration;

use consensus_api::membership_change::{check, new_voters};
use consensus_api::{AppliedMembership, LogIndex, Membership, NodeId, Rejection, ReplicaStatus, RequestError, StoreId};
use kv_client::protocol::ErrorCode;
use tokio::time::Instant;

use crate::auth::{Need, Principal};
use crate::http::{ApiError, explain};
use crate::service::Service;

pub(crate) use request::MemberChange;

/// The store of an unstarted member: a learner that was added before its node has joined. No store has this id, so no
/// node can connect as that member.
pub(crate) const NO_STORE: StoreId = StoreId(0);
/// How often the node's status is checked. It is usually a moment behind the applied entries.
const STATUS_INTERVAL: Duration = Duration::from_millis(2);

/// Changes the membership to the result of `wanted`, which receives the current membership and the nodes that have ever
/// voted.
pub(crate) async fn change<E: From<ApiError>>(
    service: &Service,
    principal: &Principal,
    expect_version: Option<u64>,
    deadline: Instant,
    wanted: impl FnOnce(&Membership, &AppliedMembership) -> Result<Membership, E>,
) -> Result<(), E> {
    let log = &service.log;
    let leader = || log.status().engine.leader;
    let of_log = |error: RequestError| explain(service, ApiError::for_write(error, leader()));
    let left = || deadline.saturating_duration_since(Instant::now());
    // Without the barrier, a node that lags would base the change on an old membership.
    let read = log.read_barrier(service.reads, left().min(service.request_timeout)).await;
    let index = read.map_err(|error| explain(service, ApiError::for_read(&error, leader())))?;
    let (present, applied) = stable_membership(service, index, deadline).await?;
    // Authorize again, because the request may have waited for minutes.
    service.authorize(principal, Need::CLUSTER_ADMIN).await.map_err(ApiError::from)?;
    let target = wanted(&present, &applied)?;
    if target.same_members(&present) {
        return Ok(());
    }
    if let Some(asked) = expect_version.filter(|asked| *asked != present.version) {
        return Err(of_log(Rejection::MembershipChanged { expected: asked, present: present.version }.into()).into());
    }
    check(&present, &target).map_err(|rejection| of_log(rejection.into()))?;
    if let Some(node) = new_voters(&present, &target).find(|node| target.members[node].store == NO_STORE) {
        let message = format!("node {node} has not joined yet, so it cannot vote; start it with --join");
        return Err(ApiError::new(ErrorCode::LearnerLags, message).into());
    }
    let index = log.change_membership(Arc::new(target), left()).await.map_err(of_log)?;
    wait_until_applied(service, index, deadline).await;
    Ok(())
}

/// Waits until no membership change is in progress, and returns the membership. An uncommitted membership could still
/// be overwritten by a new leader.
async fn stable_membership(
    service: &Service,
    index: LogIndex,
    deadline: Instant,
) -> Result<(Arc<Membership>, AppliedMembership), ApiError> {
    loop {
        let ReplicaStatus { engine, applied_index, .. } = service.log.status();
        if applied_index >= index && !engine.is_changing {
            let applied = service.applied_members();
            if applied.latest.version >= engine.membership.version {
                return Ok((engine.membership, applied));
            }
        }
        if Instant::now() >= deadline {
            return Err(ApiError::for_write(RequestError::from(Rejection::ChangePending), engine.leader));
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Waits until the node's status includes `index`.
async fn wait_until_applied(service: &Service, index: LogIndex, deadline: Instant) {
    while service.log.status().applied_index < index && Instant::now() < deadline {
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns whether the node was a member.
pub(crate) fn drop_member(membership: &mut Membership, node: NodeId) -> bool {
    membership.voters.remove(&node);
    membership.learners.remove(&node);
    membership.members.remove(&node).is_some()
}

pub(crate) fn member_id(id: u64) -> Result<NodeId, ApiError> {
    if id == 0 { Err(ApiError::bad_input("invalid node id; use a whole number from 1 on")) } else { Ok(NodeId(id)) }
}
