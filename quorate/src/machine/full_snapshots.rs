//! Copies a program's database into a snapshot only if a peer or a backup needs it.
//!
//! ```text
//!   the log is long ──▶ sync the database ──▶ a snapshot with only the header ──▶ trim the log
//!   offer finds none ──▶ the next checkpoint streams the database to the tables ──▶ a full snapshot ──▶ offer
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{LogId, LogIndex, SnapshotId, SnapshotManifest, SnapshotStore, StoreError, Tables};
use parking_lot::Mutex;
use runtime::time::Instant;

use super::tables::Header;

/// Until a full snapshot is offered, later snapshots are full too, because they may evict it. That ends this long after
/// the last request, since the peer may be gone.
const DEMAND_LIFETIME: Duration = Duration::from_secs(10);

/// A failed copy is not repeated for this long.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// Whether the next snapshot must be full.
#[derive(Debug, Default)]
pub(crate) struct Demand(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    requested_at: Option<Instant>,
    /// Whether a checkpoint is copying the database.
    is_copying: bool,
    failure: Option<(Instant, String)>,
    /// The newest snapshot that is known to be full.
    full: Option<SnapshotId>,
}

impl Demand {
    pub(super) fn on_failure(&self, error: &str) {
        tracing::error!(error, "the program's database was not copied");
        let state = &mut *self.0.lock();
        (state.requested_at, state.failure) =
            (None, Some((Instant::now(), format!("cannot copy the database: {error}"))));
    }

    /// Returns whether the snapshot that begins now must be full.
    pub(super) fn begin_snapshot(&self) -> bool {
        let state = &mut *self.0.lock();
        state.is_copying = state.requested_at.is_some_and(|at| at.elapsed() < DEMAND_LIFETIME);
        state.is_copying
    }
}

/// A snapshot store that offers only full snapshots.
pub(crate) struct FullSnapshots {
    pub(crate) store: Arc<dyn SnapshotStore>,
    pub(crate) tables: Arc<dyn Tables>,
    /// `None` if the tables always hold the whole state.
    pub(crate) demand: Option<Arc<Demand>>,
}

impl FullSnapshots {
    /// Calls `take`, and notes whether its snapshot is full.
    fn take_with(
        &self,
        take: impl FnOnce() -> Result<Arc<SnapshotManifest>, StoreError>,
    ) -> Result<Arc<SnapshotManifest>, StoreError> {
        let Some(demand) = &self.demand else { return take() };
        let (header, taken) = (Header::read(&*self.tables), take());
        let state = &mut *demand.0.lock();
        state.is_copying = false;
        let taken = taken?;
        if header?.is_some_and(|header| header.has_stream() && header.index() == taken.position.index) {
            state.full = Some(taken.id);
        }
        Ok(taken)
    }
}

impl SnapshotStore for FullSnapshots {
    fn offer(&self, at_least: LogIndex) -> Result<Option<Vec<Arc<SnapshotManifest>>>, StoreError> {
        let Some(demand) = &self.demand else { return self.store.offer(at_least) };
        let (mut kept, state) = (self.list()?, &mut *demand.0.lock());
        kept.retain(|snapshot| Some(snapshot.id) == state.full && snapshot.position.index >= at_least);
        if let Some((_, error)) =
            state.failure.as_ref().filter(|(at, _)| kept.is_empty() && at.elapsed() < FAILURE_PAUSE)
        {
            return Err(StoreError::recoverable(error.clone()));
        }
        state.requested_at = kept.is_empty().then(Instant::now);
        let must_wait = kept.is_empty() && state.is_copying;
        Ok((!must_wait).then_some(kept))
    }

    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        self.take_with(|| self.store.take())
    }

    fn take_local(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        self.take_with(|| self.store.take_local())
    }

    fn portable(&self, snapshot: &Arc<SnapshotManifest>) -> Result<Option<Arc<SnapshotManifest>>, StoreError> {
        self.store.portable(snapshot)
    }

    fn report_failed_install(&self) {
        self.demand.iter().for_each(|demand| demand.0.lock().full = None);
        self.store.report_failed_install();
    }

    fn set_in_transfer(&self, ids: &[SnapshotId]) {
        self.store.set_in_transfer(ids);
    }

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError> {
        self.store.list()
    }

    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StoreError> {
        self.store.read(id, offset, bytes_max)
    }

    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, StoreError> {
        self.store.receive(manifest)
    }

    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StoreError> {
        self.store.append(id, offset, bytes)
    }

    fn cancel_receive(&self) {
        self.store.cancel_receive();
    }

    fn install(&self, id: SnapshotId) -> Result<(), StoreError> {
        self.store.install(id)
    }

    fn installed(&self) -> Result<Option<LogId>, StoreError> {
        self.store.installed()
    }
}
