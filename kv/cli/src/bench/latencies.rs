//! Histograms of latencies, and what is recorded in them.

use std::time::Duration;

use hdrhistogram::Histogram;
use runtime::time::Instant;

/// An operation that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub(super) kind: &'static str,
    /// The time since the operation's intended start.
    pub(super) latency: Duration,
    /// The time since the operation was sent.
    pub(super) service: Duration,
    pub(super) at: Instant,
}

/// Latencies in microseconds, with three significant digits. The maximum is an hour.
pub(super) type Latencies = Histogram<u64>;

#[allow(clippy::expect_used)]
pub(super) fn latencies() -> Latencies {
    const HOUR_US: u64 = 3_600_000_000;
    Histogram::new_with_bounds(1, HOUR_US, 3).expect("these bounds are within those of the library")
}

/// Returns the latency that this share of the operations did not exceed.
pub(super) fn quantile_us(latencies: &Latencies, quantile: f64) -> u64 {
    latencies.value_at_quantile(quantile).min(latencies.max())
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
