//! Reads and changes the membership.
//!
//! A request describes the wanted membership, not a step, so it can be retried if the response is lost.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use consensus_api::{Member, NodeId};
use kv_api::protocol::{
    CONSISTENCY_PARAMETER, FORCE_PARAMETER, FounderReply, MemberAddedReply, MemberRequest, MembersReply,
    REDIRECT_PARAMETER, TIMEOUT_PARAMETER,
};
use kv_core::admin::member_id;
use runtime::time::Instant;

use super::access::audit_detail;
use super::context::{ApiResult, Context, SharedContext, read_response, write_response};
use super::errors::ApiError;
use super::query::Query;
use super::redirect;
use super::sender::principal;

const BODY_BYTES_MAX: usize = 64 << 10;
/// The maximum timeout of a membership change. A new node may need to receive a snapshot first.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// Serves `GET /v1/members`.
pub(super) async fn members(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[CONSISTENCY_PARAMETER, REDIRECT_PARAMETER])?;
    redirect::unless_leader(&context, &request, &query)?;
    match query.bytes(CONSISTENCY_PARAMETER).as_deref() {
        None | Some(b"stale") => {}
        Some(b"linearizable") => {
            let confirmed = context.service.admin().confirm_members(Instant::now() + context.timeout()).await;
            confirmed.map_err(|error| context.error(error))?;
        }
        Some(_) => return Err(ApiError::bad_input("invalid consistency; use stale or linearizable")),
    }
    read_response(&reply(&context))
}

/// `POST /v1/members`: adds a member, promotes a learner, or changes a member's address or priority.
pub(super) async fn add(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[TIMEOUT_PARAMETER, REDIRECT_PARAMETER]);
    let deadline = match query.and_then(|query| deadline(&context, &request, &query)) {
        Ok(deadline) => deadline,
        Err(error) => return Err(context.reject_after_body(request, error).await),
    };
    let body = context.body(request, BODY_BYTES_MAX).await?;
    let request: MemberRequest =
        super::json_body::parse(&body).map_err(|error| ApiError::bad_input(format!("invalid member: {error}")))?;
    audit_detail(&serde_json::to_string(&request).unwrap_or_default());
    let principal = principal()?;
    context.service.admin().put_member(&principal, request, deadline).await.map_err(|error| context.error(error))?;
    let initial = &context.service.settings().initial;
    let founder = |(node, member): &(NodeId, Member)| FounderReply {
        id: node.0,
        address: member.address.clone(),
        store: member.store.to_string(),
    };
    write_response(&MemberAddedReply {
        members: reply(&context),
        founders: initial.founders.iter().map(founder).collect(),
        restored_from: initial.restored_from.map(|id| id.to_string()),
        write_quorum: initial.write_quorum.fixed_size(),
        engine_options: initial.options.assignments(),
    })
}

/// Serves `DELETE /v1/members/{id}`.
pub(super) async fn remove(State(context): SharedContext, Path(id): Path<String>, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[TIMEOUT_PARAMETER, REDIRECT_PARAMETER, FORCE_PARAMETER])?;
    let (deadline, is_forced) = (deadline(&context, &request, &query)?, query.flag(FORCE_PARAMETER)?);
    let node = member_id(id.parse().unwrap_or(0))?;
    let principal = principal()?;
    context
        .service
        .admin()
        .remove_member(&principal, node, deadline, is_forced)
        .await
        .map_err(|error| context.error(error))?;
    write_response(&reply(&context))
}

fn reply(context: &Context) -> MembersReply {
    let identity = context.service.settings().identity;
    let status = context.service.status().replica().engine;
    MembersReply {
        version: status.membership.version,
        changing: status.is_changing,
        leader_id: status.leader.map(|node| node.0),
        cluster_id: identity.cluster_id.to_string(),
        members: context.service.status().members(&status),
        removed: context.service.status().removed_members(&status).into_iter().map(|node| node.0).collect(),
    }
}

/// Returns the deadline of the change.
fn deadline(context: &Arc<Context>, request: &Request, query: &Query) -> Result<Instant, ApiError> {
    redirect::unless_leader(context, request, query)?;
    let timeout = match query.number(TIMEOUT_PARAMETER)? {
        None => context.timeout(),
        Some(0) => return Err(ApiError::bad_input("invalid timeout_ms; use at least 1")),
        Some(millis) => Duration::from_millis(millis).min(TIMEOUT_MAX),
    };
    Ok(Instant::now() + timeout)
}
