//! Shares one read barrier among all waiting reads, so that the engine's thread gets one request instead of hundreds.
//!
//! A read never joins a barrier that has begun, because that barrier may miss a write which was acknowledged since.

use std::sync::Arc;

use kv_api::protocol::Consistency;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Backend;
use crate::error::Error;

const WAITING_MAX: usize = 65_536;

type Waiter = oneshot::Sender<Result<(), Error>>;

/// The reads that wait for the next barrier, or `None` while no task runs barriers.
#[derive(Default)]
pub(super) struct SharedBarrier(Mutex<Option<Vec<Waiter>>>);

impl SharedBarrier {
    /// Adds a read. Returns whether the caller must start the task.
    fn join(&self, waiter: Waiter) -> Result<bool, Error> {
        let mut state = self.0.lock();
        let is_first = state.is_none();
        let waiting = state.get_or_insert_default();
        if waiting.len() == WAITING_MAX {
            return Err(Error::Busy("too many reads wait for a quorum; retry later"));
        }
        waiting.push(waiter);
        Ok(is_first)
    }

    /// Takes the waiting reads. If there are none, the task must end.
    fn take(&self) -> Option<Vec<Waiter>> {
        let mut state = self.0.lock();
        let waiting = state.take().filter(|waiting| !waiting.is_empty())?;
        *state = Some(Vec::new());
        Some(waiting)
    }
}

impl Backend {
    /// Waits until this node has applied every write that was acknowledged before the call. Returns within two request
    /// timeouts.
    pub(crate) async fn shared_barrier(self: &Arc<Self>) -> Result<(), Error> {
        let (waiter, outcome) = oneshot::channel();
        if self.shared_barrier.join(waiter)? {
            // The barrier has its own task, because the other reads need it even if this client leaves.
            tokio::spawn(self.clone().run_barriers());
        }
        outcome.await.unwrap_or_else(|_| Err(Error::stopping()))
    }

    async fn run_barriers(self: Arc<Self>) {
        while let Some(waiting) = self.shared_barrier.take() {
            let outcome = self.barrier(Consistency::Linearizable, self.settings.request_timeout).await;
            for waiter in waiting {
                // The client may be gone.
                let _ = waiter.send(outcome.clone());
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use futures_util::future::try_join_all;

    use crate::testing::FakeLog;

    #[tokio::test(start_paused = true)]
    async fn reads_share_a_barrier_that_begins_after_their_arrival() {
        let log = FakeLog::alone();
        let service = log.service();
        let reads = || try_join_all((0..10).map(|_| service.read().shared_barrier()));
        *log.barrier_delay.lock() = Duration::from_secs(2);
        let late_reads = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            reads().await
        };
        tokio::try_join!(reads(), late_reads).unwrap();
        assert_eq!(log.barriers.load(Ordering::Relaxed), 2);
    }
}
