//! The wall clock, and what the kernel knows about its error. In a simulation, all nodes have the same exact clock.

use std::time::{Duration, SystemTime};

use crate::environment;

/// Returns the time since the Unix epoch, or zero if the clock is set before it. The clock may jump in either direction.
pub fn since_epoch() -> Duration {
    let read = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    environment::current().map_or_else(read, |environment| environment.since_boot())
}

/// Returns the kernel's bound on the difference between the wall clock and the true time. A time daemon such as chrony sets the
/// bound, and the kernel adds 0.5 ms for each second since then.
///
/// Returns `None` if no daemon synchronises the clock, around a leap second, and on other systems than Linux.
pub fn wall_clock_error_max() -> Option<Duration> {
    if environment::current().is_some() { Some(Duration::ZERO) } else { ask_kernel() }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither rustix nor nix wraps `adjtimex`")]
fn ask_kernel() -> Option<Duration> {
    // SAFETY: The struct has only integers, and the call writes only to it. With `modes` zero, the call changes no clock.
    let (state, timex) = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut timex), timex)
    };
    u64::try_from(timex.maxerror).ok().filter(|_| state == libc::TIME_OK).map(Duration::from_micros)
}

#[cfg(not(target_os = "linux"))]
fn ask_kernel() -> Option<Duration> {
    None
}
