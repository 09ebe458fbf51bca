//! `Quorate-Timeout-Ms`: how long the client waits for the response.
//!
//! Without this header, a node could still be waiting for a leader when the client gives up. The client would then not
//! know whether its write was applied, even though the node could have told it.

use std::time::Duration;

use hyper::HeaderMap;
use kv_api::protocol::TIMEOUT_HEADER;
pub(super) use kv_core::deadline::{limit, scope};
use runtime::time::Instant;

use super::errors::ApiError;
use super::headers::number;

/// Returns the client's deadline, if it has sent one.
pub(super) fn parse(headers: &HeaderMap) -> Result<Option<Instant>, ApiError> {
    let timeout_ms = number(headers, TIMEOUT_HEADER)?;
    // A deadline beyond the range of the clock counts as no deadline.
    Ok(timeout_ms.and_then(|millis| Instant::now().checked_add(Duration::from_millis(millis))))
}
