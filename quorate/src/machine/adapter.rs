//! Turns a [`Machine`] into a [`StateMachine`].
//!
//! The adapter tracks the applied index, the members, the sessions and the version. It stores them together with the
//! state: after each batch for a state on disk or in a database,
//! and before each snapshot and at shutdown for a state in memory. After a
//! crash, the log supplies the commands since then.

mod commands;
mod persistence;

use std::path::Path;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::session::AgeBound;
use consensus_api::{
    AppliedMembership, AppliedState, DigestTask, LogIndex, LogTime, Membership, Record, SharedEntry, StateMachine,
    StoreError, Tables, WriteTask, restore,
};
use parking_lot::Mutex;
use runtime::time::Instant;
use sha2::{Digest, Sha256};

use super::Machine;
use super::batch::CommandBatch;
use super::build::Build;
use super::checkpoint::Checkpoints;
use super::empty_ranges::EmptyRanges;
use super::error::MachineError;
use super::executor::{Executor, MachineKind};
use super::format::Format;
use super::full_snapshots::Demand;
use super::origin::Origin;
use super::reader::Reader;
use super::sessions::Sessions;
use super::state_hash::StateHash;
use super::tables::Header;

/// A batch ends after this time, so that the proposers of a slow state machine get their replies without a delay.
const BATCH_TIME_MAX: Duration = Duration::from_millis(5);

/// What a node's requests need to know about its applied state.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    log_time_ms: AtomicU64,
    version: AtomicU32,
    keys_max: AtomicU32,
    /// The ages of the sessions, as of the last applied entry.
    pub(crate) ages: Mutex<AgeBound>,
    pub(crate) build: Build,
    /// Set when the adapter begins.
    pub(crate) origin: OnceLock<Origin>,
    pub(crate) empty_ranges: EmptyRanges,
    /// `None` unless the program owns a database.
    pub(crate) demand: Option<Arc<Demand>>,
}

impl Progress {
    pub(crate) fn log_time(&self) -> LogTime {
        LogTime { millis: self.log_time_ms.load(Ordering::Acquire) }
    }

    /// Returns the highest version that an executed command has required, and at least 1.
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::Acquire).max(1)
    }

    /// Returns the number of idempotency keys at which this node's memory is full.
    pub(crate) fn keys_max(&self) -> u32 {
        self.keys_max.load(Ordering::Acquire)
    }
}

/// A [`StateMachine`] that runs a [`Machine`], and stores it in a store's tables. Its methods may block.
pub(crate) struct Adapter {
    executor: Box<dyn Executor>,
    kind: MachineKind,
    tables: Arc<dyn Tables>,
    /// Its hash of the state is unused: `state_hash` has the current value.
    applied: AppliedState,
    progress: Arc<Progress>,
    sessions: Sessions,
    /// When the timers of the sessions were last advanced.
    timed_at: Instant,
    /// How far [`Context::index`](super::Context::index) is ahead of the log.
    index_offset: u64,
    state_hash: StateHash,
    checkpoints: Checkpoints,
    /// The applied index of the state in the tables or in the last checkpoint, or `None` if there is no such state.
    saved: Option<LogIndex>,
}

impl Adapter {
    /// Restores `machine` from the tables, unless they are blank, and does not change them. `folder` is for the
    /// program's database, if it has one. Call [`begin`](Self::begin) next.
    pub(crate) fn open<M: Machine>(
        machine: Reader<M>,
        tables: Arc<dyn Tables>,
        folder: &Path,
    ) -> Result<Adapter, MachineError> {
        let empty_ranges = EmptyRanges::default();
        let tables = empty_ranges.over(tables);
        let executor = M::executor(machine, tables.clone(), folder).map_err(MachineError::Database)?;
        let demand = (M::KIND == MachineKind::OwnDatabase).then(Arc::default);
        let progress = Arc::new(Progress { build: executor.build(), empty_ranges, demand, ..Progress::default() });
        let mut adapter = Adapter {
            executor,
            kind: M::KIND,
            applied: AppliedState::default(),
            progress,
            sessions: Sessions::default(),
            timed_at: Instant::now(),
            index_offset: 0,
            state_hash: StateHash::default(),
            checkpoints: Checkpoints::new(tables.clone()),
            saved: None,
            tables,
        };
        assert!((1..=Format::VERSION_MAX).contains(&adapter.version()), "a version is at least 1, and below 2^31");
        adapter.load().map(|()| adapter)
    }

    /// Returns what a cluster would begin with, or `None` if the state belongs to a cluster.
    pub(crate) fn new_origin(&self) -> Option<Origin> {
        let origin = Origin { build: self.progress.build, fingerprint: self.state_hash.last(), restored_at: 0 };
        self.applied.membership.is_none().then_some(origin)
    }

