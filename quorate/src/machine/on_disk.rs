//! State machines that keep their state in the store's tables.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{StoreError, TableBatch, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::executor::{Executed, Executor, MachineKind, Prepared};
use super::format::Format;
use super::records::Changes;
use super::{BoxError, Build, Context, Machine, Reader, Records, encoding};

/// A deterministic state machine whose whole state is in ordered [`Records`] on disk. Pass it to a node as [`OnDisk`].
///
/// The state may exceed the memory. The node stores the records atomically with its applied index, takes snapshots from
/// the store's files, and compares the records with those of other nodes. The rules of
/// [`InMemoryStateMachine`](super::InMemoryStateMachine) apply to the items of the same name.
pub trait OnDiskStateMachine: Clone + Send + Sync + 'static {
    /// A request to change the records.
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

    /// Executes a committed command, exactly once, and returns the reply for its proposer.
    ///
    /// # Errors
    /// Pass on the errors of `records`. They stop the node, which executes the command again after its next start.
    fn apply(&self, command: Self::Command, context: Context, records: &mut Records)
    -> Result<Self::Reply, StoreError>;
}

/// Makes an [`OnDiskStateMachine`] a [`Machine`]. A read sees its [`Records`] as of one index.
#[derive(Clone, Copy, Debug, Default)]
pub struct OnDisk<M>(pub M);

impl<M: OnDiskStateMachine> Machine for OnDisk<M> {
    type Input = M::Command;
    type Output = M::Reply;
    type State = Records;

    const KIND: MachineKind = MachineKind::OnDisk;

    fn version_for(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn executor(machine: Reader<Self>, tables: Arc<dyn Tables>, _: &Path) -> Result<Box<dyn Executor>, BoxError> {
        let machine = machine.blocking_read(|OnDisk(machine)| machine.clone());
        Ok(Box::new(InTables { machine, tables, changes: Changes::new(M::VERSION), prepared: Prepared::new() }))
    }

    fn with_state<R>(
        &self,
        tables: impl FnOnce() -> Option<Arc<dyn Tables>>,
        read: impl FnOnce(&Records) -> R,
    ) -> Result<R, StoreError> {
        let tables = tables().ok_or_else(|| StoreError::recoverable("its store is closed"))?;
        Ok(read(&Records::new(tables, Changes::default())))
    }
}

struct InTables<M: OnDiskStateMachine> {
    machine: M,
    tables: Arc<dyn Tables>,
    changes: Changes,
    prepared: Prepared<M::Command>,
}

impl<M: OnDiskStateMachine> Executor for InTables<M> {
    fn build(&self) -> Build {
        Build::new::<M::Command, M::Reply>(M::VERSION, 0)
    }

    fn prepare(&mut self, position: usize, command: &[u8]) -> Result<u64, BoxError> {
        self.prepared.decode(position, command)
    }

    fn execute(&mut self, position: usize, context: Context, format: Format, to: &mut Vec<u8>) -> Executed {
        let command = self.prepared.take(position);
        self.changes.enter(context.version, format);
        let mut records = Records::new(self.tables.clone(), std::mem::take(&mut self.changes));
        let reply = self.machine.apply(command, context, &mut records)?;
        self.changes = records.into_changes()?;
        Ok(encoding::encode_into(&reply, to))
    }

    fn has_new_shapes(&self) -> bool {
        self.changes.has_new_shapes()
    }

    fn take_changes(&mut self, batch: &mut TableBatch) {
        self.changes.move_to(batch);
    }

    fn restore(&mut self, _: &mut dyn Read) -> Result<(), BoxError> {
        self.changes = Changes::load(&*self.tables, M::VERSION)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        Ok(self.changes.hash())
    }
}
