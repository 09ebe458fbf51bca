//! Decides how often the log time must advance, so that sessions and leases expire on time.

use std::time::Duration;

/// How often the log time advances within the shortest time to live.
///
/// While the leader is paused or missing, no client can renew its session. Afterwards, the log time resumes at most two
/// ticks later (`engine_core::log_ticker`), which is a quarter of the time to live. Clients renew a session three
/// times per time to live, so a live session still has 1 - 1/3 - 1/4 = 5/12 of its time left, and its client can renew
/// it in time.
const TICKS_PER_TTL: u64 = 8;
/// The interval for the shortest time to live. The sessions and leases of a removed user get it too.
const TICK_INTERVAL_MIN_MS: u64 = super::SESSION_TTL_MS_MIN / TICKS_PER_TTL;
const TICK_INTERVAL_MAX_MS: u64 = 1_000;

/// Returns how often the log needs a tick for this time to live.
pub(crate) fn tick_interval(ttl_ms: u64) -> Duration {
    Duration::from_millis((ttl_ms / TICKS_PER_TTL).clamp(TICK_INTERVAL_MIN_MS, TICK_INTERVAL_MAX_MS))
}
