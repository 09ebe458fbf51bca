//! Writes a copy of the state to the tables, on any thread, while commands continue.

use std::sync::Arc;

use consensus_api::{StoreError, TableBatch, Tables};
use parking_lot::Mutex;

use super::MachineError;
use super::database::WriteSnapshot;
use super::executor::StateCopy;
use super::full_snapshots::Demand;
use super::tables::{self, Header, SavedBy, Stream};

/// Everything that the tables need to hold the state as of one index.
pub(super) struct Checkpoint {
    pub(super) header: Header,
    /// The changes of the sessions since the previous checkpoint.
    pub(super) batch: TableBatch,
    pub(super) content: Content,
}

/// What becomes the stream of a checkpoint.
pub(super) enum Content {
    Nothing,
    /// A state in memory, with the version of this build.
    State(Box<dyn StateCopy>, u32),
    Database(WriteSnapshot, Arc<Demand>),
}

impl Checkpoint {
    fn write(self, tables: &dyn Tables) -> Result<(), MachineError> {
        let Checkpoint { mut header, mut batch, content } = self;
        let previous = Header::read(tables)?.map(|header| header.stream).unwrap_or_default();
        header.stream = match content {
            Content::Nothing => Stream::default(),
            Content::Database(write, demand) => match tables::write_stream(tables, previous, &mut batch, write) {
                // The database is intact, and a join that asks all members for a copy must not stop them.
                Err(MachineError::Save(error)) => {
                    demand.on_failure(&error.to_string());
                    tables::write_stream(tables, previous, &mut batch, |_| Ok(()))?.delete(&mut batch);
                    Stream::default()
                }
                written => written?,
            },
            Content::State(state, version) => {
                let fingerprint = state.fingerprint().map_err(MachineError::Save)?;
                let (stream, exact_hash) = write_state(tables, previous, &mut batch, state)?;
                header.extension.saved_by = Some(SavedBy { version, unused: 0, fingerprint, exact_hash });
                stream
            }
        };
        previous.delete(&mut batch);
        header.put(&mut batch)?;
        tables.write(batch)?;
        Ok(tables.flush()?)
    }
}

/// Writes a state, and reads it back: the log is trimmed after a snapshot, so a later start would have no way back.
fn write_state(
    tables: &dyn Tables,
    previous: Stream,
    batch: &mut TableBatch,
    state: Box<dyn StateCopy>,
) -> Result<(Stream, Option<u64>), MachineError> {
    let mut round_trip = None;
    let stream = tables::write_stream(tables, previous, batch, |to| state.save(to).map(|check| round_trip = check))?;
    // The decoded state takes the memory of the copy.
    drop(state);
    release_free_memory(stream);
    let checked = round_trip.map(|it| tables::read_stream(tables, stream, |saved| it.check(saved)).map(|()| it.hash));
    release_free_memory(stream);
    match checked.transpose() {
        Err(MachineError::Restore(error)) => Err(MachineError::Save(error)),
        checked => checked.map(|hash| (stream, hash)),
    }
}

/// Returns the memory of a large state to the system. glibc would keep it for the thread that has allocated it, so the
/// copy and the decoded state would each keep their own.
#[allow(unsafe_code)]
fn release_free_memory(of: Stream) {
    if of.is_large() {
        // SAFETY: the function has no preconditions, and any thread may call it.
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        unsafe {
            libc::malloc_trim(0);
        }
    }
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Waiting(Box<Checkpoint>),
    /// A checkpoint was lost. No later checkpoint may be written, because it would lack changes of the sessions.
    Failed,
}

/// Holds the one checkpoint that is not written yet. Clones share it.
#[derive(Clone)]
pub(super) struct Checkpoints {
    tables: Arc<dyn Tables>,
    /// Locked during a write.
    state: Arc<Mutex<State>>,
}

impl Checkpoints {
    pub(super) fn new(tables: Arc<dyn Tables>) -> Checkpoints {
        Checkpoints { tables, state: Arc::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.try_lock().is_some_and(|state| matches!(*state, State::Idle))
    }

    /// Finishes the previous checkpoint, and then creates the next one.
    pub(super) fn begin(&self, create: impl FnOnce() -> Result<Checkpoint, MachineError>) -> Result<(), MachineError> {
        self.finish()?;
        *self.state.lock() = State::Waiting(Box::new(create()?));
        Ok(())
    }

    /// Returns once the checkpoint is durable. Writes it, unless another thread is doing that.
    pub(super) fn finish(&self) -> Result<(), MachineError> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Failed) {
            State::Idle => {}
            State::Waiting(checkpoint) => checkpoint.write(&*self.tables)?,
            State::Failed => return Err(StoreError::fatal("an earlier attempt to save the state has failed").into()),
        }
        *state = State::Idle;
        Ok(())
    }
}
