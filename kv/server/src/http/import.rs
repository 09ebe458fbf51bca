//! `POST /v1/import`: executes a step of an import.

use axum::extract::{Request, State};
use kv_api::{ImportRequest, ImportStep};

use super::access::audit_detail;
use super::context::{ApiResult, SharedContext, write_response};
use super::errors::ApiError;
use super::query::Query;
use super::sender::principal;

/// The maximum size of the body. It is enough for a last step with the maximum number of leases.
const BODY_BYTES_MAX: usize = 24 << 20;

pub(super) async fn import(State(context): SharedContext, request: Request) -> ApiResult {
    if let Err(error) = Query::parse(request.uri(), &[]) {
        return Err(context.reject_after_body(request, error).await);
    }
    let body = context.body(request, BODY_BYTES_MAX).await?;
    let request: ImportRequest =
        super::json_body::parse(&body).map_err(|error| ApiError::bad_input(format!("invalid import step: {error}")))?;
    audit_detail(&match &request.step {
        ImportStep::Begin => "begin".to_owned(),
        ImportStep::Add { items, .. } => format!("add {} keys", items.len()),
        ImportStep::Finish { keys, revision, .. } => format!("finish with {keys} keys at revision {revision}"),
        ImportStep::Cancel => "cancel".to_owned(),
    });
    let principal = principal()?;
    let reply = context.service.write().import(&principal, &request, context.timeout()).await;
    write_response(&reply.map_err(|error| context.error(error))?)
}
