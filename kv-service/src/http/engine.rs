//! Shows and switches the consensus engine.
//!
//! ```text
//!   POST ─▶ append an empty entry ─▶ wait until every member has it ─▶ switch ─▶ answer
//!                                     └ not with force                  └ not in a dry run
//! ```
//!
//! The check protects availability, not safety: the new engine begins with an election, and a cluster that lacks a
//! member tolerates fewer failures during it.

use std::time::Duration;

use axum::extract::{Request, State};
use consensus_api::{EngineName, LogIndex, ReadMode};
use hyper::Method;
use kv_client::protocol::{
    EngineReply, ErrorCode, MemberReadiness, MemberReply, MembersReply, REDIRECT_PARAMETER, SwitchReply, SwitchRequest,
    not_ready,
};
use tokio::time::Instant;

use super::access::audit_detail;
use super::context::{ApiResult, Context, SharedContext, read_answer, write_answer};
use super::errors::ApiError;
use super::members::members_of;
use super::query::Query;
use super::redirect;
use crate::auth::Need;
use crate::engines;

const BODY_BYTES_MAX: usize = 4 << 10;
/// How often the members' progress is read.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the leader may take to report that progress.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /v1/engine`.
pub(super) async fn engine(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let status = context.service.log.status();
    read_answer(&EngineReply {
        engine: status.engine_name.to_string(),
        era: status.engine.ballot.era().0,
        first_engine: context.service.identity.first_engine.to_string(),
        can_switch_to: engines::switches_to(status.engine_name).map(|name| name.to_string()),
        protocol_version: transport_quic::PROTOCOL_VERSION,
    })
}

/// `POST /v1/engine`.
pub(super) async fn switch(State(context): SharedContext, request: Request) -> ApiResult {
    let SwitchRequest { engine, dry_run, force } = read_request(&context, request).await?;
    audit_detail(&format!("to {engine}, dry run: {dry_run}, force: {force}"));
    let (log, first) = (&context.service.log, context.service.identity.first_engine);
    let to = target(first, &engine)?;
    let deadline = Instant::now() + context.timeout();
    let left = || deadline.saturating_duration_since(Instant::now());

    // The entry also makes sure that this node knows the current era.
    let appended = log.read_barrier(ReadMode::Log, left()).await;
    let index = appended.map_err(|error| context.explain(ApiError::for_read(&error, context.leader())))?;
    context.authorize(Need::CLUSTER_ADMIN).await?;
    let mut era = context.service.applied_members().era;
    let switched = !dry_run && engines::in_era(first, era) != to;
    let is_checked = dry_run || switched && !force;
    let members = if is_checked { readiness(&context, index, Instant::now() + left() / 2).await } else { Vec::new() };
    if switched {
        if let Some(message) = not_ready(&members) {
            return Err(ApiError::new(ErrorCode::MemberNotReady, message).with_leader(context.leader()));
        }
        let outcome = log.switch_engine(to, left()).await;
        era = outcome.map_err(|error| context.explain(ApiError::for_write(error, context.leader())))?;
    }
    write_answer(&SwitchReply { engine: engines::in_era(first, era).to_string(), era: era.0, switched, members })
}

async fn read_request(context: &Context, request: Request) -> Result<SwitchRequest, ApiError> {
    let query = Query::parse(request.uri(), &[REDIRECT_PARAMETER]);
    if let Err(error) = query.and_then(|query| redirect::unless_leader(context, &request, &query)) {
        return Err(context.reject_after_body(request, error).await);
    }
    let body = context.body(request, BODY_BYTES_MAX).await?;
    super::json_body::parse(&body).map_err(|error| {
        ApiError::bad_input(format!("invalid switch: {error}; send a body such as {{\"engine\":\"paxos\"}}"))
    })
}

/// Returns the engine of this name, if a cluster that began with `first` can switch to it.
fn target(first: EngineName, name: &str) -> Result<EngineName, ApiError> {
    let to = engines::parse(name).map_err(|_| {
        ApiError::bad_input(format!("there is no engine '{}'; use one of: {}", name.escape_debug(), engines::known()))
    })?;
    match [first, to].into_iter().find(|engine| engines::switches_to(*engine).is_none()) {
        None => Ok(to),
        Some(engine) => Err(ApiError::new(
            ErrorCode::Unsupported,
            format!("engine {engine} does not support a switch; save a backup, and restore it with the other engine"),
        )),
    }
}

/// Waits until every member has the log through `index`, at most until the deadline.
async fn readiness(context: &Context, index: LogIndex, deadline: Instant) -> Vec<MemberReadiness> {
    let service = &context.service;
    let of_member = |member: &MemberReply| MemberReadiness {
        id: member.id,
        // A node knows the HTTP address of each peer that it is connected to.
        reachable: member.http.is_some() || member.id == service.identity.node.0,
        caught_up: member.matched_index.map(|matched| matched >= index.0),
    };
    loop {
        let members = ask_leader(context).await.unwrap_or_else(|| members_of(service, &service.log.status().engine));
        let found: Vec<MemberReadiness> = members.iter().map(of_member).collect();
        if not_ready(&found).is_none() || Instant::now() >= deadline {
            return found;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Asks the leader for the members and their progress, which only the leader knows. Returns `None` if this node leads,
/// or if the leader does not respond.
async fn ask_leader(context: &Context) -> Option<Vec<MemberReply>> {
    let identity = context.service.identity;
    let leader = context.leader().filter(|leader| *leader != identity.node)?;
    let endpoint = (context.service.http_address_of)(leader)?;
    let asked = context.service.certificates.call(&endpoint, Method::GET, "/v1/members", None::<&()>, LEADER_TIMEOUT);
    let reply: MembersReply = asked.await.ok()?;
    // A loopback address of another machine may lead to another cluster here.
    (reply.cluster_id == identity.cluster_id.to_string()).then_some(reply.members)
}
