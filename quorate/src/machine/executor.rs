//! The interface between the [adapter](super::adapter) and all kinds of state machine. It has no type parameters, so
//! the adapter is compiled once.

use std::io::{Read, Write};

use consensus_api::TableBatch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::build::Build;
use super::database::Database;
use super::encoding::{self, RoundTrip};
use super::error::MachineError;
use super::fingerprint::exact_hash;
use super::format::Format;
use super::{BoxError, Context};

/// Where a state machine keeps its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineKind {
    /// In memory, and as a stream in the tables.
    InMemory,
    /// As records in the tables.
    OnDisk,
    /// In the program's database.
    OwnDatabase,
}

impl MachineKind {
    pub(super) fn description(self) -> &'static str {
        match self {
            MachineKind::InMemory => "in memory",
            MachineKind::OnDisk => "on disk",
            MachineKind::OwnDatabase => "with its own database",
        }
    }
}

/// A copy of a state in memory at one index, which any thread may use while commands continue.
pub trait StateCopy: Send {
    /// Writes the state to a stream. Returns the check of that stream, if the state has one.
    fn save(&self, to: &mut dyn Write) -> Result<Option<RoundTrip>, BoxError>;

    /// Hashes the state.
    fn fingerprint(&self) -> Result<u64, BoxError>;
}

/// The result of encoding a reply, or the reason why the node must stop.
pub(super) type Executed = Result<Result<(), BoxError>, MachineError>;

/// Runs a program's state machine on encoded commands. All methods may block.
pub trait Executor: Send {
    /// Describes this build's state machine. The call explores its types, which takes time.
    fn build(&self) -> Build;

    /// Decodes the command at this position of the next entry, and changes no state. Positions ascend from zero. Returns
    /// the exact hash of the decoded command.
    fn prepare(&mut self, position: usize, command: &[u8]) -> Result<u64, BoxError>;

    /// Executes a prepared command of an entry in this format, and replaces `reply` by its encoded reply.
    fn execute(&mut self, position: usize, context: Context, format: Format, reply: &mut Vec<u8>) -> Executed;

    /// Ends the commands of an entry, also after a failure. No other method is called between them and this call.
    fn end_entry(&mut self) {}

    /// Replaces the state by the state in the tables, whose stream is `saved`.
    fn restore(&mut self, saved: &mut dyn Read) -> Result<(), BoxError>;

    /// Hashes the current state.
    fn fingerprint(&self) -> Result<u64, BoxError>;

    /// Copies a state in memory.
    fn copy(&self) -> Option<Box<dyn StateCopy>> {
        None
    }

    /// Returns whether the changes of a state on disk include the first record of a type.
    fn has_new_shapes(&self) -> bool {
        false
    }

    /// Moves the changes of a state on disk to the batch.
    fn take_changes(&mut self, _: &mut TableBatch) {}

    /// Calls the function with the program's database, if it has one.
    fn with_database(&self, _: &mut dyn FnMut(&mut dyn Database) -> Result<(), BoxError>) -> Result<(), BoxError> {
        Ok(())
    }
}

/// The decoded commands of one entry.
pub(super) struct Prepared<C>(Vec<Option<C>>);

impl<C: Serialize + DeserializeOwned> Prepared<C> {
    pub(super) fn new() -> Prepared<C> {
        Prepared(Vec::new())
    }

    pub(super) fn decode(&mut self, position: usize, command: &[u8]) -> Result<u64, BoxError> {
        let command = encoding::decode(command)?;
        // A build need not be able to encode an old command that it still executes.
        let hash = exact_hash(&command).unwrap_or_default();
        self.0.truncate(position);
        self.0.push(Some(command));
        Ok(hash)
    }

    pub(super) fn take(&mut self, position: usize) -> C {
        self.0[position].take().unwrap_or_else(|| unreachable!("command {position} is executed twice"))
    }
}
