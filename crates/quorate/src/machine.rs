//! State machines that keep their whole state in memory.
//!
//! ```text
//!   committed entries ──▶ Adapter ──commands──▶ InMemoryStateMachine ◀── Reader
//!                            │ before a snapshot, and at shutdown
//!                            ▼
//!                         tables: the applied state, and the bytes of `snapshot`
//! ```
//!
//! A program implements [`InMemoryStateMachine`]. The other items are only needed to run such a state machine on a
//! store that the program opens itself: open the store with [`TABLES`] and [`read_applied`].

mod adapter;
mod reader;
mod tables;

pub use adapter::Adapter;
pub use reader::Reader;
pub use tables::{TABLES, read_applied};

/// Any error that can be sent to another thread.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine whose whole state is in memory.
///
/// Every node must start with the same initial state. [`conformance::check`](crate::conformance::check) tests the rules
/// of the three methods. They run on their own thread, so a slow call delays requests but no heartbeats. A panic stops
/// the node.
pub trait InMemoryStateMachine: Send + Sync + 'static {
    /// Executes a committed command, and returns the reply for its proposer.
    ///
    /// The new state and the reply must depend only on the current state and the command: use no clock, no random
    /// numbers and no iteration order of a `HashMap`. Nodes compare hashes of their replies, and a node that differs
    /// from the majority stops. Reply to an invalid command with an error of your own. Do not panic, because every node
    /// would execute the command again after each restart.
    fn apply(&mut self, command: &[u8]) -> Vec<u8>;

    /// Encodes the whole state. Equal states must give equal bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with the state in `snapshot`, which this node or another node has encoded.
    ///
    /// # Errors
    /// Fails if the bytes cannot be decoded, for example because a later build has written them. The node then stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError>;
}

/// The reason why the state of an [`InMemoryStateMachine`] cannot be saved or loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MachineError {
    /// The store failed to read or write the tables.
    #[error("{0}")]
    Tables(#[source] BoxError),
    /// The record of the applied state cannot be encoded or decoded.
    #[error("the applied state is invalid: {0}; check that this program has written the data directory")]
    AppliedState(#[from] consensus_api::codec::CodecError),
    /// A part of the saved state is missing from the tables.
    #[error("chunk {chunk} of the saved state is missing; {}", consensus_api::store::REPLACE_NODE)]
    MissingChunk {
        /// The number of the missing chunk, from zero.
        chunk: u64,
    },
    /// [`InMemoryStateMachine::restore`] failed.
    #[error("cannot restore the state from a snapshot: {0}; run a build that reads the snapshots of all nodes")]
    Restore(#[source] BoxError),
}
