//! The interface between the [adapter](super::adapter) and both kinds of state machine. It has no type parameters, so the
//! adapter is compiled once.

use std::io::{Read, Write};

use consensus_api::TableBatch;

use super::{BoxError, Context, MachineError};

/// A copy of the state at one index, which any thread may use while commands continue.
pub trait StateCopy: Send {
    /// Writes the state to a stream.
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError>;

    /// Hashes the state.
    fn fingerprint(&self) -> Result<u64, BoxError>;
}

/// Runs a program's state machine on encoded commands. All methods may block.
pub trait Executor: Send {
    /// Returns the version of this build's state machine.
    fn version(&self) -> u32;

    /// Returns whether the state is in the tables. Otherwise it is saved as a stream.
    fn is_on_disk(&self) -> bool;

    /// Decodes the next command, and changes no state.
    fn prepare(&mut self, command: &[u8]) -> Result<(), BoxError>;

    /// Executes the prepared command, and returns the result of encoding its reply.
    fn execute(&mut self, context: Context) -> Result<Result<Vec<u8>, BoxError>, MachineError>;

    /// Moves the changes of a state on disk to `batch`.
    fn take_changes(&mut self, batch: &mut TableBatch);

    /// Replaces the state by the state in the tables, whose stream is `saved`.
    fn restore(&mut self, saved: &mut dyn Read) -> Result<(), BoxError>;

    /// Hashes the current state.
    fn fingerprint(&self) -> Result<u64, BoxError>;

    /// Copies the current state.
    fn copy(&self) -> Box<dyn StateCopy>;
}
