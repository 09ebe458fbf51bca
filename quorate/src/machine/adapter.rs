//! Turns a [`Machine`] into a [`StateMachine`].
//!
//! The adapter tracks the applied index, the members, the sessions and the version. It stores them together with the
//! state: after each batch for a state on disk, and before each snapshot and at shutdown for a state in memory. After a
//! crash, the log supplies the commands since then.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, AppliedState, Data, DigestTask, Entry, EntryAction, LogIndex, LogTime, Membership, Payload,
    Record, SharedEntry, StateMachine, StoreError, TableBatch, Tables, WriteTask, codec,
};
use replica::catch_panic;
use runtime::time::Instant;
use sha2::{Digest, Sha256};

use super::checkpoint::{Checkpoint, Checkpoints};
use super::executor::Executor;
use super::sessions::Sessions;
use super::state_hash::StateHash;
use super::tables::{self, Header};
use super::{Context, Envelope, Machine, MachineError, Outcome, Reader};

/// A batch ends after this time, so that the proposers of a slow state machine get their replies without a delay.
const BATCH_TIME_MAX: Duration = Duration::from_millis(5);

/// What the proposers at a node need to know about its applied state.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    log_time_ms: AtomicU64,
    version: AtomicU32,
}

impl Progress {
    pub(crate) fn log_time(&self) -> LogTime {
        LogTime { millis: self.log_time_ms.load(Ordering::Acquire) }
    }

    /// Returns the highest version that an executed command has required, and at least 1.
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::Acquire).max(1)
    }
}

/// A [`StateMachine`] that runs a [`Machine`], and stores it in a store's tables. Its methods may block.
pub(crate) struct Adapter {
    executor: Box<dyn Executor>,
    tables: Arc<dyn Tables>,
    /// Its hash of the state is unused: `state_hash` has the current value.
    applied: AppliedState,
    progress: Arc<Progress>,
    sessions: Sessions,
    state_hash: StateHash,
    checkpoints: Checkpoints,
    /// The applied index of the state in the tables or in the last checkpoint, or `None` if there is no such state.
    saved: Option<LogIndex>,
}

impl Adapter {
    /// Restores `machine` from the tables. If they are blank, `machine` is the initial state, and `founders` are the
    /// initial members.
    pub(crate) fn open<M: Machine>(
        machine: Reader<M>,
        tables: Arc<dyn Tables>,
        founders: &Membership,
    ) -> Result<Adapter, MachineError> {
        let membership = Some(AppliedMembership::initial(Arc::new(founders.clone())));
        let mut adapter = Adapter {
            executor: M::executor(machine, tables.clone()),
            applied: AppliedState { membership, ..AppliedState::default() },
            progress: Arc::default(),
            sessions: Sessions::default(),
            state_hash: StateHash::default(),
            checkpoints: Checkpoints::new(tables.clone()),
            saved: None,
            tables,
        };
        assert!(adapter.version() > 0, "the version of a state machine begins at 1");
        adapter.load().map(|()| adapter)
    }

    pub(crate) fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// Hashes the current state.
    pub(crate) fn fingerprint(&self) -> Result<u64, MachineError> {
        self.executor.fingerprint().map_err(MachineError::Save)
    }

    /// Replaces the state by the state in the tables, unless they are blank.
    fn load(&mut self) -> Result<(), MachineError> {
        if let Some(header) = Header::read(&*self.tables)? {
            let Header { version, is_on_disk, stream, .. } = header;
            let applied = header.into_applied();
            if is_on_disk != self.executor.is_on_disk() {
                return Err(MachineError::OtherKind { is_on_disk });
            }
            self.check_version(applied.position.index, version)?;
            tables::read_stream(&*self.tables, stream, |saved| catch_panic(|| self.executor.restore(saved))?)?;
            self.sessions = Sessions::load(&*self.tables)?;
            self.progress.version.store(version, Ordering::Release);
            self.progress.log_time_ms.store(applied.log_time.millis, Ordering::Release);
            (self.saved, self.applied) = (Some(applied.position.index), applied);
        }
        self.state_hash.update(&*self.executor)
    }

    fn check_version(&self, index: LogIndex, required: u32) -> Result<(), MachineError> {
        let supported = self.executor.version();
        if required > supported { Err(MachineError::TooNew { index, required, supported }) } else { Ok(()) }
    }

    /// Decodes the entry's command, if it has a valid envelope. After an error, the node must halt before the entry.
    fn prepare(&mut self, entry: &Entry) -> Result<Option<Envelope>, MachineError> {
        let (Payload::Command { data, .. } | Payload::Hedged { data, .. }) = &entry.payload else { return Ok(None) };
        let envelope = codec::decode_shared::<Envelope>(&data.0).ok();
        let Some(envelope) = envelope.filter(|it| it.number > 0 && it.number >= it.acked_below) else {
            return Ok(None);
        };
        self.check_version(entry.index, envelope.version)?;
        let prepared = self.executor.prepare(&envelope.command.0);
        prepared.map_err(|source| MachineError::UnknownCommand { index: entry.index, source })?;
        Ok(Some(envelope))
    }

