//! Shares one read barrier among all waiting reads, so that the engine's thread gets one request instead of hundreds.
//!
//! A read never joins a barrier that has already started, because that barrier could miss a write that was acknowledged
//! after its start.

use std::sync::Arc;
use std::time::Duration;

use kv_api::protocol::Consistency;
use parking_lot::Mutex;
use replica::throttle::Throttle;
use tokio::sync::{Semaphore, oneshot};

use super::Backend;
use crate::error::Error;
use crate::limit::Limit;

/// The maximum number of reads that wait for a barrier, whether it has started or not.
pub const READS_MAX: usize = 65_536;

struct Waiter {
    timeout: Duration,
    outcome: oneshot::Sender<Result<(), Error>>,
}

pub(crate) struct SharedBarrier {
    backend: Arc<Backend>,
    consistency: Consistency,
    throttle: Throttle,
    slots: Semaphore,
    /// The reads that wait for the next barrier. While this list is not empty, one task is about to take it.
    waiting: Mutex<Vec<Waiter>>,
}

impl SharedBarrier {
    pub(crate) fn new(backend: Arc<Backend>, consistency: Consistency) -> Arc<SharedBarrier> {
        let (throttle, slots) = (Throttle::new(1), Semaphore::new(READS_MAX));
        Arc::new(SharedBarrier { backend, consistency, throttle, slots, waiting: Mutex::default() })
    }

    /// Waits until a following read has this barrier's consistency. A barrier has the longest timeout of its reads.
    pub(crate) async fn pass(self: &Arc<Self>, timeout: Duration) -> Result<(), Error> {
        let Ok(_slot) = self.slots.try_acquire() else {
            Limit::Reads.report();
            return Err(Error::Busy("too many reads wait for a quorum; retry in a second"));
        };
        let (outcome, passed) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push(Waiter { timeout, outcome });
            waiting.len() == 1
        };
        if is_first {
            // The barrier has its own task, because the other reads need it even if this client leaves.
            runtime::spawn(Task { shared: self.clone(), has_started: false }.run());
        }
        passed.await.unwrap_or_else(|_| Err(Error::stopping()))
    }

    fn take_waiting(&self) -> Vec<Waiter> {
        std::mem::take(&mut *self.waiting.lock())
    }
}

/// Runs one barrier.
struct Task {
    shared: Arc<SharedBarrier>,
    has_started: bool,
}

impl Task {
    async fn run(mut self) {
        let _started = self.shared.throttle.start().await;
        self.has_started = true;
        let waiting = self.shared.take_waiting();
        let Some(timeout) = waiting.iter().map(|waiter| waiter.timeout).max() else { return };
        let outcome = self.shared.backend.barrier(self.shared.consistency, timeout).await;
        for waiter in waiting {
            // The client may be gone.
            let _ = waiter.outcome.send(outcome.clone());
        }
    }
}

impl Drop for Task {
    /// Fails the waiting reads if the task is cancelled, so that the next read starts a new task. This happens when one
    /// front end's runtime stops before the others.
    fn drop(&mut self) {
        if !self.has_started {
            self.shared.take_waiting();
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
        *log.barrier_delay.lock() = Duration::from_millis(3);
        let late_reads = async {
            runtime::time::sleep(Duration::from_millis(1)).await;
            reads().await
        };
        tokio::try_join!(reads(), late_reads).unwrap();
        assert_eq!(log.barriers.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_barrier_does_not_delay_a_later_read() {
        let (log, began) = (FakeLog::alone(), runtime::time::Instant::now());
        let service = log.service();
        *log.barrier_delay.lock() = Duration::from_secs(2);
        let late_read = async {
            runtime::time::sleep(Duration::from_secs(1)).await;
            service.read().shared_barrier().await
        };
        tokio::try_join!(service.read().shared_barrier(), late_read).unwrap();
        assert_eq!((log.barriers.load(Ordering::Relaxed), began.elapsed()), (2, Duration::from_secs(3)));
    }

    #[test]
    fn reads_go_on_after_the_runtime_of_an_earlier_read_has_stopped() {
        let service = FakeLog::alone().service();
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let reads = || async {
            (
                service.read().shared_barrier().await,
                service.read().leases(&crate::testing::anonymous()).await.map(|(ids, _)| ids),
            )
        };
        runtime().block_on(async {
            assert!(service.read().shared_barrier().now_or_never().is_none());
            assert!(service.read().leases(&crate::testing::anonymous()).now_or_never().is_none());
        });
        let outcome = runtime().block_on(async { runtime::time::timeout(Duration::from_secs(20), reads()).await });
        assert_eq!(outcome.unwrap(), (Ok(()), Ok(Vec::new())));
    }
}
