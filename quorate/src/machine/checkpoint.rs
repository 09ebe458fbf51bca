//! Writes a copy of an in-memory state to the tables, on any thread, while commands continue.

use std::sync::Arc;

use consensus_api::{StoreError, TableBatch, Tables};
use parking_lot::Mutex;

use super::MachineError;
use super::executor::StateCopy;
use super::tables::{self, Header};

/// Everything that the tables need to hold the state as of one index.
pub(super) struct Checkpoint {
    pub(super) header: Header,
    /// The changes of the sessions since the previous checkpoint.
    pub(super) batch: TableBatch,
    pub(super) state: Box<dyn StateCopy>,
}

impl Checkpoint {
    fn write(self, tables: &dyn Tables) -> Result<(), MachineError> {
        let Checkpoint { mut header, mut batch, state } = self;
        let previous = Header::read(tables)?.map(|header| header.stream).unwrap_or_default();
        header.stream = tables::write_stream(tables, previous, &mut batch, move |to| state.save(to))?;
        previous.delete(&mut batch);
        header.put(&mut batch)?;
        tables.write(batch)?;
        Ok(tables.flush()?)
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
