//! Time that the machine was suspended. Sessions expire during that time, but an [`Instant`](std::time::Instant) stands
//! still. A hypervisor that pauses the machine can stop both clocks; the client then learns of an expiry only from a node.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The total time suspended since boot: `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`, which an `Instant` reads.
pub(super) fn suspended() -> Duration {
    // Read in this order, a delay between the two readings only makes the result smaller.
    let booted = reading(ClockId::Boottime);
    booted.saturating_sub(reading(ClockId::Monotonic))
}

fn reading(clock: ClockId) -> Duration {
    let reading = clock_gettime(clock);
    // The kernel returns no negative values.
    let part = |part: i64| u64::try_from(part).unwrap_or(0);
    Duration::from_secs(part(reading.tv_sec)) + Duration::from_nanos(part(reading.tv_nsec))
}
