//! Reads and changes the membership.
//!
//! A request describes the wanted membership, not a step, so it can be retried if the response is lost.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use consensus_api::{EngineStatus, Member, NodeId};
use kv_client::protocol::{
    FounderReply, MemberAddedReply, MemberReply, MemberRequest, MembersReply, REDIRECT_PARAMETER, TIMEOUT_PARAMETER,
};
use tokio::time::Instant;

use super::access::{audit_detail, principal};
use super::context::{ApiResult, Context, SharedContext, read_answer, write_answer};
use super::errors::ApiError;
use super::query::Query;
use super::quorum::check_write_quorum;
use super::redirect;
use crate::engine_options;
use crate::members::{MemberChange, change, drop_member, member_id};
use crate::service::{Identity, Service};

const BODY_BYTES_MAX: usize = 64 << 10;
/// The longest timeout of a change. A new node may need to receive a snapshot first.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// `GET /v1/members`.
pub(super) async fn members(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[REDIRECT_PARAMETER])?;
    redirect::unless_leader(&context, &request, &query)?;
    read_answer(&reply(&context))
}

/// `POST /v1/members`: adds a member, promotes a learner, or changes a member's address or priority.
pub(super) async fn add(State(context): SharedContext, request: Request) -> ApiResult {
    let deadline = match deadline(&context, &request) {
        Ok(deadline) => deadline,
        Err(error) => return Err(context.reject_after_body(request, error).await),
    };
    let body = context.body(request, BODY_BYTES_MAX).await?;
    let request: MemberRequest =
        super::json_body::parse(&body).map_err(|error| ApiError::bad_input(format!("invalid member: {error}")))?;
    audit_detail(&serde_json::to_string(&request).unwrap_or_default());
    check_engine(&context.service.identity, request.engine.as_deref())?;
    check_write_quorum(context.service.initial.write_quorum, request.write_quorum)?;
    let engine = context.service.identity.first_engine;
    engine_options::of_member(engine, &request.engine_options, &context.service.initial.options)
        .map_err(|error| ApiError::bad_input(error.to_string()))?;
    let (expect_version, wanted) = (request.expect_version, MemberChange::of(request)?);
    let principal = principal()?;
    change(&context.service, &principal, expect_version, deadline, |present, applied| wanted.target(present, applied))
        .await?;
    let initial = &context.service.initial;
    let founder = |(node, member): &(NodeId, Member)| FounderReply {
        id: node.0,
        address: member.address.clone(),
        store: member.store.to_string(),
    };
    write_answer(&MemberAddedReply {
        members: reply(&context),
        founders: initial.founders.iter().map(founder).collect(),
        restored_from: initial.restored_from.map(|id| id.to_string()),
        write_quorum: initial.write_quorum.fixed_size(),
        engine_options: initial.options.assignments(),
    })
}

/// `DELETE /v1/members/{id}`.
pub(super) async fn remove(State(context): SharedContext, Path(id): Path<String>, request: Request) -> ApiResult {
    let deadline = deadline(&context, &request)?;
    let node = member_id(id.parse().unwrap_or(0))?;
    let principal = principal()?;
    change(&context.service, &principal, None, deadline, |present, _| {
        let mut target = present.clone();
        if drop_member(&mut target, node) { Ok(target) } else { Err(ApiError::no_such_member(node)) }
    })
    .await?;
    write_answer(&reply(&context))
}

/// Returns the members and their progress, as this node knows them. A node that was removed is not among them, even if
/// it has not received that change.
pub(super) fn members_of(service: &Service, status: &EngineStatus) -> Vec<MemberReply> {
    let EngineStatus { membership, progress, commit_index, last_index, leader, .. } = status;
    let member = |(node, member): (&NodeId, &Member)| {
        let matched = if *node == service.identity.node { Some(last_index) } else { progress.get(node) };
        MemberReply {
            id: node.0,
            address: member.address.clone(),
            http: (service.http_address_of)(*node),
            store: member.store.to_string(),
            voter: membership.voters.contains(node),
            outgoing: membership.outgoing.contains(node) && !membership.voters.contains(node),
            priority: member.priority,
            matched_index: matched.map(|index| index.0),
            behind: matched.map(|index| commit_index.0.saturating_sub(index.0)),
        }
    };
    let is_removed = leader.is_none() && (service.is_removed)();
    let members = membership.members.iter().filter(|(node, _)| !is_removed || **node != service.identity.node);
    members.map(member).collect()
}

fn reply(context: &Context) -> MembersReply {
    let identity = context.service.identity;
    let status = context.service.log.status().engine;
    MembersReply {
        version: status.membership.version,
        changing: status.is_changing,
        leader_id: status.leader.map(|node| node.0),
        cluster_id: identity.cluster_id.to_string(),
        members: members_of(&context.service, &status),
    }
}

/// Returns the deadline of the change.
fn deadline(context: &Arc<Context>, request: &Request) -> Result<Instant, ApiError> {
    let query = Query::parse(request.uri(), &[TIMEOUT_PARAMETER, REDIRECT_PARAMETER])?;
    redirect::unless_leader(context, request, &query)?;
    let timeout = match query.number(TIMEOUT_PARAMETER)? {
        None => context.timeout(),
        Some(0) => return Err(ApiError::bad_input("invalid timeout_ms; use at least 1")),
        Some(millis) => Duration::from_millis(millis).min(TIMEOUT_MAX),
    };
    Ok(Instant::now() + timeout)
}

fn check_engine(identity: &Identity, engine: Option<&str>) -> Result<(), ApiError> {
    match engine {
        Some(other) if other != identity.first_engine.as_str() => {
            let message = format!(
                "this cluster was founded with {}, but the node has {}; start the node with --engine {} and an empty data \
                 directory",
                identity.first_engine,
                other.escape_debug(),
                identity.first_engine
            );
            Err(ApiError::bad_input(message))
        }
        _ => Ok(()),
    }
}
