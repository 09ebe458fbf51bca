//! The task that accompanies a running replica, and owns its store and its link.
//!
//! It stops the replica if the store is damaged, if the peers show that the node must not run, or if the program has
//! dropped the node. It marks the store of a replica that has diverged or is an old copy. It publishes the outcome last, when the data
//! directory is free again.

use std::sync::Arc;

use consensus_api::ReplicatedLog;
use replica::scrub::ScrubSettings;
use replica::{Divergence, FatalError, Replica};
use tokio::sync::watch;

use super::error::StopError;
use super::link::Link;
use super::settings::Settings;
use super::store::{SupervisedStore, mark_outdated, on_disk};

type OutcomeSender = watch::Sender<Option<Result<(), StopError>>>;

/// Tells how a node has stopped. Dropping it stops the node.
pub(super) struct Outcome(watch::Receiver<Option<Result<(), StopError>>>);

impl Outcome {
    pub(super) fn is_known(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Returns the reason if the node has stopped because it has diverged.
    pub(super) fn divergence(&self) -> Option<Divergence> {
        let Some(Err(StopError::Replica(FatalError::Diverged(divergence)))) = *self.0.borrow() else { return None };
        Some(divergence)
    }

    pub(super) async fn wait(&self) -> Result<(), StopError> {
        let mut receiver = self.0.clone();
        let outcome = receiver.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or(Err(FatalError::WorkerEnded { worker: "supervisor" }.into()))
    }
}

/// Starts the task.
pub(super) fn spawn<S: SupervisedStore>(
    settings: &Settings,
    replica: Arc<Replica>,
    store: Arc<S>,
    link: Link,
) -> Outcome {
    let (sender, receiver) = watch::channel(None);
    let (may_change_address, bytes_per_second) = (settings.advertise.is_some(), settings.scrub_bytes_per_second);
    runtime::spawn(async move {
        let scrub = store.clone().scrub().map(|store| ScrubSettings { store, bytes_per_second });
        let (of_link, outcome) = tokio::join!(
            link.supervise(&replica, &store, may_change_address),
            run_until_stopped(&replica, &store, scrub, &sender),
        );
        drop(link);
        // Closing a store waits for the disk.
        on_disk(move || drop(store)).await;
        sender.send_replace(Some(of_link.map_or(outcome, Err)));
    });
    Outcome(receiver)
}

async fn run_until_stopped<S: SupervisedStore>(
    replica: &Replica,
    store: &Arc<S>,
    scrub: Option<ScrubSettings>,
    sender: &OutcomeSender,
) -> Result<(), StopError> {
    let damage = tokio::select! {
        biased;
        _ = replica.stopped() => None,
        () = sender.closed() => None,
        Some(damage) = async { Some(scrub?.until_damaged().await) } => Some(damage),
    };
    replica.shutdown().await;
    let stopped = replica.stopped().await;
    if let Err(FatalError::OldCopy(old_copy)) = stopped {
        mark_outdated(store.clone()).await;
        return Err(StopError::Outdated(old_copy));
    }
    if let Err(FatalError::Diverged(divergence)) = stopped {
        let store = store.clone();
        if let Err(error) = on_disk(move || store.mark_diverged(&divergence.to_string())).await {
            tracing::error!(%error, "the data directory is not marked as diverged; do not start it again");
        }
        return Ok(stopped?);
    }
    match (damage, stopped) {
        (Some(reason), _) if store.table_damage().is_none() => Err(StopError::DamagedLog { reason }),
        (Some(reason), _) => Err(StopError::DamagedTables { reason }),
        (None, Err(error)) if store.table_damage().is_some() => {
            Err(StopError::DamagedTables { reason: error.to_string() })
        }
        (None, stopped) => Ok(stopped?),
    }
}
