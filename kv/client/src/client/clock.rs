//! Measures how long the machine was suspended. Sessions keep aging during a suspend, but [`Instant`] does not
//! advance. A hypervisor that pauses the machine can stop both clocks; the client then learns of an expiry only from a
//! node.

use std::time::Duration;

use runtime::time::{Instant, since_boot};

/// Compares the two clocks.
pub(super) struct SuspendClock {
    first: (Instant, Duration),
    /// The total time that was reported.
    reported: Duration,
}

impl SuspendClock {
    pub(super) fn start() -> SuspendClock {
        SuspendClock { first: (Instant::now(), since_boot()), reported: Duration::ZERO }
    }

    /// Returns the time suspended since the last call.
    pub(super) fn take(&mut self) -> Duration {
        // With the clocks read in these orders, a delay between two readings can only make the result smaller.
        let total = since_boot().saturating_sub(self.first.1).saturating_sub(self.first.0.elapsed());
        let further = total.saturating_sub(self.reported);
        self.reported += further;
        further
    }
}
