//! State machines that keep their whole state in memory.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use consensus_api::{StoreError, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::RoundTrip;
use super::executor::{Executed, Executor, MachineKind, Prepared, StateCopy};
use super::format::Format;
use super::reader::Writer;
use super::{BoxError, Build, Context, Machine, MachineError, Reader, Snapshot, encoding};

/// A deterministic state machine whose whole state is in memory. Derive `Clone`, `Serialize` and `Deserialize` for it.
///
/// All founders must start with the same initial state, and compare theirs first. To take a snapshot, a node clones the state, and
/// [saves](Snapshot) the clone on another thread while commands continue. So a clone must not change with its original.
/// A large state should keep its values in `Arc`s, so that a clone takes little time and memory.
///
/// The methods run on a thread of their own, so a slow call delays requests but no heartbeats. The module
/// [`testing`](crate::testing) checks these rules.
pub trait InMemoryStateMachine: Snapshot + Clone + Send + Sync + 'static {
    /// A request to change the state. The log stores the names of its variants and fields, so do not rename them.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command. Nodes do not compare replies, so a new build may word them differently.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The version of this build, from 1. Raise it whenever the effect of a command changes, or the type of the commands,
    /// the replies or the state. A node refuses to start with other types under the same version.
    const VERSION: u32 = 1;

    /// Whether a node decodes each snapshot of a serde type, and compares it with the state, before the snapshot replaces
    /// the log. That needs memory for a second state, even if clones share their values.
    const CHECKS_SNAPSHOTS: bool = true;

    /// Returns the first [version](Self::VERSION) that executes this command correctly. A node proposes the command only
    /// once all members have reached that version, and a node with an earlier version halts before it.
    fn required_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Executes a committed command, exactly once, and returns the reply for its proposer.
    ///
    /// The new state must depend only on the current state and the arguments: use no clock, no random numbers and no
    /// iteration order of a `HashMap`. Reply to an invalid command with an error of your own. A panic stops every node,
    /// until a build without the panic is started.
    fn apply(&mut self, command: Self::Command, context: Context) -> Self::Reply;

    /// Returns the hash by which nodes with the same [version](Self::VERSION) compare their states. A node whose
    /// fingerprint differs from that of the majority stops, and its directory does not open again.
    ///
    /// The default is [`Snapshot::hash_state`]. A large state can return a checksum that `apply` maintains. While commands
    /// arrive, a node calls this method once a second, or less often so that it takes at most 2 % of the time.
    ///
    /// # Errors
    /// Any error stops the node.
    fn fingerprint(&self) -> Result<u64, BoxError> {
        self.hash_state()
    }
}

impl<M: InMemoryStateMachine> Machine for M {
    type Input = M::Command;
    type Output = M::Reply;
    type State = M;

    const KIND: MachineKind = MachineKind::InMemory;

    fn version_for(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn executor(machine: Reader<M>, _: Arc<dyn Tables>, _: &Path) -> Result<Box<dyn Executor>, BoxError> {
        Ok(Box::new(InMemory { machine, prepared: Prepared::new(), writer: None }))
    }

    fn with_state<R>(
        &self,
        _: impl FnOnce() -> Option<Arc<dyn Tables>>,
        read: impl FnOnce(&M) -> R,
    ) -> Result<R, StoreError> {
        Ok(read(self))
    }
}

struct InMemory<M: InMemoryStateMachine> {
    machine: Reader<M>,
    prepared: Prepared<M::Command>,
    /// The lock while the commands of an entry are executed. It costs more than a simple command.
    writer: Option<Writer<M>>,
}

impl<M: InMemoryStateMachine> Executor for InMemory<M> {
    fn build(&self) -> Build {
        Build::new::<M::Command, M::Reply>(M::VERSION, self.machine.blocking_read(<M as Snapshot>::shape))
    }

    fn prepare(&mut self, position: usize, command: &[u8]) -> Result<u64, BoxError> {
        self.prepared.decode(position, command)
    }

    fn execute(&mut self, position: usize, context: Context, _: Format, to: &mut Vec<u8>) -> Executed {
        let command = self.prepared.take(position);
        let writer = self.writer.get_or_insert_with(|| self.machine.blocking_write());
        let reply = writer.change(|machine| Ok::<_, MachineError>(machine.apply(command, context)))?;
        Ok(encoding::encode_into(&reply, to))
    }

    fn end_entry(&mut self) {
        self.writer = None;
    }

    fn restore(&mut self, saved: &mut dyn Read) -> Result<(), BoxError> {
        self.machine.blocking_change(|machine| machine.restore(saved))
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        self.machine.blocking_read(M::fingerprint)
    }

    fn copy(&self) -> Option<Box<dyn StateCopy>> {
        Some(Box::new(Cloned(self.machine.blocking_read(M::clone))))
    }
}

struct Cloned<M>(M);

impl<M: InMemoryStateMachine> StateCopy for Cloned<M> {
    fn save(&self, to: &mut dyn Write) -> Result<Option<RoundTrip>, BoxError> {
        self.0.save(to)?;
        Ok(self.0.round_trip()?.map(|it| if M::CHECKS_SNAPSHOTS { it } else { it.unchecked() }))
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        self.0.fingerprint()
    }
}
