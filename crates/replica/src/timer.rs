//! A timer for a loop that waits often and rarely times out.
//!
//! A new `sleep` in each iteration enters and leaves tokio's timer wheel each time. This timer stays in the wheel, and
//! is moved only if it would fire too late, or has fired too early.

use std::pin::Pin;
use std::time::Duration;

use runtime::time::{Instant, Sleep, sleep};

pub(crate) struct Timer {
    sleep: Pin<Box<Sleep>>,
}

impl Timer {
    pub(crate) fn new() -> Timer {
        Timer { sleep: Box::pin(sleep(Duration::ZERO)) }
    }

    /// Waits for `duration`. This method is cancel-safe.
    pub(crate) async fn wait(&mut self, duration: Duration) {
        let due = Instant::now() + duration;
        if due < self.sleep.deadline() {
            self.sleep.as_mut().reset(due);
        }
        self.sleep.as_mut().await;
        if self.sleep.deadline() < due {
            self.sleep.as_mut().reset(due);
            self.sleep.as_mut().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_wait_does_not_depend_on_the_cancelled_wait_before_it() {
        let wanted = Duration::from_millis(20);
        for cancelled in [Duration::from_millis(5), Duration::from_secs(3600)] {
            let mut timer = Timer::new();
            let _ = timeout(Duration::from_millis(1), timer.wait(cancelled)).await;
            let began = Instant::now();
            assert!(timeout(Duration::from_secs(20), timer.wait(wanted)).await.is_ok(), "after {cancelled:?}");
            assert!(began.elapsed() >= wanted, "after {cancelled:?}");
        }
    }
}
