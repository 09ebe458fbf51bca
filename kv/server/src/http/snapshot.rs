//! Backups: takes a snapshot, and sends it as a file.
//!
//! If a download fails, the connection is aborted, so that the client does not mistake a part for the whole file.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use consensus_api::SnapshotId;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use kv_api::protocol::{
    BUFFERING_HEADER, CONSISTENCY_PARAMETER, SNAPSHOT_ID_PARAMETER, SNAPSHOT_INDEX_HEADER, SnapshotReply,
};

use super::context::{ApiResult, SharedContext, read_response};
use super::errors::ApiError;
use super::query::Query;

/// `POST /v1/snapshot`: takes a snapshot. It contains every acknowledged write, except with `?consistency=stale`.
pub(super) async fn take(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[CONSISTENCY_PARAMETER])?;
    context.service.admin().check_backups()?;
    context.barrier(&query).await?;
    let taken = context.service.admin().take_snapshot().await.map_err(|error| context.error(error))?;
    context.check_still_admin()?;
    read_response(&SnapshotReply {
        snapshot_index: taken.position.index.0,
        bytes: taken.bytes(),
        id: taken.id.to_string(),
    })
}

/// `GET /v1/snapshot`: downloads the newest snapshot, or the one with `?id=`.
pub(super) async fn download(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[SNAPSHOT_ID_PARAMETER])?;
    let wanted = query.bytes(SNAPSHOT_ID_PARAMETER).map(|id| id_of(&id)).transpose()?;
    let snapshot = context.service.admin().snapshot(wanted)?;
    context.check_still_admin()?;
    let body = context.service.admin().download(snapshot.id)?;
    let mut response = Response::new(Body::from_stream(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response.headers_mut().insert(SNAPSHOT_INDEX_HEADER, HeaderValue::from(snapshot.position.index.0));
    response.headers_mut().insert(BUFFERING_HEADER, HeaderValue::from_static("no"));
    Ok(response)
}

fn id_of(text: &[u8]) -> Result<SnapshotId, ApiError> {
    let id = std::str::from_utf8(text).ok().and_then(|text| u128::from_str_radix(text, 16).ok());
    id.map(SnapshotId).ok_or_else(|| ApiError::bad_input("invalid snapshot id; use hexadecimal digits"))
}
