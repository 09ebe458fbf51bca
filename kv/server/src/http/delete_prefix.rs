//! `DELETE /v1/kv?prefix=`: deletes the keys with a prefix, one page at a time.

use axum::extract::{Request, State};
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use kv_api::KeyRange;
use kv_api::protocol::{PREFIX_PARAMETER, REDIRECT_PARAMETER};
use kv_core::write::deleted_page;

use super::context::{ApiResult, SharedContext, write_response};
use super::errors::ApiError;
use super::query::Query;
use super::{redirect, sender, sessions};

pub(super) async fn delete_prefix(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[PREFIX_PARAMETER, REDIRECT_PARAMETER])?;
    let session = sessions::tag(request.headers())?;
    // Ignoring a condition would delete keys that the client has meant to protect.
    if let Some(name) = [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| request.headers().contains_key(name)) {
        return Err(ApiError::bad_input(format!("header {name} is only for a single key; leave it out")));
    }
    let Some(prefix) = query.bytes(PREFIX_PARAMETER).filter(|prefix| !prefix.is_empty()) else {
        return Err(ApiError::bad_input(
            "the prefix is missing; give at least one byte, as in DELETE /v1/kv?prefix=tmp/",
        ));
    };
    redirect::unless_leader(&context, &request, &query)?;
    let (writer, principal) = (context.service.write(), sender::principal()?);
    let outcome = writer.delete_page(&principal, KeyRange::prefix(prefix), session, context.timeout()).await;
    let reply = ApiError::check_reply(outcome.map_err(|error| context.error(error))?)?;
    write_response(&deleted_page(&reply).ok_or_else(|| ApiError::unexpected_reply(&reply, session))?)
}
