//! What a node needs from its store beyond the log, the tables and the snapshots.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{NodeId, SnapshotId, Store, StoreError};
use replica::scrub::Scrub;

/// A store that a node can run on. It may be able to find and repair damage. If it can be copied, its log must keep
/// the [history](consensus_api::LogStore::history) by which the peers recognise an old copy.
///
/// The methods that can fail may block on the disk, and fail only if the disk fails.
pub trait SupervisedStore: Store {
    /// Whether the log never waits, so that the engine's task may write it.
    const HAS_QUICK_LOG: bool = false;

    /// Gives a log without a history what the store knows of [earlier starts](replica::begin_history).
    fn begin_history(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Makes sure that the store is never opened again, because a peer has seen a later state of it.
    fn mark_outdated(&self) -> Result<(), StoreError>;

    /// Makes sure that the store is not opened again, because its data differs from that of other nodes. An attempt to
    /// open it must fail with `reason`.
    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError>;

    /// Describes the known damage to the tables, which must then be replaced before they are used.
    fn table_damage(&self) -> Option<String> {
        None
    }

    /// Replaces damaged tables from the store's own snapshots or log. Returns false if a peer's snapshot is needed.
    fn repair_tables(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Returns the directory in which a program's own database gets a folder. A durable store must have one for that.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Writes a stored snapshot as a backup. The default fails.
    fn export(&self, snapshot: SnapshotId, to: &mut dyn Write) -> Result<(), StoreError> {
        let _ = (snapshot, to);
        Err(StoreError::recoverable("only a node with a data directory has backups"))
    }

    /// Returns the search for damage, if the store has one.
    fn scrub(self: Arc<Self>) -> Option<Arc<dyn Scrub>> {
        None
    }
}

/// A store in memory cannot be copied and ends with its process, so it records nothing.
impl SupervisedStore for memory::MemoryStore {
    const HAS_QUICK_LOG: bool = true;

    fn mark_outdated(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn mark_diverged(&self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Returns the other nodes that the store's node has met or heard of.
pub(super) fn known_peers(store: &impl SupervisedStore) -> Result<Vec<NodeId>, StoreError> {
    let (known, node) = (replica::known_nodes(&*store.log())?, store.ident().owner.node);
    Ok(known.into_iter().filter(|peer| *peer != node).collect())
}

/// Marks the store as outdated. A failure is only logged, because the node stops anyway.
pub(super) async fn mark_outdated(store: Arc<impl SupervisedStore>) {
    if let Err(error) = on_disk(move || store.mark_outdated()).await {
        tracing::warn!(%error, "the data directory is not marked as outdated; do not start it again");
    }
}

/// Runs work that waits for the disk on another thread.
pub(super) async fn on_disk<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    match runtime::task::spawn_blocking(work).await.map_err(runtime::task::JoinError::into_panic) {
        Ok(result) => result,
        Err(Some(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop this task.
        Err(None) => std::future::pending().await,
    }
}
