//! The applier applies committed entries in batches, replies to their proposers and installs snapshots.
//!
//! It has its own thread, because the state machine may block on the disk. There is a fast path: if the next entries
//! need no disk access and the thread is idle, the engine's task applies them itself
//! ([`try_apply`]). This saves a lone request two thread switches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, DigestTask, LogIndex, Record, SharedEntry, SnapshotId, SnapshotManifest, SnapshotStore,
    StateMachine, StoreError, Transport, WriteTask,
};
use parking_lot::Mutex;
use runtime::time::Instant;
use runtime::worker::{Receiver, Sender, SyncSender};

use crate::clock;
use crate::completions::{Completion, Completions};
use crate::consistency_check::{AppliedHash, batch_max};
use crate::counters::Counters;
use crate::early_reply::WantedReplies;
use crate::error::{FatalError, PartError, catch_panic, fatal};
use crate::pending::Pending;
use crate::pressure::Gauges;
use crate::transfer_task::TransferTask;
use crate::watchdog::{Iteration, Watchdog};

pub(crate) enum ApplierJob {
    Apply {
        /// How many snapshot installations the engine knew of when it emitted these entries.
        generation: u64,
        entries: Vec<SharedEntry>,
    },
    /// Like `Apply`, for a run of no-ops.
    ApplyNoops { generation: u64, run: Record },
    /// Replace the tables by this received snapshot.
    Install(Arc<SnapshotManifest>),
    /// Begin a step of writing every applied entry to the tables, and return the task that waits for that step.
    WriteTables(Sender<WriteTask>),
    /// Return the last index that would survive a power failure.
    Persisted(Sender<LogIndex>),
    /// Return the task that computes a digest of the tables.
    Digest(Sender<DigestTask>),
    /// Flush the tables and end.
    Finish,
}

impl ApplierJob {
    fn iteration(&self) -> Iteration {
        match self {
            ApplierJob::Apply { .. } | ApplierJob::ApplyNoops { .. } => Iteration::ApplierEntries,
            ApplierJob::Install(_) => Iteration::ApplierSnapshot,
            ApplierJob::WriteTables(_) | ApplierJob::Persisted(_) | ApplierJob::Digest(_) | ApplierJob::Finish => {
                Iteration::ApplierQuery
            }
        }
    }
}

/// The outcome of an installation: the applied index, or the reason of a failure.
pub(crate) type Installed = (SnapshotId, Result<LogIndex, PartError>);

/// A batch takes in no further jobs once it has this many entries.
const ENTRIES_PER_BATCH_MAX: usize = 4096;
/// How long a replica that stops keeps applying its committed entries. Its next start applies the rest.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

/// Applies entries on the calling thread, which must not wait, and removes them from `entries`; the rest are for the
/// applier's thread. Applies nothing if that thread is busy, or if the state machine may block on the disk. All earlier
/// entries must have been applied.
pub(crate) fn try_apply(
    applier: &Mutex<Applier>,
    generation: u64,
    entries: &mut Vec<SharedEntry>,
) -> Result<Option<AppliedHash>, FatalError> {
    let Some(mut applier) = applier.try_lock() else { return Ok(None) };
    let outcome = applier.unless_failed(|applier| {
        if generation != applier.generation || !applier.machine.is_quick(entries) {
            return Ok(None);
        }
        let replies = applier.apply(entries).map_err(fatal(FatalError::Machine))?;
        let (count, applied) = applier.publish(entries, replies).map_err(fatal(FatalError::Machine))?;
        entries.drain(..count);
        Ok(Some(applied))
    });
    outcome.inspect_err(|error| applier.completions.send(Completion::Fatal(error.clone())))
}

/// Runs the applier's thread until [`ApplierJob::Finish`], until the senders are gone, or until the state machine
/// fails, which is fatal.
#[expect(
    clippy::await_holding_lock,
    reason = "a worker blocks instead of yielding, and the driver only tries the lock"
)]
pub(crate) async fn run(applier: &Mutex<Applier>, jobs: &Receiver<ApplierJob>) -> Result<(), FatalError> {
    let mut next = jobs.recv().await.ok();
    while let Some(job) = next.filter(|job| !matches!(job, ApplierJob::Finish)) {
        let put_back = applier.lock().execute(job, jobs).await?;
        next = if put_back.is_some() { put_back } else { jobs.recv().await.ok() };
    }
    applier.lock().unless_failed(|applier| applier.machine.flush().map_err(fatal(FatalError::Machine)))
}

