//! Tracks the failed attempts of a request, and decides whether another attempt may help. See the table in
//! [`endpoints`](super::endpoints).

use std::time::Duration;

use runtime::time::Instant;

use super::call::{Call, Retry};
use crate::error::{HttpError, without_advice};
use crate::protocol::ErrorCode::{NoLeader, TransferFailed, UnknownOutcome, VersionMismatch};

/// How long to retry while no endpoint accepts a connection or reaches a quorum: the time that a node needs to restart.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The estimated time that a retry needs after a node has responded that it has no leader.
const WITHOUT_WAITING: Duration = Duration::from_millis(400);
/// The least time that must be left after the estimated end of another attempt. A response that took a millisecond says
/// nothing about the scheduling of the next.
const MARGIN_MIN: Duration = Duration::from_millis(50);

/// The failures of a request so far.
#[derive(Default)]
pub(super) struct Failures {
    /// The errors of the last round, with their endpoints.
    pub(super) tried: Vec<String>,
    /// The last error response from a node that could not serve the request.
    pub(super) rejection: Option<HttpError>,
    /// Why the outcome is unknown. It is set if a write may have been applied.
    pub(super) unknown_reason: Option<String>,
    /// Whether an endpoint failed to respond in time.
    pub(super) timed_out: bool,
    /// The number of attempts that were abandoned because their node was silent.
    pub(super) silent_nodes: u32,
    /// The time since which no endpoint has accepted a connection or reached a quorum.
    pub(super) unavailable_since: Option<Instant>,
    /// The expected duration of another attempt, estimated from the last response.
    took: Duration,
}

impl Failures {
    /// Returns the most informative error: an unknown outcome, else a node's rejection, else a timeout, else the
    /// unreachable endpoints.
    pub(super) fn into_error(self, call: &Call) -> HttpError {
        if let Some(reason) = self.unknown_reason {
            return HttpError::Unknown { reason };
        }
        match self.rejection {
            Some(rejection) => rejection,
            None if self.timed_out => HttpError::Timeout { waited_ms: millis(call.timeout) },
            None => HttpError::Unreachable { tried: self.tried.join("; ") },
        }
    }

    /// Records how long a node took to reject the request. A node without a leader waits for an election, but never
    /// longer than the client's timeout, so its next response arrives in time even if less time is left.
    pub(super) fn record_time(&mut self, error: &HttpError, took: Duration) {
        self.took = if error.code() == Some(NoLeader) { took.min(WITHOUT_WAITING) } else { took };
    }

    /// Returns whether another round can still succeed after `delay`.
    pub(super) fn can_retry(&self, delay: Duration, deadline: Instant) -> bool {
        let next = Instant::now() + delay;
        // Add a margin: a write that times out in flight has an unknown outcome.
        let in_time = next + self.took + MARGIN_MIN.max(self.took / 4) < deadline;
        let available = self.unavailable_since.is_none_or(|since| next - since < UNAVAILABLE_TIMEOUT);
        in_time && available
    }
}

/// Handles an error response. Returns the final error, or `None` to try the next endpoint.
pub(super) fn on_error_response(error: HttpError, retry: Retry, failures: &mut Failures) -> Option<HttpError> {
    let status = if let HttpError::Api { status, .. } = error { Some(status) } else { None };
    let is_unknown = status == Some(504) || error.code() == Some(UnknownOutcome);
    match retry {
        // The transfer was attempted. Another attempt would block writes again, so the caller decides.
        _ if error.code() == Some(TransferFailed) => return Some(error),
        Retry::Unsafe | Retry::Deduplicated if is_unknown => {
            return on_lost_response(without_advice(&error.to_string()).to_owned(), retry, failures);
        }
        _ if is_unknown || matches!(status, Some(307 | 503 | 429)) => failures.rejection = Some(error),
        _ if error.code() == Some(VersionMismatch) => return Some(error),
        // This response says nothing about an earlier copy, which may have been applied.
        _ => {
            return Some(match failures.unknown_reason.take() {
                Some(earlier) => {
                    let retry = without_advice(&error.to_string()).to_owned();
                    HttpError::Unknown { reason: format!("{earlier}, and a retry failed: {retry}") }
                }
                None => error,
            });
        }
    }
    None
}

/// Handles a lost response. Returns the final error, or `None` to try the next endpoint.
pub(super) fn on_lost_response(reason: String, retry: Retry, failures: &mut Failures) -> Option<HttpError> {
    match retry {
        Retry::Safe => failures.tried.push(reason),
        Retry::Unsafe => return Some(HttpError::Unknown { reason }),
        Retry::Deduplicated => failures.unknown_reason = Some(reason),
    }
    None
}

pub(super) fn millis(duration: Duration) -> u64 {
    // Round to the nearest millisecond, because the time to a deadline is a few microseconds less than the timeout.
    u64::try_from((duration + Duration::from_micros(500)).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_rejection_is_not_requested_again_just_before_the_deadline() {
        let failures = Failures { took: Duration::from_millis(1), ..Failures::default() };
        let can_retry = |left_ms| failures.can_retry(Duration::ZERO, Instant::now() + Duration::from_millis(left_ms));
        assert_eq!((can_retry(40), can_retry(60_000)), (false, true));
    }
}
