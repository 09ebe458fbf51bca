//! Runs reads on blocking threads, because they may wait for the disk or for a large revision to be applied.
//!
//! Most single-key reads take less time than waking another thread, so queued reads are sent to the thread in batches.

use std::collections::VecDeque;
use std::sync::Arc;

use kv_machine::KvReader;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::limit::Limit;

/// The maximum number of reads that wait for the disk.
pub const WAITING_MAX: usize = 65_536;
/// The maximum number of batches in progress. Each batch occupies a thread, and its results may take megabytes.
pub(super) const WORKERS_MAX: usize = 4;

/// A queued read. It returns a function that delivers its result. The worker calls these functions back on the runtime,
/// so the whole batch costs one cross-thread wake-up.
type Read = Box<dyn FnOnce(&KvReader) -> Box<dyn FnOnce() + Send> + Send>;

pub(super) struct ReadQueue(Arc<Shared>);

struct Shared {
    kv: KvReader,
    batch_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Read>,
    workers: usize,
}

impl ReadQueue {
    pub(super) fn new(kv: KvReader, batch_max: usize) -> ReadQueue {
        ReadQueue(Arc::new(Shared { kv, batch_max, state: Mutex::default() }))
    }

    /// Runs a read. If the future is dropped before the read begins, the read is skipped.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        read: impl FnOnce(&KvReader) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (sender, result) = oneshot::channel();
        self.push(Box::new(move |kv| {
            let result = (!sender.is_closed()).then(|| read(kv));
            // The client may be gone.
            Box::new(move || drop(result.map(|result| sender.send(result))))
        }))?;
        result.await.map_err(|_| Error::stopping())
    }

    fn push(&self, read: Read) -> Result<(), Error> {
        let mut state = self.0.state.lock();
        if state.waiting.len() == WAITING_MAX {
            Limit::Reads.report();
            return Err(Error::Busy("too many reads wait for the disk; retry in a second"));
        }
        let begins_batch = state.waiting.len().is_multiple_of(self.0.batch_max);
        state.waiting.push_back(read);
        if begins_batch && state.workers < WORKERS_MAX {
            state.workers += 1;
            drop(state);
            runtime::spawn(Worker { shared: self.0.clone(), has_ended: false }.run());
        }
        Ok(())
    }
}

/// Runs batches until no read waits.
struct Worker {
    shared: Arc<Shared>,
    has_ended: bool,
}

impl Worker {
    async fn run(mut self) {
        while let Some(batch) = self.next_batch() {
            let shared = self.shared.clone();
            let reading =
                runtime::task::spawn_blocking(move || batch.into_iter().map(|read| read(&shared.kv)).collect());
            // The task fails only if the node stops.
            let deliveries: Vec<_> = reading.await.unwrap_or_default();
            deliveries.into_iter().for_each(|deliver| deliver());
        }
    }

    fn next_batch(&mut self) -> Option<Vec<Read>> {
        let mut state = self.shared.state.lock();
        let count = state.waiting.len().min(self.shared.batch_max);
        self.has_ended = count == 0;
        state.workers -= usize::from(self.has_ended);
        (count > 0).then(|| state.waiting.drain(..count).collect())
    }
}

impl Drop for Worker {
    /// Fails the queued reads if the last worker is cancelled. This happens when one front end's runtime stops before
    /// the others.
    fn drop(&mut self) {
        if !self.has_ended {
            let mut state = self.shared.state.lock();
            state.workers -= 1;
            if state.workers == 0 {
                state.waiting.clear();
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::try_join_all;

    use super::*;
    use crate::testing::FakeLog;

    #[tokio::test]
    async fn each_read_of_several_batches_gets_its_own_result() {
        let queue = ReadQueue::new(FakeLog::alone().kv.clone(), 8);
        for count in [1, WORKERS_MAX * 8 + 1, 1] {
            let results = try_join_all((0..count).map(|number| queue.run(move |_| number))).await.unwrap();
            assert_eq!(results, Vec::from_iter(0..count));
        }
    }

    #[tokio::test]
    async fn a_cancelled_read_is_skipped() {
        let (queue, ran) = (ReadQueue::new(FakeLog::alone().kv.clone(), 8), Arc::new(Mutex::new(Vec::new())));
        let read = |name| {
            let ran = ran.clone();
            queue.run(move |_| ran.lock().push(name))
        };
        assert!(read("cancelled").now_or_never().is_none());
        read("awaited").await.unwrap();
        assert_eq!(*ran.lock(), ["awaited"]);
    }
}
