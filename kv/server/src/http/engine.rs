//! Shows and switches the consensus engine.

use axum::extract::{Request, State};
use kv_api::protocol::{EngineReply, REDIRECT_PARAMETER, SwitchRequest};

use super::access::audit_detail;
use super::context::{ApiResult, Context, SharedContext, read_response, write_response};
use super::errors::ApiError;
use super::query::Query;
use super::redirect;
use super::sender::principal;

const BODY_BYTES_MAX: usize = 4 << 10;

/// Serves `GET /v1/engine`.
pub(super) async fn engine(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let status = context.service.status().replica();
    let settings = context.service.settings();
    let (engines, first) = (&settings.engines, settings.identity.first_engine);
    let switch_targets: Vec<String> = engines
        .engines_of(first)
        .filter(|name| *name != status.engine_name && engines.supports_quorum(*name, settings.initial.write_quorum))
        .map(|name| name.to_string())
        .collect();
    read_response(&EngineReply {
        engine: status.engine_name.to_string(),
        era: status.engine.ballot.era().number,
        first_engine: first.to_string(),
        can_switch_to: switch_targets.first().cloned(),
        switch_targets,
        protocol_version: transport_quic::PROTOCOL_VERSION,
    })
}

/// Serves `POST /v1/engine`.
pub(super) async fn switch(State(context): SharedContext, request: Request) -> ApiResult {
    let request = read_request(&context, request).await?;
    audit_detail(&format!("to {}, dry run: {}, force: {}", request.engine, request.dry_run, request.force));
    let principal = principal()?;
    let reply = context.service.admin().switch_engine(&principal, request, context.timeout()).await;
    write_response(&reply.map_err(|error| context.error(error))?)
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
