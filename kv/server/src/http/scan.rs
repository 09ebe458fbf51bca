//! `GET /v1/kv?prefix=&start=&end=&limit=`: reads a range, one page at a time.
//!
//! The next page starts at the last key of the current page plus a zero byte (`%00`).

use axum::extract::{Request, State};
use bytes::Bytes;
use kv_api::KeyRange;
use kv_api::protocol::{
    CONSISTENCY_PARAMETER, END_PARAMETER, LIMIT_PARAMETER, PREFIX_PARAMETER, REDIRECT_PARAMETER, START_PARAMETER,
};

use super::context::{ApiResult, SharedContext, read_response};
use super::errors::ApiError;
use super::memory::hold;
use super::query::Query;
use super::sender;
use super::{redirect, sessions};

const PARAMETERS: [&str; 6] =
    [PREFIX_PARAMETER, START_PARAMETER, END_PARAMETER, LIMIT_PARAMETER, CONSISTENCY_PARAMETER, REDIRECT_PARAMETER];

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
    context.barrier(&query).await?;

    let (reader, principal) = (context.service.read(), sender::principal()?);
    // The page and its JSON exist at the same time, and Base64 encodes three bytes as four.
    let reservation = context.memory.wait(reader.page_bytes_max() / 3 * 7, context.timeout()).await?;
    Ok(hold(read_response(&reader.scan(&principal, range, limit).await?)?, reservation))
}

/// Returns the keys with the prefix, from `start` on, before `end`.
fn range(prefix: Option<Bytes>, start: Option<Bytes>, end: Option<Bytes>) -> KeyRange {
    let of_prefix = KeyRange::prefix(prefix.unwrap_or_default());
    let ends = of_prefix.end.into_iter().map(|end| end.0).chain(end);
    KeyRange { start: of_prefix.start.0.max(start.unwrap_or_default()).into(), end: ends.min().map(Into::into) }
}
