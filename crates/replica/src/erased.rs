//! Hides the types of a replica's parts behind trait objects.
//!
//! The threads and queues of a replica are then compiled once, in this crate, instead of once for each combination of
//! engine, store, transport and state machine. The cost is one virtual call for each batch or message.

use std::error::Error;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedState, DigestTask, LogId, LogIndex, LogStore, Record, RecoveredLog, SharedEntry, SnapshotId,
    SnapshotManifest, SnapshotStore, StateMachine, Transport, Write,
};

use crate::error::PartError;

pub(crate) type DynLog = dyn LogStore<Error = PartError>;
pub(crate) type DynMachine = dyn StateMachine<Error = PartError>;
pub(crate) type DynSnapshots = dyn SnapshotStore<Error = PartError>;

/// The storage, the transport and the state machine that a replica runs on.
pub struct Parts {
    pub(crate) log: Arc<DynLog>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) machine: Box<DynMachine>,
    pub(crate) snapshots: Arc<DynSnapshots>,
}

impl Parts {
    /// Collects the parts of a replica. For a state machine without snapshots, pass
    /// [`NoSnapshots`](crate::NoSnapshots).
    pub fn new(
        log: Arc<impl LogStore>,
        transport: Arc<impl Transport>,
        machine: impl StateMachine,
        snapshots: Arc<impl SnapshotStore>,
    ) -> Parts {
        let (log, snapshots) = (Arc::new(Erased(log)), Arc::new(Erased(snapshots)));
        Parts { log, transport, machine: Box::new(Erased(machine)), snapshots }
    }
}

/// Forwards every call to a part, and converts the part's errors to [`PartError`].
struct Erased<T>(T);

fn erase(error: impl Error + Send + Sync + 'static) -> PartError {
    Arc::new(error)
}

// A method with a default must be forwarded too, or the part's own version would never run.
#[deny(clippy::missing_trait_methods)]
impl<L: LogStore> LogStore for Erased<Arc<L>> {
    type Error = PartError;

    fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    fn base(&self) -> LogId {
        self.0.base()
    }

    fn recover(&self, tail_bytes_max: usize) -> Result<RecoveredLog, PartError> {
        self.0.recover(tail_bytes_max).map_err(erase)
    }

    fn write(&self, writes: &[Write]) -> Result<(), PartError> {
        self.0.write(writes).map_err(erase)
    }

    fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Result<Vec<SharedEntry>, PartError> {
        self.0.read(range, bytes_max).map_err(erase)
    }

    fn trim(&self, base: LogId) -> Result<(), PartError> {
        self.0.trim(base).map_err(erase)
    }

    fn reset_to(&self, base: LogId) -> Result<(), PartError> {
        self.0.reset_to(base).map_err(erase)
    }
}

#[deny(clippy::missing_trait_methods)]
impl<S: StateMachine> StateMachine for Erased<S> {
    type Error = PartError;

    fn applied(&self) -> Result<AppliedState, PartError> {
        self.0.applied().map_err(erase)
    }

    fn persisted(&self) -> Result<LogIndex, PartError> {
        self.0.persisted().map_err(erase)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, PartError> {
        self.0.apply(entries).map_err(erase)
    }

    fn apply_noops(&mut self, run: Record) -> Result<(), PartError> {
        self.0.apply_noops(run).map_err(erase)
    }

    fn is_quick(&self, entries: &[SharedEntry]) -> bool {
        self.0.is_quick(entries)
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.0.tick_interval()
    }

    fn write_tables(&mut self) -> Result<(), PartError> {
        self.0.write_tables().map_err(erase)
    }

    fn flush(&mut self) -> Result<(), PartError> {
        self.0.flush().map_err(erase)
    }

    fn reload(&mut self) -> Result<AppliedState, PartError> {
        self.0.reload().map_err(erase)
    }

    fn digest(&mut self) -> Result<DigestTask<PartError>, PartError> {
        let task = self.0.digest().map_err(erase)?;
        Ok(Box::new(|is_cancelled| task(is_cancelled).map_err(erase)))
    }
}

#[deny(clippy::missing_trait_methods)]
impl<N: SnapshotStore> SnapshotStore for Erased<Arc<N>> {
    type Error = PartError;

    fn take(&self) -> Result<Arc<SnapshotManifest>, PartError> {
        self.0.take().map_err(erase)
    }

    fn set_in_transfer(&self, ids: &[SnapshotId]) {
        self.0.set_in_transfer(ids);
    }

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, PartError> {
        self.0.list().map_err(erase)
    }

    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, PartError> {
        self.0.read(id, offset, bytes_max).map_err(erase)
    }

    fn report_failed_install(&self) {
        self.0.report_failed_install();
    }

    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, PartError> {
        self.0.receive(manifest).map_err(erase)
    }

    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, PartError> {
        self.0.append(id, offset, bytes).map_err(erase)
    }

    fn cancel_receive(&self) {
        self.0.cancel_receive();
    }

    fn install(&self, id: SnapshotId) -> Result<(), PartError> {
        self.0.install(id).map_err(erase)
    }

    fn is_fatal(&self, error: &PartError) -> bool {
        let Some(error) = error.downcast_ref() else { unreachable!("this store did not return the error: {error}") };
        self.0.is_fatal(error)
    }

    fn installed(&self) -> Result<Option<LogId>, PartError> {
        self.0.installed().map_err(erase)
    }
}
