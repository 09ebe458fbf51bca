//! The wall clock, and what the kernel knows about its error. In a simulation, all nodes have the same exact clock.

#[cfg(target_os = "linux")]
use std::ffi::{c_int, c_long};
use std::time::{Duration, SystemTime};

use crate::environment;

/// Returns the time since the Unix epoch, or zero if the clock is set before it. The clock may jump in either direction.
pub fn since_epoch() -> Duration {
    let read = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    environment::current().map_or_else(read, |environment| environment.since_boot())
}

/// Returns the kernel's bound on the difference between the wall clock and the true time. chrony and ntpd set the bound, and
/// the kernel adds 0.5 ms for each second since then.
///
/// Returns `None` if no daemon provides a bound, as with systemd-timesyncd, around a leap second, and on other systems than
/// Linux.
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
    // The state `TIME_ERROR` only repeats flags.
    let is_readable = matches!(state, libc::TIME_OK | libc::TIME_ERROR);
    is_readable.then(|| provided_bound(timex.status, timex.maxerror, timex.esterror, timex.offset))?
}

/// Returns the bound in the fields of `adjtimex`, if a daemon has computed it.
///
/// Some daemons write zero into `maxerror` only to keep the kernel from calling the clock unsynchronised. A daemon that knows
/// its error also reports an estimate, which lies within the bound.
#[cfg(target_os = "linux")]
fn provided_bound(status: c_int, error_max_us: c_long, estimate_us: c_long, offset: c_long) -> Option<Duration> {
    /// The value of `maxerror` when there is no bound.
    const UNBOUNDED_US: c_long = 16_000_000;
    let has = |flags: c_int| status & flags != 0;
    // ntpd and systemd-timesyncd use the kernel's loop, and only ntpd estimates its error. chrony has a loop of its own. Its
    // estimate can round to zero, and it clears `STA_UNSYNC` only with `rtcsync`.
    let is_computed = !has(libc::STA_PLL) || (estimate_us > 0 && !has(libc::STA_UNSYNC));
    let is_bound = (estimate_us..UNBOUNDED_US).contains(&error_max_us);
    let is_steady = !has(libc::STA_INS | libc::STA_DEL | libc::STA_CLOCKERR);
    // The kernel's loop has yet to correct this offset, which the bound does not include.
    let unit = if has(libc::STA_NANO) { Duration::from_nanos } else { Duration::from_micros };
    let bound = Duration::from_micros(error_max_us.try_into().ok()?) + unit(offset.abs().try_into().ok()?);
    (is_computed && is_bound && is_steady).then_some(bound)
}

#[cfg(not(target_os = "linux"))]
fn ask_kernel() -> Option<Duration> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use libc::{STA_INS, STA_NANO, STA_PLL, STA_UNSYNC};

    use super::*;

    #[test]
    fn only_a_bound_that_a_daemon_has_computed_is_trusted() {
        for (daemon, (status, error_max_us, estimate_us, offset), expected_us) in [
            ("none", (STA_UNSYNC, 16_000_000, 16_000_000, 0), None),
            ("systemd-timesyncd", (STA_PLL | STA_NANO, 500, 0, 0), None),
            ("one that writes only a zero", (0, 500, 16_000_000, 0), None),
            ("chrony", (0, 900, 40, 0), Some(900)),
            ("chrony without rtcsync", (STA_UNSYNC, 900, 40, 0), Some(900)),
            ("chrony with a reference clock", (STA_UNSYNC, 3, 0, 0), Some(3)),
            ("chrony before a leap second", (STA_INS, 900, 40, 0), None),
            ("ntpd at its start", (STA_PLL | STA_UNSYNC, 16, 16, 0), None),
            ("ntpd", (STA_PLL | STA_NANO, 9000, 400, -70_000_000), Some(79_000)),
        ] {
            let expected = expected_us.map(Duration::from_micros);
            assert_eq!(provided_bound(status, error_max_us, estimate_us, offset), expected, "{daemon}");
        }
    }
}
