//! State machines with typed commands, and the adapter that runs them on a replica.
//!
//! ```text
//!   committed entries ──▶ Adapter ──▶ sessions: is the command new? ──▶ Executor ──▶ the program's state machine
//!                            │                                                              ▲
//!                            ▼                                                              │
//!                         tables: the applied state, the sessions, the saved state        Reader
//! ```
//!
//! A program implements [`InMemoryStateMachine`], [`OnDiskStateMachine`] or [`DatabaseStateMachine`].

mod adapter;
mod batch;
mod build;
mod checkpoint;
mod database;
mod empty_ranges;
pub(crate) mod encoding;
mod envelope;
mod error;
mod executor;
mod fingerprint;
mod format;
mod full_snapshots;
mod in_memory;
mod initial_state;
mod metadata;
mod on_disk;
mod origin;
mod own_database;
mod reader;
mod records;
mod sessions;
mod shape;
mod snapshot;
mod state_hash;
mod tables;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use consensus_api::{LogIndex, LogTime, StoreError, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use adapter::{Adapter, Progress};
pub(crate) use batch::{BatchedCommand, CommandBatch, Terms};
pub(crate) use build::Build;
pub use database::{Database, Metadata, WriteSnapshot};
pub(crate) use envelope::{AGE_MAX, Envelope, Outcome, SessionId};
pub use error::MachineError;
use executor::Executor;
pub(crate) use executor::MachineKind;
pub(crate) use fingerprint::fingerprint;
pub(crate) use format::Format;
pub(crate) use full_snapshots::FullSnapshots;
pub use in_memory::InMemoryStateMachine;
pub use on_disk::{OnDisk, OnDiskStateMachine};
pub(crate) use origin::Origin;
pub use own_database::{DatabaseStateMachine, OwnDatabase};
pub(crate) use reader::Reader;
pub use records::Records;
pub(crate) use sessions::KEYS_MAX;
pub use snapshot::Snapshot;
#[cfg(feature = "rocksdb")]
pub(crate) use tables::strip_cluster_state;
pub use tables::{TABLES, read_applied};

/// Any error that can be sent to another thread.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Describes the entry whose command is being applied. All nodes see the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The unique id of the command. It grows with each command, with gaps, and may be far ahead of the log. After a
    /// restore it continues above every id of the lost cluster, provided that the clocks are roughly right.
    pub index: LogIndex,
    /// The time of the entry. Use it in place of a clock. It is not a date: it never decreases, follows real time while
    /// the cluster has a leader, and stands still otherwise. A restore returns it to the time of the backup, together with the state.
    pub log_time: LogTime,
    /// The highest [required version](InMemoryStateMachine::required_version) of all commands so far, including this
    /// command. A new build may change what an existing command does only if this has reached the build's version.
    pub version: u32,
}

impl Context {
    /// Creates a context, for a test that calls `apply` itself.
    pub fn new(index: LogIndex, log_time: LogTime, version: u32) -> Context {
        Context { index, log_time, version }
    }
}

/// A state machine that a [`Node`](crate::Node) can run: any [`InMemoryStateMachine`], an [`OnDiskStateMachine`] in
/// [`OnDisk`], or a [`DatabaseStateMachine`] in [`OwnDatabase`]. Other crates cannot implement this trait.
pub trait Machine: Clone + Send + Sync + 'static {
    /// The state machine's `Command`.
    type Input: Serialize + DeserializeOwned + Send + 'static;
    /// The state machine's `Reply`.
    type Output: Serialize + DeserializeOwned + Send + 'static;
    /// What a read sees: the state machine itself, or its [`Records`].
    type State;

    #[doc(hidden)]
    const KIND: MachineKind;

    #[doc(hidden)]
    fn version_for(command: &Self::Input) -> u32;

    #[doc(hidden)]
    fn executor(machine: Reader<Self>, tables: Arc<dyn Tables>, folder: &Path) -> Result<Box<dyn Executor>, BoxError>;

    /// Calls `read` with the state. `tables` is `None` once the store is closed.
    #[doc(hidden)]
    fn with_state<R>(
        &self,
        tables: impl FnOnce() -> Option<Arc<dyn Tables>>,
        read: impl FnOnce(&Self::State) -> R,
    ) -> Result<R, StoreError>;
}