    fn apply_entry(&mut self, entry: &Entry, envelope: Option<Envelope>) -> Result<Bytes, MachineError> {
        let before = self.applied.log_time;
        let reply = match (self.applied.advance(entry), envelope) {
            (EntryAction::Reply(reply), _) => reply,
            (EntryAction::Execute(_), None) => codec::encode(&Outcome::Invalid)?,
            (EntryAction::Execute(_), Some(envelope)) => {
                let outcome = self.execute(entry.index, &envelope)?;
                // Only a reply that exceeds the codec's limit fails.
                codec::encode(&outcome).or_else(|_| codec::encode(&Outcome::Executed(None)))?
            }
        };
        self.on_log_time(before).map(|()| reply)
    }

    fn execute(&mut self, index: LogIndex, envelope: &Envelope) -> Result<Outcome, MachineError> {
        let log_time = self.applied.log_time;
        if let Some(outcome) = self.sessions.refuse(envelope, log_time) {
            return Ok(outcome);
        }
        let version = self.progress.version().max(envelope.version);
        let executed = catch_panic(|| self.executor.execute(Context { index, log_time, version }));
        let reply = executed.map_err(|message| MachineError::Panicked { index, message })??;
        let reply = reply.inspect_err(|error| tracing::error!(index = index.0, %error, "reply not encoded"));
        // A copy has no spare capacity, which the limit on kept replies would not count.
        let reply = reply.ok().map(|reply| Data(Bytes::copy_from_slice(&reply)));
        self.sessions.record(envelope, &reply, log_time);
        self.progress.version.store(version, Ordering::Release);
        self.state_hash.on_command(index);
        Ok(Outcome::Executed(reply))
    }

    fn on_log_time(&mut self, before: LogTime) -> Result<(), MachineError> {
        let now = self.applied.log_time;
        self.progress.log_time_ms.store(now.millis, Ordering::Release);
        self.state_hash.on_log_time(&*self.executor, (before, now), || self.checkpoints.is_idle())
    }

    /// Returns the header and the changes that the tables lack, apart from a stream.
    fn take_changes(&mut self) -> Result<(Header, TableBatch), MachineError> {
        let mut batch = TableBatch::default();
        self.executor.take_changes(&mut batch);
        self.sessions.take_changes(&mut batch)?;
        self.saved = Some(self.applied.position.index);
        Ok((Header::new(&self.applied, self.progress.version(), self.executor.is_on_disk()), batch))
    }

    /// Writes a state on disk to the tables, where reads find it.
    fn end_batch(&mut self) -> Result<(), StoreError> {
        if !self.executor.is_on_disk() {
            return Ok(());
        }
        let (header, mut batch) = self.take_changes()?;
        header.put(&mut batch)?;
        self.tables.write(batch)
    }

    /// Copies the state for a checkpoint, unless the tables or the last checkpoint have it.
    fn begin_checkpoint(&mut self) -> Result<(), MachineError> {
        if self.saved == Some(self.applied.position.index) {
            return Ok(());
        }
        self.checkpoints.clone().begin(|| {
            let (header, batch) = self.take_changes()?;
            Ok(Checkpoint { header, batch, state: self.executor.copy() })
        })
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
        self.executor.version()
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        Ok(Header::persisted(&*self.tables)?)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let (began, mut replies) = (Instant::now(), Vec::new());
        for entry in entries {
            match self.prepare(entry) {
                Ok(envelope) => replies.push(self.apply_entry(entry, envelope)?),
                Err(error) if replies.is_empty() => return Err(error.into()),
                // The proposers of the earlier entries get their replies first.
                Err(_) => break,
            }
            if began.elapsed() >= BATCH_TIME_MAX {
                break;
            }
        }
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
        self.begin_checkpoint()?;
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
        self.begin_checkpoint()?;
        let checkpoints = self.checkpoints.clone();
        Ok(Box::new(move || Ok(checkpoints.finish().map(|()| true)?)))
    }

    fn prepare_install(&mut self) -> Result<(), StoreError> {
        Ok(self.wait_until_idle()?)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.write_tables()?;
        self.tables.flush()
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        // Blank tables leave the applied state unchanged, and the replica reports that it differs from the snapshot.
        self.load()?;
        self.applied()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        let (index, state) = (self.applied.position.index, self.executor.copy());
        Ok(Box::new(move |_| {
            let hash = state.fingerprint().map_err(MachineError::Save)?;
            Ok(Some((index, Sha256::digest(hash.to_le_bytes()).into())))
        }))
    }
}