pub(crate) struct Applier {
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) pending: Arc<Pending>,
    pub(crate) wanted_replies: Arc<WantedReplies>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) completions: Completions,
    /// Outcomes of installations, for the transfers thread.
    pub(crate) installed: Sender<Installed>,
    pub(crate) tasks: SyncSender<TransferTask>,
    /// The applied index, shared with the transfers.
    pub(crate) applied: Arc<AtomicU64>,
    /// The members as of the applied index, shared with the handle.
    pub(crate) membership: Arc<Mutex<Option<AppliedMembership>>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) gauges: Arc<Gauges>,
    pub(crate) watchdog: Arc<Watchdog>,
    /// The number of snapshots installed.
    pub(crate) generation: u64,
    /// The last value reported to the engine.
    pub(crate) tick_interval: Option<Duration>,
    /// Why the state machine must not be used any more: it may have applied half of an entry.
    pub(crate) failure: Option<FatalError>,
}

impl Applier {
    /// Runs `work`, unless earlier work on either thread has failed or panicked.
    fn unless_failed<R>(&mut self, work: impl FnOnce(&mut Applier) -> Result<R, FatalError>) -> Result<R, FatalError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let outcome = catch_panic(|| work(self)).unwrap_or_else(|message| {
            Err(FatalError::MachinePanicked { applied: LogIndex(self.applied.load(Ordering::Acquire)), message })
        });
        self.failure = outcome.as_ref().err().cloned();
        outcome
    }

    /// Executes a job, and batches it with any directly following jobs that also contain entries. Returns the first job
    /// that was dequeued but not executed.
    async fn execute(
        &mut self,
        job: ApplierJob,
        jobs: &Receiver<ApplierJob>,
    ) -> Result<Option<ApplierJob>, FatalError> {
        let (iteration, began) = (job.iteration(), clock::now());
        self.watchdog.applier.set(Some(began));
        let mut put_back = None;
        match job {
            ApplierJob::Apply { generation, mut entries } if generation == self.generation => {
                put_back = self.add_waiting(&mut entries, jobs);
                self.apply_all(&entries).await?;
            }
            job => self.unless_failed(|applier| applier.execute_other(job))?,
        }
        self.watchdog.applier.set(None);
        self.watchdog.end(iteration, began);
        Ok(put_back)
    }

    /// Applies entries in batches, and reports each batch.
    async fn apply_all(&mut self, mut entries: &[SharedEntry]) -> Result<(), FatalError> {
        while !entries.is_empty() && !self.has_drained() {
            self.watchdog.applier.set(Some(clock::now()));
            let replies = self.unless_failed(|it| it.apply(entries).map_err(fatal(FatalError::Machine)))?;
            runtime::worker::returned().await;
            let (count, applied) =
                self.unless_failed(|it| it.publish(entries, replies).map_err(fatal(FatalError::Machine)))?;
            self.completions.send(Completion::Applied(applied));
            entries = &entries[count..];
        }
        Ok(())
    }

    /// Executes any job but the entries of the current generation.
    fn execute_other(&mut self, job: ApplierJob) -> Result<(), FatalError> {
        match job {
            ApplierJob::Apply { .. } => {}
            ApplierJob::ApplyNoops { generation, .. } if generation != self.generation || self.has_drained() => {}
            ApplierJob::ApplyNoops { run, .. } => self.apply_noops(run).map_err(fatal(FatalError::Machine))?,
            ApplierJob::Install(manifest) => self.install(&manifest)?,
            ApplierJob::WriteTables(reply) => {
                // The receiver may have ended.
                let _ = reply.send(self.machine.begin_write_tables().map_err(fatal(FatalError::Machine))?);
            }
            ApplierJob::Persisted(reply) => {
                // The receiver may have ended.
                let _ = reply.send(self.machine.persisted().map_err(fatal(FatalError::Machine))?);
            }
            ApplierJob::Digest(reply) => {
                // The receiver may have ended.
                let _ = reply.send(self.machine.digest().map_err(fatal(FatalError::Machine))?);
            }
            // Ends the thread.
            ApplierJob::Finish => {}
        }
        Ok(())
    }

    /// Returns whether the replica is stopping, and applies no further entries.
    fn has_drained(&self) -> bool {
        self.watchdog.stop.elapsed(clock::now()) > DRAIN_TIME_MAX
    }

    /// Adds the entries of the jobs that follow. Returns the first job of another kind.
    fn add_waiting(&self, entries: &mut Vec<SharedEntry>, jobs: &Receiver<ApplierJob>) -> Option<ApplierJob> {
        while entries.len() < ENTRIES_PER_BATCH_MAX {
            match jobs.try_iter().next() {
                Some(ApplierJob::Apply { generation, entries: more }) if generation == self.generation => {
                    entries.extend(more)
                }
                other => return other,
            }
        }
        None
    }

    /// Applies as many entries as the state machine takes in one batch. Returns their replies.
    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let entries = &entries[..entries.len().min(batch_max(entries[0].index))];
        let began = Instant::now();
        let replies = self.machine.apply(entries)?;
        self.counters.apply_durations.lock().record(began.elapsed());
        let count = replies.len();
        assert!(count > 0 && count <= entries.len(), "{count} replies for {} entries", entries.len());
        Ok(replies)
    }

    /// Passes the replies to the first entries to their proposers. Returns the number of these entries.
    fn publish(&mut self, entries: &[SharedEntry], replies: Vec<Bytes>) -> Result<(usize, AppliedHash), StoreError> {
        let count = replies.len();
        let applied = self.record_applied(count, entries[count - 1].index)?;
        self.wanted_replies.send(&*self.transport, entries, &replies);
        self.pending.respond_applied(entries, replies);
        Ok((count, applied))
    }

    /// Applies a run of no-ops, in two parts if a batch must end within it.
    fn apply_noops(&mut self, mut run: Record) -> Result<(), StoreError> {
        let first = run.first().index;
        let rest = run.split_off(LogIndex(first.0 + batch_max(first) as u64));
        for part in [Some(run), rest].into_iter().flatten() {
            let (count, through) = (part.count(), part.last_index());
            self.machine.apply_noops(part)?;
            let applied = self.record_applied(count, through)?;
            self.completions.send(Completion::Applied(applied));
        }
        Ok(())
    }

    /// Publishes that the state machine has applied `count` more entries. Returns its hashes.
    fn record_applied(&mut self, count: usize, through: LogIndex) -> Result<AppliedHash, StoreError> {
        self.applied.store(through.0, Ordering::Release);
        self.gauges.on_applied(through, clock::now());
        self.counters.applied_entries.fetch_add(count as u64, Ordering::Relaxed);
        self.report_tick_interval();
        let state = self.machine.applied()?;
        let hashes = AppliedHash::from(&state);
        *self.membership.lock() = state.membership;
        Ok(hashes)
    }

    /// Tells the engine how often the state machine needs a tick, if that has changed.
    pub(crate) fn report_tick_interval(&mut self) {
        let wanted = self.machine.tick_interval();
        if wanted != self.tick_interval {
            self.tick_interval = wanted;
            self.completions.send(Completion::TickInterval(wanted));
        }
    }

    /// Installs a snapshot, unless the tables have already reached its index.
    fn install(&mut self, manifest: &SnapshotManifest) -> Result<(), FatalError> {
        let applied = self.machine.applied().map_err(fatal(FatalError::Machine))?.position.index;
        let outcome = if manifest.position.index <= applied {
            Ok(applied)
        } else {
            self.machine.prepare_install().map_err(fatal(FatalError::Machine))?;
            match self.snapshots.install(manifest.id) {
                Ok(()) => Ok(self.reload_machine(manifest)?),
                Err(error) if error.is_fatal() => return Err(FatalError::SnapshotInstall(error.into())),
                Err(error) => {
                    tracing::error!(%error, "snapshot not installed");
                    Err(error)
                }
            }
        };
        // Report in two steps: the task queue may be full while the transfers thread waits for the disk, and the
        // applier must not block. If the queue is full, that thread needs no wake-up. If it has exited, the replica is
        // stopping.
        let _ = self.installed.send((manifest.id, outcome.map_err(Arc::new)));
        let _ = self.tasks.try_send(TransferTask::Wake);
        Ok(())
    }

    fn reload_machine(&mut self, manifest: &SnapshotManifest) -> Result<LogIndex, FatalError> {
        let state = self.machine.reload().map_err(fatal(FatalError::Machine))?;
        if state.position != manifest.position {
            let (found, expected) = (state.position.index, manifest.position.index);
            return Err(FatalError::SnapshotMismatch { expected, found });
        }
        let index = state.position.index;
        tracing::info!(index = index.0, "snapshot installed");
        self.generation += 1;
        self.membership.lock().clone_from(&state.membership);
        self.applied.store(index.0, Ordering::Release);
        self.gauges.on_applied(index, clock::now());
        // The snapshot may cover these entries; their replies are lost.
        self.pending.fail_pending_entries();
        self.completions.send(Completion::Installed(state));
        self.report_tick_interval();
        Ok(index)
    }
}
