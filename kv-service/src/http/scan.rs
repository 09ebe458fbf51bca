//! `GET /v1/kv?prefix=&start=&end=&limit=`: reads a range, one page at a time.
//!
//! The next page starts at the last key of the current page plus a zero byte (`%00`).

use axum::extract::{Request, State};
use bytes::Bytes;
use kv_client::protocol::{
    CONSISTENCY_PARAMETER, END_PARAMETER, LIMIT_PARAMETER, PREFIX_PARAMETER, REDIRECT_PARAMETER, START_PARAMETER,
};
use kv_machine::{KeyRange, ScanLimits};

use super::context::{ApiResult, SharedContext, read_answer};
use super::errors::ApiError;
use super::memory::hold;
use super::query::Query;
use super::{redirect, sessions};
use crate::auth::Need;

const PARAMETERS: [&str; 6] =
    [PREFIX_PARAMETER, START_PARAMETER, END_PARAMETER, LIMIT_PARAMETER, CONSISTENCY_PARAMETER, REDIRECT_PARAMETER];

/// The maximum number of items in a page.
const ITEMS_MAX: u64 = 1000;
/// The page size if the request has no limit.
const ITEMS_DEFAULT: u64 = 100;

pub(super) async fn scan(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &PARAMETERS)?;
    sessions::reject_session_headers(request.headers())?;
    let limit = query.number(LIMIT_PARAMETER)?.unwrap_or(ITEMS_DEFAULT);
    if limit == 0 {
        return Err(ApiError::bad_input("invalid parameter 'limit'; use at least 1"));
    }
    let range = range(query.bytes(PREFIX_PARAMETER), query.bytes(START_PARAMETER), query.bytes(END_PARAMETER));
    redirect::unless_leader(&context, &request, &query)?;
    // The cast is exact: at most ITEMS_MAX.
    let limits = ScanLimits { items_max: limit.min(ITEMS_MAX) as usize, ..ScanLimits::default() };
    context.barrier(&query).await?;

    // Base64 makes four bytes out of three.
    let room = context.memory.wait(limits.bytes_max / 3 * 4, context.timeout()).await?;
    context.authorize(Need::Range(&range)).await?;
    let kv = context.service.kv.clone();
    // A page may take milliseconds, too long for the runtime's threads.
    let page = tokio::task::spawn_blocking(move || kv.scan(&range, limits)).await;
    let page = page.map_err(|error| ApiError::internal(format!("the scan failed: {error}")))?;
    Ok(hold(read_answer(&page.map_err(|error| context.failed_read(error))?)?, room))
}

/// Returns the keys with the prefix, from `start` on, before `end`.
fn range(prefix: Option<Bytes>, start: Option<Bytes>, end: Option<Bytes>) -> KeyRange {
    let of_prefix = KeyRange::prefix(prefix.unwrap_or_default());
    let ends = of_prefix.end.into_iter().map(|end| end.0).chain(end);
    KeyRange { start: of_prefix.start.0.max(start.unwrap_or_default()).into(), end: ends.min().map(Into::into) }
}
