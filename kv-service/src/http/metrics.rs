//! `GET /metrics`: this node's counters for Prometheus.

use axum::extract::{Request, State};
use axum::response::Response;
use consensus_api::Tables;
use hyper::header::{CONTENT_TYPE, HeaderValue};

use super::context::{ApiResult, SharedContext};
use super::errors::ApiError;
use super::query::Query;
use crate::metrics;

pub(super) async fn metrics<T: Tables>(State(context): SharedContext<T>, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let status = context.service.log.status();
    let text = (context.service.counts)().to_text(status.engine_name, status.engine.ballot.era());
    let text = text.map_err(|error| ApiError::internal(format!("the counters cannot be written: {error}")))?;
    let mut response = Response::new(text.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(metrics::CONTENT_TYPE));
    Ok(response)
}
