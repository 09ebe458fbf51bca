//! Readings of the monotonic clocks.

use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use crate::environment;

/// A reading of the clock that timers use. It stands still while the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub(crate) std::time::Instant);

impl Instant {
    /// Reads the clock.
    pub fn now() -> Instant {
        Instant(environment::current().map_or_else(|| tokio::time::Instant::now().into_std(), |it| it.now()))
    }

    /// Returns the time since this instant, or zero if it is in the future.
    pub fn elapsed(&self) -> Duration {
        Instant::now() - *self
    }

    /// Returns the time since `earlier`, or zero if that instant is later.
    pub fn saturating_duration_since(&self, earlier: Instant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// Returns a later instant, or `None` beyond the range of the clock.
    pub fn checked_add(&self, duration: Duration) -> Option<Instant> {
        self.0.checked_add(duration).map(Instant)
    }

    /// Returns an earlier instant, or `None` beyond the range of the clock.
    pub fn checked_sub(&self, duration: Duration) -> Option<Instant> {
        self.0.checked_sub(duration).map(Instant)
    }
}

impl From<std::time::Instant> for Instant {
    fn from(instant: std::time::Instant) -> Instant {
        Instant(instant)
    }
}

impl From<Instant> for std::time::Instant {
    fn from(instant: Instant) -> std::time::Instant {
        instant.0
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, duration: Duration) -> Instant {
        Instant(self.0 - duration)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

/// Reads a clock that also advances while the operating system is suspended. A hypervisor can stop it.
///
/// # Panics
/// Panics on WebAssembly, which has no clock.
pub fn since_boot() -> Duration {
    environment::current().map_or_else(read_boot_clock, |environment| environment.since_boot())
}

#[cfg(not(target_family = "wasm"))]
fn read_boot_clock() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(not(target_vendor = "apple"))]
    let reading = clock_gettime(ClockId::Boottime);
    // Unlike on Linux, this clock includes the time asleep.
    #[cfg(target_vendor = "apple")]
    let reading = clock_gettime(ClockId::Monotonic);
    // The kernel returns no negative values.
    Duration::try_from(reading).unwrap_or_default()
}

#[cfg(target_family = "wasm")]
fn read_boot_clock() -> Duration {
    panic!("WebAssembly has no clock; run the engine in the simulator instead of the driver")
}
