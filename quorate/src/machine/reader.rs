//! Shares a state machine between the applier's thread and the tasks that read it.

use std::sync::Arc;

use consensus_api::RequestError;
// A slow command or a restore holds the lock for long. A reader must then yield, because it may share its thread with the
// engine.
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};

/// Reads a state machine while a replica applies commands to it. Clones read the same state machine.
pub struct Reader<M>(Arc<RwLock<State<M>>>);

struct State<M> {
    machine: M,
    /// False after a change that has failed or panicked, and may have been executed in part.
    is_intact: bool,
}

impl<M> Reader<M> {
    pub(crate) fn new(machine: M) -> Reader<M> {
        Reader(Arc::new(RwLock::new(State { machine, is_intact: true })))
    }

    /// Waits until no command is being applied, and keeps further commands from being applied.
    ///
    /// # Errors
    /// Returns [`RequestError::Stopped`] if the state machine has panicked or has failed to restore a snapshot.
    pub(crate) async fn lock(&self) -> Result<RwLockReadGuard<'_, M>, RequestError> {
        let state = self.0.read().await;
        RwLockReadGuard::try_map(state, |state| state.is_intact.then_some(&state.machine))
            .map_err(|_| RequestError::Stopped { reason: "the state machine has failed".into() })
    }

    /// Reads the state machine from the applier's thread.
    pub(super) fn blocking_read<R>(&self, read: impl FnOnce(&M) -> R) -> R {
        // A simulation runs on its caller's thread, which may be a task and must then not block.
        read(&self.0.try_read().unwrap_or_else(|_| self.0.blocking_read()).machine)
    }

    /// Changes the state machine from the applier's thread.
    pub(super) fn blocking_change<R, E>(&self, change: impl FnOnce(&mut M) -> Result<R, E>) -> Result<R, E> {
        self.blocking_write().change(change)
    }

    /// Locks the state machine for several changes from the applier's thread.
    pub(super) fn blocking_write(&self) -> Writer<M> {
        let wait = |_| futures_executor::block_on(self.0.clone().write_owned());
        Writer(self.0.clone().try_write_owned().unwrap_or_else(wait))
    }
}

/// Keeps all readers waiting until it is dropped.
pub(super) struct Writer<M>(OwnedRwLockWriteGuard<State<M>>);

impl<M> Writer<M> {
    pub(super) fn change<R, E>(&mut self, change: impl FnOnce(&mut M) -> Result<R, E>) -> Result<R, E> {
        self.0.is_intact = false;
        let result = change(&mut self.0.machine)?;
        self.0.is_intact = true;
        Ok(result)
    }
}

impl<M> Clone for Reader<M> {
    fn clone(&self) -> Reader<M> {
        Reader(self.0.clone())
    }
}
