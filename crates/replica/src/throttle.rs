//! Decides how long requests wait for each other, so that they can share an entry or a read barrier.
//!
//! A batch starts at once while few batches are in progress. Otherwise it waits for one of them to finish, and collects
//! requests meanwhile. But it never starts later than [`WAIT_MAX`] after the previous batch. So a slow or lost batch
//! does not hold up later requests, and over a long round trip a light load does not wait at all.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::time::{Instant, timeout_at};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum time between the starts of two batches while requests wait.
pub const WAIT_MAX: Duration = Duration::from_millis(5);

/// The number of proposals in progress at which further commands wait.
pub const PROPOSAL_PERMITS: usize = 2;
/// The maximum difference between the deadlines of commands that share an entry. The earliest deadline counts.
pub const DEADLINE_SPREAD_MAX: Duration = Duration::from_millis(10);

/// Paces the batches of one queue.
pub struct Throttle {
    /// One permit for each batch that may be in progress before further batches wait.
    pub permits: Semaphore,
    permits_max: usize,
    last_start: Mutex<Instant>,
}

/// A batch in progress. Drop it when the batch has finished.
pub struct Started<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

impl Throttle {
    /// Creates a throttle that lets this many batches start without a wait.
    pub fn new(permits: usize) -> Throttle {
        Throttle { permits: Semaphore::new(permits), permits_max: permits, last_start: Mutex::new(Instant::now()) }
    }

    /// Starts a batch if no other batch holds a permit. Otherwise more requests are likely to follow, and a single
    /// request should not take the next permit from them.
    pub fn try_start(&self) -> Option<Started<'_>> {
        if self.permits.available_permits() < self.permits_max {
            return None;
        }
        self.permits.try_acquire().ok().map(|permit| self.started(Some(permit)))
    }

    /// Waits until a batch may start.
    pub async fn start(&self) -> Started<'_> {
        let due = *self.last_start.lock() + WAIT_MAX;
        let permit = match self.permits.try_acquire() {
            Ok(permit) => Some(permit),
            // Even a timer that is due waits for the next millisecond.
            Err(_) if due <= Instant::now() => None,
            Err(_) => timeout_at(due, self.permits.acquire()).await.ok().and_then(Result::ok),
        };
        self.started(permit)
    }

    fn started<'a>(&self, permit: Option<SemaphorePermit<'a>>) -> Started<'a> {
        *self.last_start.lock() = Instant::now();
        Started { _permit: permit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn without_a_permit_a_batch_waits_only_if_another_has_just_started() {
        let throttle = Throttle::new(1);
        let (began, _slow) = (Instant::now(), throttle.try_start());
        assert!(throttle.try_start().is_none());
        throttle.start().await;
        assert_eq!(began.elapsed(), WAIT_MAX);
        runtime::time::sleep(WAIT_MAX).await;
        throttle.start().await;
        assert_eq!(began.elapsed(), 2 * WAIT_MAX);
    }
}
