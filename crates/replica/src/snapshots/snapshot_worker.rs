//! The snapshots thread: takes snapshots, and determines how far the log may be trimmed behind them.

use std::sync::Arc;

use consensus_api::{LogId, LogIndex, LogStore, SnapshotStore};
use runtime::worker::{Receiver, Sender};

use super::{LogNeededFrom, trim_target};
use crate::applier::ApplierJob;
use crate::completions::{Completion, Completions, SnapshotOutcome, SnapshotReply};
use crate::error::{FatalError, fatal};

pub(crate) struct SnapshotWorker {
    pub(crate) requests: Receiver<Option<SnapshotReply>>,
    pub(crate) store: Arc<dyn SnapshotStore>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) jobs: Sender<ApplierJob>,
    pub(crate) log_needed_from: LogNeededFrom,
    pub(crate) tail_entries: u64,
    pub(crate) completions: Completions,
}

impl SnapshotWorker {
    /// Runs until the senders are gone. Only a failed read of the log or a failure of the tables is fatal.
    pub(crate) async fn run(self) -> Result<(), FatalError> {
        // The node may have stopped between a snapshot and the trim.
        self.trim().await?;
        while let Ok(first) = self.requests.recv().await {
            // All callers that are waiting share one snapshot. Later callers get the next snapshot, because this
            // snapshot may miss writes that they have seen.
            let replies: Vec<SnapshotReply> = [first].into_iter().chain(self.requests.try_iter()).flatten().collect();
            let outcome = self.take(replies.is_empty()).await?;
            let is_taken = matches!(outcome, SnapshotOutcome::Taken(_));
            self.completions.send(Completion::SnapshotFinished { outcome, replies });
            if is_taken {
                self.trim().await?;
            }
        }
        Ok(())
    }

    /// Takes a snapshot, which is [local](SnapshotStore::take_local) if no caller waits for it. The error is fatal for the
    /// replica.
    async fn take(&self, is_local: bool) -> Result<SnapshotOutcome, FatalError> {
        // The tables may lag, and the callers' writes must be in the snapshot. If the applier has exited, the replica
        // is about to stop.
        while let Some(step) = self.ask_applier(ApplierJob::WriteTables).await {
            if step().map_err(fatal(FatalError::Machine))? {
                break;
            }
        }
        let taken = if is_local { self.store.take_local() } else { self.store.take() };
        match taken {
            Ok(manifest) => {
                let index = manifest.position.index;
                tracing::info!(index = index.0, bytes = manifest.bytes(), "snapshot taken");
                Ok(SnapshotOutcome::Taken(index))
            }
            Err(error) if error.is_fatal() => Err(FatalError::SnapshotTake(error.into())),
            Err(error) => {
                tracing::error!(%error, "snapshot not taken");
                Ok(SnapshotOutcome::Failed(error.into()))
            }
        }
    }

    /// Asks the driver to trim the log as far as is safe.
    async fn trim(&self) -> Result<(), FatalError> {
        let kept = match self.store.list() {
            Ok(kept) => kept,
            Err(error) => {
                tracing::warn!(%error, "kept snapshots not listed, log not trimmed");
                return Ok(());
            }
        };
        let mut kept = kept.iter().map(|manifest| manifest.position.index);
        let (newest, older) = (kept.next(), kept.next());
        let Some(newest) = newest else { return Ok(()) };
        let Some(persisted) = self.persisted().await else { return Ok(()) };
        let target = trim_target(newest, older, self.tail_entries, persisted, *self.log_needed_from.lock());
        if target <= self.log.base().index {
            return Ok(());
        }
        let entries = self.log.read(target..=target, 0).map_err(fatal(FatalError::LogRead))?;
        // The entry is missing if the log was trimmed to an installed snapshot by now.
        if let Some(entry) = entries.first() {
            let position = LogId { index: entry.index, ballot: entry.ballot };
            self.completions.send(Completion::TrimWanted(position));
        }
        Ok(())
    }

    /// Returns the last index that would survive a power failure, or `None` if the applier has exited.
    async fn persisted(&self) -> Option<LogIndex> {
        self.ask_applier(ApplierJob::Persisted).await
    }

    /// Sends a job to the applier and waits for its result. Returns `None` if the applier has exited.
    async fn ask_applier<A>(&self, job: impl FnOnce(Sender<A>) -> ApplierJob) -> Option<A> {
        let (reply, response) = runtime::worker::channel();
        self.jobs.send(job(reply)).ok()?;
        response.recv().await.ok()
    }
}
