//! Measures how long the machine was suspended. Sessions keep aging during a suspend, but [`Instant`] does not
//! advance. A hypervisor that pauses the machine can stop both clocks; the client then learns of an expiry only from a
//! node.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The clock that advances during a suspend.
#[cfg(not(target_vendor = "apple"))]
const SINCE_BOOT: ClockId = ClockId::Boottime;
#[cfg(target_vendor = "apple")]
const SINCE_BOOT: ClockId = ClockId::Monotonic;

/// Returns the total time suspended since the first call.
pub(super) fn suspended() -> Duration {
    // With the clocks read in these orders, a delay between two readings can only make the result smaller.
    static FIRST: LazyLock<(Instant, Duration)> = LazyLock::new(|| (Instant::now(), since_boot()));
    let (first_instant, first_since_boot) = *FIRST;
    since_boot().saturating_sub(first_since_boot).saturating_sub(first_instant.elapsed())
}

fn since_boot() -> Duration {
    // The kernel returns no negative values.
    Duration::try_from(clock_gettime(SINCE_BOOT)).unwrap_or_default()
}
