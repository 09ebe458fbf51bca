//! A timer for delays below a millisecond.
//!
//! Tokio's timers have a resolution of a millisecond. On Linux this timer uses a `timerfd`. On other systems, or if no
//! `timerfd` can be created, it falls back to Tokio's timers.

use std::time::Duration;

use super::{Instant, Sleep, sleep_until};
use crate::environment;

/// A timer with a resolution of microseconds on Linux. Only one task may wait on it at a time.
pub struct PreciseTimer {
    #[cfg(target_os = "linux")]
    timer: Option<kernel::TimerFd>,
}

impl PreciseTimer {
    /// Creates a timer. Must be called within a tokio runtime.
    pub fn in_runtime() -> PreciseTimer {
        PreciseTimer {
            #[cfg(target_os = "linux")]
            timer: environment::current().is_none().then(kernel::TimerFd::new).and_then(|created| {
                created
                    .inspect_err(|error| tracing::warn!(%error, "no timerfd; delays are only precise to 1 to 2 ms"))
                    .ok()
            }),
        }
    }

    /// Waits until `at`, and returns immediately if that time has passed. This method is cancel-safe.
    pub async fn wait_until(&self, at: Instant) {
        if environment::current().is_some() {
            return Sleep::in_virtual_time(at, at).await;
        }
        let left = at.saturating_duration_since(Instant::now());
        if left > Duration::ZERO && !self.wait(left).await {
            sleep_until(at).await;
        }
    }

    /// Waits for `left` on the `timerfd`. Returns false if there is no `timerfd` or the wait fails.
    #[cfg(target_os = "linux")]
    async fn wait(&self, left: Duration) -> bool {
        match &self.timer {
            Some(timer) => timer.wait(left).await.is_ok(),
            None => false,
        }
    }

    #[cfg(not(target_os = "linux"))]
    #[allow(clippy::unused_async)]
    async fn wait(&self, _left: Duration) -> bool {
        false
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    /// A `timerfd`, which becomes readable when it expires.
    pub(super) struct TimerFd(AsyncFd<OwnedFd>);

    impl TimerFd {
        pub(super) fn new() -> io::Result<TimerFd> {
            let file = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
            // `with_interest` is deprecated because some types can change their descriptor, which `OwnedFd` cannot. Its
            // replacement is unsafe.
            #[allow(deprecated)]
            AsyncFd::with_interest(file, Interest::READABLE).map(TimerFd)
        }

        /// Waits for `left`, which must not be zero: a `timerfd` that is set to zero never expires.
        pub(super) async fn wait(&self, left: Duration) -> io::Result<()> {
            let none = Timespec { tv_sec: 0, tv_nsec: 0 };
            let value = Timespec::try_from(left).map_err(io::Error::other)?;
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &Itimerspec { it_interval: none, it_value: value })?;
            // Readiness left by an earlier, cancelled wait is cleared by the first read, which fails with `WouldBlock`.
            self.0.async_io(Interest::READABLE, |file| Ok(rustix::io::read(file, &mut [0; 8])?)).await.map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_never_expires_early_even_after_a_cancelled_wait() {
        let timer = PreciseTimer::in_runtime();
        for cancelled_us in [0, 50, 5_000] {
            tokio::select! {
                biased;
                () = timer.wait_until(Instant::now() + Duration::from_micros(cancelled_us)) => {}
                () = tokio::task::yield_now() => {}
            }
            let at = Instant::now() + Duration::from_micros(300);
            timer.wait_until(at).await;
            assert!(Instant::now() >= at);
        }
        timer.wait_until(Instant::now()).await;
    }
}
