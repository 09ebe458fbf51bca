//! Decides how long requests wait for each other, so that they can share an entry or a read barrier.
//!
//! A batch starts at once while few batches are in progress. Otherwise it waits for one of them to finish, and collects
//! requests meanwhile. But one batch per [`WAIT_MAX`] may start in any case, and unused starts are saved. So a slow or lost
//! batch does not hold up later requests, and over a long round trip a light load does not wait at all.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::time::{Instant, timeout_at};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum time between the starts of two batches while requests wait.
pub const WAIT_MAX: Duration = Duration::from_millis(5);
/// The number of unused starts that are saved. Random arrivals at half of the rate rarely need more.
const SAVED_STARTS_MAX: u32 = 8;

/// Paces the batches of one queue.
pub struct Throttle {
    /// One permit for each batch that may be in progress before further batches wait.
    pub permits: Semaphore,
    permits_max: usize,
    /// When the next batch may start without a permit. Each start delays it, and it lies in the past while starts are saved.
    next_start: Mutex<Instant>,
}

/// A batch in progress. Drop it when the batch has finished.
pub struct Started<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

impl Throttle {
    /// Creates a throttle that lets this many batches start without a wait.
    pub fn new(permits: usize) -> Throttle {
        Throttle { permits: Semaphore::new(permits), permits_max: permits, next_start: Mutex::new(Instant::now()) }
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
        let due = *self.next_start.lock();
        let permit = match self.permits.try_acquire() {
            Ok(permit) => Some(permit),
            // Even a timer that is due waits for the next millisecond.
            Err(_) if due <= Instant::now() => None,
            Err(_) => timeout_at(due, self.permits.acquire()).await.ok().and_then(Result::ok),
        };
        self.started(permit)
    }

    /// Works like [`Throttle::start`]. If other batches are in progress, it then lets the thread poll its sockets, so that
    /// the requests which have arrived meanwhile join the batch.
    pub async fn start_with_arrived(&self) -> Started<'_> {
        if let Some(started) = self.try_start() {
            return started;
        }
        let started = self.start().await;
        tokio::task::yield_now().await;
        started
    }

    fn started<'a>(&self, permit: Option<SemaphorePermit<'a>>) -> Started<'a> {
        let (now, mut next_start) = (Instant::now(), self.next_start.lock());
        let saved = (now - *next_start).min(WAIT_MAX * SAVED_STARTS_MAX);
        *next_start = now + WAIT_MAX - saved;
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

    #[tokio::test(start_paused = true)]
    async fn after_a_quiet_time_a_few_batches_start_at_once() {
        let throttle = Throttle::new(0);
        runtime::time::sleep(100 * WAIT_MAX).await;
        let began = Instant::now();
        for start in 0..2 * SAVED_STARTS_MAX {
            throttle.start().await;
            assert_eq!(began.elapsed(), WAIT_MAX * start.saturating_sub(SAVED_STARTS_MAX));
        }
    }
}
