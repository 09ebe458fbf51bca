//! Health checks. A node is live while its engine runs. It is ready if a write through it would succeed now.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use hyper::StatusCode;
use kv_api::protocol::ReadyReply;
use serde_json::{Value, json};

use super::context::{SharedContext, json};

/// A longer stall means that the engine hangs, because a healthy engine runs at least once per second.
const ENGINE_STALL_MAX: Duration = Duration::from_secs(5);

/// Serves `GET /health/live`, which succeeds while the engine is running.
pub(super) async fn live(State(context): SharedContext) -> Response {
    let stalled = context.service.status().replica().stalls.engine;
    if stalled < ENGINE_STALL_MAX {
        return json("{\"live\":true}");
    }
    let message = format!("the engine has not run for {} s; restart the node", stalled.as_secs());
    unavailable(&json!({ "live": false, "message": message }))
}

/// Serves `GET /health/live` on a node that is still starting, and therefore has no engine.
pub(super) async fn live_without_cluster() -> Response {
    json("{\"live\":true}")
}

/// Serves `GET /health/ready`, which succeeds if a write through this node would succeed now.
pub(super) async fn ready(State(context): SharedContext) -> Response {
    let outcome = context.service.status().check_ready().await;
    let status = context.service.status().replica();
    let body = json!(ReadyReply {
        ready: outcome.is_ok(),
        member: context.service.settings().identity.is_in(&status.engine.membership),
        leader_known: status.engine.leader.is_some(),
        commit_index: status.engine.commit_index.0,
        applied_index: status.applied_index.0,
        message: outcome.as_ref().err().map(ToString::to_string),
    });
    if outcome.is_ok() { json(body.to_string()) } else { unavailable(&body) }
}

fn unavailable(body: &Value) -> Response {
    let mut response = json(body.to_string());
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}
