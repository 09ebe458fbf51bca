//! How long both clients rely on a session.
//!
//! A node expires no session before its TTL has passed on that node's monotonic clock since the renewal was *sent*. That clock
//! may run 1 % faster than the client's, so the client gives the session up a little earlier.

use std::time::Duration;

/// The number of renewals per TTL.
pub(crate) const RENEWALS_PER_TTL: u32 = 3;
/// The largest difference between the rates of a node's clock and the client's clock, in percent.
const CLOCK_DRIFT_PERCENT_MAX: u32 = 1;

/// Returns how long a session lives at least after its renewal was sent, by the client's clock.
pub(crate) fn lifetime_min(ttl: Duration) -> Duration {
    ttl / (100 + CLOCK_DRIFT_PERCENT_MAX) * 100
}
