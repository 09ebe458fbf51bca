//! `Quorate-Timeout-Ms`: how long the client waits for the response.
//!
//! Without this header, a node could still be waiting for a leader when the client gives up. The client would then not
//! know whether its write was applied, even though the node could have told it.

use std::time::Duration;

use hyper::HeaderMap;
use kv_api::protocol::TIMEOUT_HEADER;
use runtime::time::Instant;

use super::errors::ApiError;
use super::headers::number;

tokio::task_local! {
    /// When the client of the current request gives up, if it has a deadline.
    static DEADLINE: Option<Instant>;
}

/// Returns the client's deadline, if it has sent one.
pub(super) fn parse(headers: &HeaderMap) -> Result<Option<Instant>, ApiError> {
    let timeout_ms = number(headers, TIMEOUT_HEADER)?;
    // A deadline beyond the range of the clock counts as no deadline.
    Ok(timeout_ms.and_then(|millis| Instant::now().checked_add(Duration::from_millis(millis))))
}

/// Makes the deadline known to [`limit`] while `handler` runs.
pub(super) fn scope<F: Future>(deadline: Option<Instant>, handler: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, handler)
}

/// Returns `timeout`, or the time left until the client gives up if that is shorter.
pub(super) fn limit(timeout: Duration) -> Duration {
    let deadline = DEADLINE.try_with(|deadline| *deadline).ok().flatten();
    deadline.map_or(timeout, |deadline| deadline.saturating_duration_since(Instant::now()).min(timeout))
}
