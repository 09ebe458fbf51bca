//! `Quorate-Timeout-Ms`: how long the client waits for the response.
//!
//! Without this header, a node could still be waiting for a leader when the client gives up. The client would then not
//! know whether its write was applied, even though the node could have told it.

use std::time::Duration;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use kv_api::protocol::TIMEOUT_HEADER;
use tokio::time::Instant;

use super::headers::number;

tokio::task_local! {
    /// When the client of the current request gives up.
    static DEADLINE: Instant;
}

/// Middleware that notes the client's deadline for [`limit`].
pub(super) async fn read(request: Request, next: Next) -> Response {
    let timeout_ms = match number(request.headers(), TIMEOUT_HEADER) {
        Ok(timeout_ms) => timeout_ms,
        Err(error) => return error.into_response(),
    };
    // A deadline beyond the range of the clock counts as no deadline.
    match timeout_ms.and_then(|millis| Instant::now().checked_add(Duration::from_millis(millis))) {
        Some(deadline) => DEADLINE.scope(deadline, next.run(request)).await,
        None => next.run(request).await,
    }
}

/// Returns `timeout`, or the time left until the client gives up if that is shorter.
pub(super) fn limit(timeout: Duration) -> Duration {
    let left = DEADLINE.try_with(|deadline| deadline.saturating_duration_since(Instant::now()));
    left.map_or(timeout, |left| left.min(timeout))
}