    /// Records this build in the tables. A state that belongs to no cluster is saved as the initial state of `founders`.
    /// `directory` is that of the store, if it has one.
    pub(crate) fn begin(mut self, directory: Option<&Path>, founders: &Membership) -> Result<Adapter, MachineError> {
        if let Some(mut origin) = self.new_origin() {
            // Only a backup has a state without members.
            if Header::read(&*self.tables)?.is_some() {
                let index = self.applied.position.index.0;
                let unix_us = restore::time_of(founders, runtime::time::since_epoch());
                origin.restored_at = restore::first_number(index + self.index_offset, unix_us);
                self.index_offset = origin.restored_at - index;
            } else if let Some(directory) = directory {
                super::initial_state::check(directory, self.version(), origin.fingerprint)?;
            }
            origin.write(&*self.tables)?;
            (self.applied.membership, self.saved) =
                (Some(AppliedMembership::initial(Arc::new(founders.clone()))), None);
            self.end_batch()?;
            self.flush()?;
        }
        let origin = Origin::read(&*self.tables)?;
        self.progress.origin.get_or_init(|| origin);
        self.progress.build.record(&*self.tables).map(|()| self)
    }

    pub(crate) fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// Hashes the current state.
    pub(crate) fn fingerprint(&self) -> Result<u64, MachineError> {
        self.executor.fingerprint().map_err(MachineError::Save)
    }

    fn check_version(&self, index: LogIndex, required: u32) -> Result<(), MachineError> {
        let supported = self.progress.build.version;
        if required > supported { Err(MachineError::TooNew { index, required, supported }) } else { Ok(()) }
    }

    fn on_log_time(&mut self, before: LogTime) -> Result<(), MachineError> {
        let now = self.applied.log_time;
        self.progress.log_time_ms.store(now.millis, Ordering::Release);
        self.state_hash.on_log_time(&*self.executor, (before, now), || self.checkpoints.is_idle())
    }

    /// Waits until no other thread holds a copy of the state, or writes to the tables.
    fn wait_until_idle(&self) -> Result<(), MachineError> {
        self.state_hash.running().inspect(|running| running.wait());
        self.checkpoints.finish()
    }
}

impl StateMachine for Adapter {
    fn applied(&self) -> Result<AppliedState, StoreError> {
        let (hash, hashed_at) = self.state_hash.reported();
        Ok(AppliedState { state_hash: hash, state_hashed_at: hashed_at, ..self.applied.clone() })
    }

    fn version(&self) -> u32 {
        self.progress.build.version
    }

    fn shape(&self) -> u64 {
        self.progress.build.checksum([])
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        Ok(Header::persisted(&*self.tables)?)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let (began, mut replies) = (Instant::now(), Vec::new());
        for entry in entries {
            let envelope = commands::envelope_of(entry);
            let commands = envelope.as_ref().and_then(|envelope| Some((envelope, CommandBatch::of(envelope)?)));
            match commands.iter().try_for_each(|(_, batch)| self.prepare(entry.index, batch)) {
                Ok(()) => replies.push(self.apply_entry(entry, commands)?),
                Err(error) if replies.is_empty() => return Err(error.into()),
                // The proposers of the earlier entries get their replies first.
                Err(_) => break,
            }
            if began.elapsed() >= BATCH_TIME_MAX {
                break;
            }
        }
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.timed_at, now);
        *self.progress.ages.lock() = self.sessions.advance_timers(elapsed, self.applied.log_time);
        self.end_batch().map(|()| replies)
    }

    fn apply_noops(&mut self, run: Record) -> Result<(), StoreError> {
        let before = self.applied.log_time;
        self.applied.advance_noops(&run);
        self.on_log_time(before)?;
        self.end_batch()
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.state_hash.tick_interval()
    }

    fn write_tables(&mut self) -> Result<(), StoreError> {
        self.wait_until_idle()?;
        self.begin_checkpoint(false)?;
        Ok(self.checkpoints.finish()?)
    }

    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        // The memory holds at most one copy of the state.
        if let Some(running) = self.state_hash.running().cloned() {
            return Ok(Box::new(move || {
                running.wait();
                Ok(false)
            }));
        }
        self.begin_checkpoint(self.progress.demand.as_deref().is_some_and(Demand::begin_snapshot))?;
        let checkpoints = self.checkpoints.clone();
        Ok(Box::new(move || Ok(checkpoints.finish().map(|()| true)?)))
    }

    fn prepare_install(&mut self) -> Result<(), StoreError> {
        self.wait_until_idle()?;
        self.progress.empty_ranges.clear();
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.write_tables()?;
        self.tables.flush()
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        // Blank tables leave the applied state unchanged, and the replica reports that it differs from the snapshot.
        self.load()?;
        self.progress.build.record(&*self.tables)?;
        self.applied()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        let (index, state) =
            (self.applied.position.index, self.executor.copy().ok_or_else(|| self.executor.fingerprint()));
        Ok(Box::new(move |_| {
            let hash = state.map_or_else(|hash| hash, |copy| copy.fingerprint()).map_err(MachineError::Save)?;
            Ok(Some((index, Sha256::digest(hash.to_le_bytes()).into())))
        }))
    }
}
