//! Serves the HTTP API. `docs/http.md` describes the API with examples, and `openapi.json` specifies it in full.
//!
//! ```text
//!   connection ─▶ server ─▶ request id, origin check, deadline ─▶ handler ─┬─ write: conditions, session ─▶ service
//!                                                                          ├─ read: read barrier ─▶ service
//!                                                                          └─ watch: changes ─▶ events
//! ```
//!
//! A key is the rest of the path, including slashes, percent-decoded once: `/v1/kv/a/b` is the key `a/b`. Only `POST`
//! has a verb after the key: its path must end in `/append`. To append to a key that itself ends in `/append`, use
//! `/v1/kv/…/append/append`.
//!
//! Unknown parameters are rejected. If a misspelt condition were ignored, the write would be unconditional.

mod access;
mod admin;
mod conditions;
mod context;
mod deadline;
mod delete_prefix;
mod engine;
mod errors;
mod event_stream;
mod headers;
mod health;
mod import;
mod json_body;
mod kv;
mod members;
mod memory;
mod metrics;
mod middleware;
mod openapi;
mod overview;
mod page;
mod query;
mod redirect;
mod request_ids;
mod routes;
mod scan;
mod sender;
mod server;
mod sessions;
mod snapshot;
#[cfg(test)]
mod tests;
mod txn;
mod users;
mod watch;
mod web_pages;

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{any, get};
use kv_api::protocol::ErrorCode;
use kv_core::Service;
use tokio::sync::watch::Receiver;

use context::Context;
use errors::ApiError;

pub use server::serve;

/// Returns the routes of a running node.
pub fn router(service: Arc<Service>) -> Router {
    let context = Arc::new(Context::new(service.clone()));
    routes::routes()
        .route("/v1/kv/", any(|| async { ApiError::from(kv_api::CommandError::EmptyKey) }))
        .fallback(|| async { ApiError::no_such_path() })
        .method_not_allowed_fallback(|uri: hyper::Uri| async move { kv::method_not_allowed(&uri) })
        .layer(from_fn_with_state(service, middleware::running))
        .with_state(context)
}

/// Returns the routes of a node that is still starting. Every request except for the web page and `/health/live` gets
/// status 503, with the current value of `waiting_for` as its message. The exception is `/v1/pod`, where other pods
/// read the JSON in `pod_state`, if there is any.
pub fn waiting_router(waiting_for: Receiver<String>, pod_state: Receiver<Option<String>>) -> Router {
    let waiting = move || async move { ApiError::new(ErrorCode::NoLeader, waiting_for.borrow().clone()) };
    let no_state = waiting.clone();
    let pod = move || async move {
        let error = no_state().await;
        pod_state.borrow().clone().map(context::json).ok_or(error)
    };
    Router::new()
        .route("/v1/pod", get(pod))
        .route("/health/live", get(health::live_without_cluster))
        .route("/", get(page::page))
        .fallback(waiting)
        .layer(from_fn(middleware::waiting))
}
