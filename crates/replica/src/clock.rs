//! The clocks that the driver passes to the engine.

use std::time::Duration;

use consensus_api::{Input, MonoTime, WallTime};

/// How long the kernel's bound on the wall clock's error is reused, and by how much that bound grows meanwhile.
const ERROR_LIFETIME: Duration = Duration::from_millis(100);
const ERROR_GROWTH: Duration = Duration::from_micros(50);
/// If the two clocks are read further apart, the thread was interrupted. The engine would take that for a jump of the clock.
const READING_TIME_MAX: Duration = Duration::from_micros(100);
const READING_ATTEMPTS: usize = 4;

/// Reads a clock that advances while the operating system is suspended: after a suspension, a leader must
/// see that its election timeout has passed. A hypervisor can stop this clock, so leases (`engine_core::lease`) are not
/// safe on a virtual machine that may be paused.
pub fn now() -> MonoTime {
    MonoTime::default() + runtime::time::since_boot()
}

/// Reads the wall clock for an engine with local reads.
#[derive(Default)]
pub(crate) struct WallClockReader {
    error_max: Option<Duration>,
    error_expires_at: MonoTime,
}

impl WallClockReader {
    /// Returns the monotonic time, and the reading of the wall clock at that time.
    pub(crate) fn read<M>(&mut self) -> (MonoTime, Input<M>) {
        let read_both = || (now(), runtime::time::since_epoch());
        let mut attempts = std::iter::repeat_with(read_both).take(READING_ATTEMPTS);
        let (at, since_epoch) = attempts.find(|(at, _)| now().since(*at) <= READING_TIME_MAX).unwrap_or_else(read_both);
        if at >= self.error_expires_at {
            self.error_max = runtime::time::wall_clock_error_max().map(|error| error + ERROR_GROWTH);
            self.error_expires_at = at + ERROR_LIFETIME;
        }
        (at, Input::WallClock { time: WallTime::default() + since_epoch, error_max: self.error_max })
    }
}
