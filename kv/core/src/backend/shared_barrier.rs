//! Shares one read barrier among all waiting reads, so that the engine's thread gets one request instead of hundreds.
//!
//! A read never joins a barrier that has already started, because that barrier could miss a write that was acknowledged
//! after its start.

use std::sync::Arc;
use std::time::Duration;

use kv_api::protocol::Consistency;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Backend;
use crate::error::Error;
use crate::limit::Limit;

const WAITING_MAX: usize = 65_536;

type Waiter = oneshot::Sender<Result<(), Error>>;

pub(crate) struct SharedBarrier {
    backend: Arc<Backend>,
    timeout: Duration,
    /// The reads that wait for the next barrier, or `None` while no task runs barriers.
    waiting: Mutex<Option<Vec<Waiter>>>,
}

impl SharedBarrier {
    pub(crate) fn new(backend: Arc<Backend>, timeout: Duration) -> Arc<SharedBarrier> {
        Arc::new(SharedBarrier { backend, timeout, waiting: Mutex::default() })
    }

    /// Waits until this node has applied every write that was acknowledged before the call. Returns within two
    /// timeouts.
    pub(crate) async fn pass(self: &Arc<Self>) -> Result<(), Error> {
        let (waiter, outcome) = oneshot::channel();
        if self.join(waiter)? {
            // The barrier has its own task, because the other reads need it even if this client leaves.
            tokio::spawn(Task { shared: self.clone(), has_ended: false }.run());
        }
        outcome.await.unwrap_or_else(|_| Err(Error::stopping()))
    }

    /// Queues a read for the next barrier. Returns whether the caller must start the task that runs barriers.
    fn join(&self, waiter: Waiter) -> Result<bool, Error> {
        let mut state = self.waiting.lock();
        let is_first = state.is_none();
        let waiting = state.get_or_insert_default();
        if waiting.len() == WAITING_MAX {
            Limit::Reads.report();
            return Err(Error::Busy("too many reads wait for a quorum; retry later"));
        }
        waiting.push(waiter);
        Ok(is_first)
    }
}

/// Runs barriers until no read waits.
struct Task {
    shared: Arc<SharedBarrier>,
    has_ended: bool,
}

impl Task {
    async fn run(mut self) {
        while let Some(waiting) = self.take_waiting() {
            let outcome = self.shared.backend.barrier(Consistency::Linearizable, self.shared.timeout).await;
            for waiter in waiting {
                // The client may be gone.
                let _ = waiter.send(outcome.clone());
            }
        }
    }

    fn take_waiting(&mut self) -> Option<Vec<Waiter>> {
        let mut state = self.shared.waiting.lock();
        let waiting = state.take().filter(|waiting| !waiting.is_empty());
        self.has_ended = waiting.is_none();
        *state = waiting.is_some().then(Vec::new);
        waiting
    }
}

impl Drop for Task {
    /// Fails the waiting reads if the task is cancelled, so that the next read starts a new task. This happens when one
    /// front end's runtime stops before the others.
    fn drop(&mut self) {
        if !self.has_ended {
            self.shared.waiting.lock().take();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use futures_util::FutureExt;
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

    #[test]
    fn reads_go_on_after_the_runtime_of_an_earlier_read_has_stopped() {
        let service = FakeLog::alone().service();
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let reads = || async { (service.read().shared_barrier().await, service.read().leases().await) };
        runtime().block_on(async {
            assert!(service.read().shared_barrier().now_or_never().is_none());
            assert!(service.read().leases().now_or_never().is_none());
        });
        let outcome = runtime().block_on(async { tokio::time::timeout(Duration::from_secs(20), reads()).await });
        assert_eq!(outcome.unwrap(), (Ok(()), Ok(Vec::new())));
    }
}
