//! Starts the threads of a replica so that their failures are reported, and ends them in order when the replica stops.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use std::time::Duration;

use consensus_api::{LogIndex, Transport};
use runtime::worker;
use tokio::sync::{oneshot, watch};

use crate::applier::ApplierJob;
use crate::clock;
use crate::completions::{Completion, Completions};
use crate::digest_worker::DigestReply;
use crate::error::{FatalError, catch_panic};
use crate::handle::SHUT_DOWN;
use crate::pending::Pending;
use crate::transfer_task::TransferTask;
use crate::watchdog::Watchdog;

/// How long a stop waits for one batch or job of the state machine. The final flush has no limit, since its duration
/// grows with the state.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);

/// A worker thread.
pub(crate) struct Worker {
    name: &'static str,
    outcome: worker::Receiver<Result<(), FatalError>>,
}

impl Worker {
    /// Waits until the thread has ended. The error says why the replica must stop.
    async fn join(self) -> Result<(), FatalError> {
        self.outcome.recv().await.unwrap_or(Err(FatalError::WorkerEnded { worker: self.name }))
    }
}

/// Stops the threads that need a message to exit. The other threads exit when their channel closes.
pub(crate) struct Shutdown {
    pub(crate) jobs: worker::Sender<ApplierJob>,
    pub(crate) tasks: worker::SyncSender<TransferTask>,
    pub(crate) digests: worker::SyncSender<Option<DigestReply>>,
    pub(crate) is_stopping: Arc<AtomicBool>,
    pub(crate) watchdog: Arc<Watchdog>,
    /// The applied index.
    pub(crate) applied: Arc<AtomicU64>,
}

impl Shutdown {
    /// Tells the threads to exit. Blocks while a queue is full.
    async fn run(self) {
        self.is_stopping.store(true, Ordering::Release);
        // The threads may have ended already.
        let _ = self.jobs.send(ApplierJob::Finish);
        let _ = self.tasks.send(TransferTask::Finish).await;
        let _ = self.digests.send(None).await;
    }

    /// Ends the workers, and returns the first error of a worker. Gives up if the state machine hangs.
    async fn join(self, workers: Vec<Worker>) -> Result<(), FatalError> {
        let (watchdog, applied) = (self.watchdog.clone(), self.applied.clone());
        watchdog.stop.set(Some(clock::now()));
        let (sender, mut joined) = oneshot::channel();
        // A runtime waits for its own blocking threads when it is dropped, so a hung worker would keep the process alive.
        let joining = worker::spawn("shutdown", async move || {
            self.run().await;
            let mut outcome = Ok(());
            for worker in workers {
                outcome = outcome.and(worker.join().await);
            }
            let _ = sender.send(outcome);
        });
        let ended = FatalError::WorkerEnded { worker: "shutdown" };
        joining.map_err(|_| ended.clone())?;
        loop {
            match runtime::time::timeout(HANG_TIMEOUT, &mut joined).await {
                Ok(outcome) => return outcome.unwrap_or(Err(ended)),
                Err(_) if watchdog.stalls().applier < HANG_TIMEOUT => {}
                Err(_) => return Err(FatalError::MachineHangs { applied: LogIndex(applied.load(Ordering::Acquire)) }),
            }
        }
    }
}

/// Starts a thread. The driver learns at once when it ends, even by a panic.
pub(crate) fn thread(
    worker: &'static str,
    completions: &Completions,
    work: impl AsyncFnOnce() -> Result<(), FatalError> + Send + 'static,
) -> Result<Worker, std::io::Error> {
    let completions = completions.clone();
    let outcome = worker::spawn(worker, async move || {
        let _guard = ExitGuard { worker, completions: completions.clone() };
        let mut work = std::pin::pin!(work());
        let panicked = |message| Poll::Ready(Err(FatalError::WorkerPanicked { worker, message }));
        let outcome = poll_fn(|context| catch_panic(|| work.as_mut().poll(context)).unwrap_or_else(panicked)).await;
        if let Err(reason) = &outcome {
            completions.send(Completion::Fatal(reason.clone()));
        }
        outcome
    })?;
    Ok(Worker { name: worker, outcome })
}

/// Reports on drop that a worker has exited. After a normal shutdown nothing receives the report, and after an error
/// the worker has already reported the cause.
pub(crate) struct ExitGuard {
    pub(crate) worker: &'static str,
    pub(crate) completions: Completions,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.completions.send(Completion::Fatal(FatalError::WorkerEnded { worker: self.worker }));
    }
}

/// Waits for the engine's task to exit, then shuts the rest down in order: applies and flushes committed entries, fails
/// pending requests, and closes the transport.
pub(crate) async fn supervise(
    driver: runtime::task::JoinHandle<Result<(), FatalError>>,
    transport: Arc<dyn Transport>,
    workers: Vec<Worker>,
    shutdown: Shutdown,
    pending: Arc<Pending>,
    stopped: watch::Sender<Option<Result<(), FatalError>>>,
    receiver_task: runtime::task::JoinHandle<()>,
) {
    let outcome = driver.await.unwrap_or_else(|panic| Err(FatalError::EnginePanicked { message: panic.to_string() }));
    // The driver has exited, so this is the only place that can report a thread's error.
    let outcome = outcome.and(shutdown.join(workers).await);
    match &outcome {
        Ok(()) => tracing::info!("replica stopped"),
        Err(reason) => tracing::error!(%reason, "replica stopped"),
    }
    pending.stop(&outcome.as_ref().map_or_else(FatalError::to_string, |()| SHUT_DOWN.into()));
    transport.close().await;
    receiver_task.abort();
    stopped.send_replace(Some(outcome));
}
