//! What a node needs from its store beyond the log, the tables and the snapshots.

use std::collections::BTreeMap;

use consensus_api::{NodeId, Store, StoreError, StoreStart};

/// A store that remembers the starts of its peers' stores, so that old copies of a data directory are recognised.
///
/// All methods may block on the disk, and fail only if the disk fails.
pub trait StartHistory: Store {
    /// Returns the starts that [`save_peer_starts`](StartHistory::save_peer_starts) has saved.
    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, StoreError>;

    /// Saves the latest start of each peer's store durably.
    fn save_peer_starts(&self, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), StoreError>;

    /// Makes sure that the store is never opened again, because a peer has seen a later start of it.
    fn mark_outdated(&self) -> Result<(), StoreError>;

    /// Makes sure that the store is not opened again, because its data differs from that of other nodes. An attempt to
    /// open it must fail with `reason`.
    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError>;
}

#[cfg(feature = "rocksdb")]
impl StartHistory for storage_rocks::RocksStore {
    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, StoreError> {
        Ok(storage_rocks::RocksStore::peer_starts(self)?)
    }

    fn save_peer_starts(&self, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), StoreError> {
        Ok(storage_rocks::RocksStore::save_peer_starts(self, starts)?)
    }

    fn mark_outdated(&self) -> Result<(), StoreError> {
        Ok(storage_rocks::RocksStore::mark_outdated(self)?)
    }

    fn mark_diverged(&self, reason: &str) -> Result<(), StoreError> {
        Ok(storage_rocks::RocksStore::mark_diverged(self, reason)?)
    }
}

/// A store in memory cannot be copied and ends with its process, so it records nothing.
#[cfg(feature = "memory")]
impl StartHistory for memory::MemoryStore {
    fn peer_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, StoreError> {
        Ok(BTreeMap::new())
    }

    fn save_peer_starts(&self, _: &BTreeMap<NodeId, StoreStart>) -> Result<(), StoreError> {
        Ok(())
    }

    fn mark_outdated(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn mark_diverged(&self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Runs work that waits for the disk on another thread.
pub(super) async fn on_disk<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and is about to drop this task.
        Err(_) => std::future::pending().await,
    }
}
