//! `GET /v1/watch?prefix=&from_revision=`: the changes of the keys with a prefix, as server-sent events.
//!
//! ```text
//!   event: progress   id: 6@3f2a9c01    data: {"revision":6}     the watch starts after revision 6; sent again later
//!   event: put        id: 7.0@3f2a9c01  data: {"revision":7,…}   the first of several changes at revision 7
//!   event: delete     id: 7@3f2a9c01    data: {"revision":7,…}   the last change at revision 7
//!   event: compacted                    data: {"first_revision":9}              the watch fell behind and ends
//!   event: ended                        data: {"error":"no_leader","message":…} the watch ends; resume elsewhere
//! ```
//!
//! An `id` is the [`WatchPosition`] after its event. An `EventSource` sends the last id as `Last-Event-ID` when it
//! reconnects to any node. A node of another cluster rejects that id.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use hyper::HeaderMap;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use kv_api::KeyRange;
use kv_api::WatchPosition;
use kv_api::protocol::{
    BUFFERING_HEADER, FROM_REVISION_PARAMETER, KEEP_ALIVE_HEADER, KEEP_ALIVE_INTERVAL, LAST_EVENT_ID_HEADER,
    PREFIX_PARAMETER, WatchEvent,
};
use kv_core::Error;
use kv_core::watch::Watcher;

use super::context::{ApiResult, SharedContext};
use super::errors::ApiError;
use super::event_stream::{ENCODER, push_event};
use super::headers::single;
use super::query::Query;
use super::sender::principal;
use super::sessions::reject_session_headers;

pub(super) async fn watch(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[PREFIX_PARAMETER, FROM_REVISION_PARAMETER])?;
    reject_session_headers(request.headers())?;
    let from_revision = query.number(FROM_REVISION_PARAMETER)?;
    let from = last_event_id(request.headers())?.or(from_revision.map(WatchPosition::before));
    let range = KeyRange::prefix(query.bytes(PREFIX_PARAMETER).unwrap_or_default());
    let wants_comments = single(request.headers(), KEEP_ALIVE_HEADER)?.is_some();
    let principal = principal()?;
    let watcher = context.service.watch().start(principal, range, from, ENCODER).await;
    let watcher = watcher.map_err(|error| context.error(error))?;
    let mut response = Response::new(match wants_comments {
        true => Body::from_stream(with_comments(Box::pin(body_of(watcher)))),
        false => Body::from_stream(body_of(watcher)),
    });
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(BUFFERING_HEADER, HeaderValue::from_static("no"));
    Ok(response)
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<WatchPosition>, ApiError> {
    let Some(id) = single(headers, LAST_EVENT_ID_HEADER)?.filter(|id| !id.is_empty()) else { return Ok(None) };
    id.parse().map(Some).map_err(|error| ApiError::bad_input(format!("invalid Last-Event-ID: {error}")))
}

/// Returns the response body of a watch: its start, the changes, and why it ended.
fn body_of(watcher: Watcher) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
    stream::unfold((Some(watcher), true), |(watcher, is_start)| async move {
        let mut watcher = watcher?;
        let events = if is_start { watcher.progress() } else { watcher.next().await };
        Some(match events {
            Ok(events) => (Ok(events), (Some(watcher), false)),
            Err(error) => (Ok(last_event(error)), (None, false)),
        })
    })
}

/// Adds the comments that [`KEEP_ALIVE_HEADER`] asks for.
fn with_comments<S: Stream<Item = Result<Bytes, Infallible>> + Unpin>(events: S) -> impl Stream<Item = S::Item> {
    let comment = || Ok(Bytes::from_static(b":\n"));
    let rest = stream::unfold(events, move |mut events| async move {
        let next = runtime::time::timeout(KEEP_ALIVE_INTERVAL, events.next()).await;
        Some((next.unwrap_or_else(|_| Some(comment()))?, events))
    });
    stream::iter([comment()]).chain(rest)
}

fn last_event(error: Error) -> Bytes {
    tracing::debug!(%error, "watch ended");
    let event = match error {
        Error::Compacted { first_revision } => WatchEvent::Compacted { first_revision },
        error => WatchEvent::Ended { error: error.code(), message: error.to_string() },
    };
    let mut text = String::new();
    push_event(&mut text, &event, None);
    text.into()
}
