//! State machines that keep their state in a database of the program.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{StoreError, Tables};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::database::Database;
use super::error::MachineError;
use super::executor::{Executed, Executor, MachineKind, Prepared};
use super::format::Format;
use super::reader::Reader;
use super::state_hash::INCOMPARABLE;
use super::{BoxError, Build, Context, Machine, encoding};

/// A deterministic state machine on the program's own [`Database`]. Pass it to a node as [`OwnDatabase`].
///
/// A restart copies nothing: the node continues after the last commit. The rules of
/// [`InMemoryStateMachine`](super::InMemoryStateMachine) apply to the items of the same name.
pub trait DatabaseStateMachine: Database {
    /// A request to change the database.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The version of this build, from 1.
    const VERSION: u32 = 1;

    /// Returns the first version that executes this command correctly.
    fn required_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Executes a committed command within the transaction that the next [`commit`](Database::commit) ends.
    ///
    /// # Errors
    /// Pass on a failure of the database. It stops the node, which executes the command again after its next start.
    fn apply(&mut self, command: Self::Command, context: Context) -> Result<Self::Reply, BoxError>;

    /// Returns a hash of the state without the metadata, by which nodes compare their states. Commands wait for it, and
    /// it takes at most 2 % of the time. With the default, `None`, nodes compare only their logs, and founders
    /// cannot compare their initial states.
    ///
    /// # Errors
    /// Any error stops the node.
    fn fingerprint(&self) -> Result<Option<u64>, BoxError> {
        Ok(None)
    }
}

type Open<M> = dyn Fn(&Path) -> Result<M, BoxError> + Send + Sync;

/// Makes a [`DatabaseStateMachine`] a [`Machine`]. A read sees the state machine between two commands.
pub struct OwnDatabase<M> {
    open: Arc<Open<M>>,
    /// `None` before the start, and once the node has stopped.
    machine: Mutex<Option<M>>,
}

impl<M> OwnDatabase<M> {
    /// Takes the function that opens or creates the database. It gets the folder `database` in the node's data
    /// directory, or a temporary folder if the store is in memory.
    pub fn new(open: impl Fn(&Path) -> Result<M, BoxError> + Send + Sync + 'static) -> OwnDatabase<M> {
        OwnDatabase { open: Arc::new(open), machine: Mutex::new(None) }
    }
}

/// A clone opens a database of its own.
impl<M> Clone for OwnDatabase<M> {
    fn clone(&self) -> OwnDatabase<M> {
        OwnDatabase { open: self.open.clone(), machine: Mutex::new(None) }
    }
}

impl<M: DatabaseStateMachine> Machine for OwnDatabase<M> {
    type Input = M::Command;
    type Output = M::Reply;
    type State = M;

    const KIND: MachineKind = MachineKind::OwnDatabase;

    fn version_for(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn executor(shared: Reader<Self>, _: Arc<dyn Tables>, folder: &Path) -> Result<Box<dyn Executor>, BoxError> {
        shared.blocking_change(|it| (it.open)(folder).map(|machine| *it.machine.get_mut() = Some(machine)))?;
        Ok(Box::new(InDatabase { shared, prepared: Prepared::new() }))
    }

    fn with_state<R>(
        &self,
        _: impl FnOnce() -> Option<Arc<dyn Tables>>,
        read: impl FnOnce(&M) -> R,
    ) -> Result<R, StoreError> {
        self.machine.lock().as_ref().map(read).ok_or_else(|| StoreError::recoverable("its database is closed"))
    }
}

struct InDatabase<M: DatabaseStateMachine> {
    shared: Reader<OwnDatabase<M>>,
    prepared: Prepared<M::Command>,
}

impl<M: DatabaseStateMachine> InDatabase<M> {
    fn with<R>(&self, call: impl FnOnce(&mut M) -> Result<R, BoxError>) -> Result<R, BoxError> {
        self.shared.blocking_change(|it| call(it.machine.get_mut().as_mut().ok_or("it is closed")?))
    }
}

/// The program may keep the handle of a stopped node, and start another node on its directory.
impl<M: DatabaseStateMachine> Drop for InDatabase<M> {
    fn drop(&mut self) {
        self.shared.blocking_read(|it| *it.machine.lock() = None);
    }
}

impl<M: DatabaseStateMachine> Executor for InDatabase<M> {
    fn build(&self) -> Build {
        Build::new::<M::Command, M::Reply>(M::VERSION, 0)
    }

    fn prepare(&mut self, position: usize, command: &[u8]) -> Result<u64, BoxError> {
        self.prepared.decode(position, command)
    }

    fn execute(&mut self, position: usize, context: Context, _: Format, to: &mut Vec<u8>) -> Executed {
        let command = self.prepared.take(position);
        let reply = self.with(|machine| machine.apply(command, context)).map_err(MachineError::Database)?;
        Ok(encoding::encode_into(&reply, to))
    }

    fn restore(&mut self, saved: &mut dyn Read) -> Result<(), BoxError> {
        self.with(|machine| machine.install(saved))
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        Ok(self.with(|machine| machine.fingerprint())?.unwrap_or(INCOMPARABLE))
    }

    fn with_database(&self, call: &mut dyn FnMut(&mut dyn Database) -> Result<(), BoxError>) -> Result<(), BoxError> {
        self.with(|machine| call(machine))
    }
}
