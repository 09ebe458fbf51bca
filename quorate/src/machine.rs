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

use consensus_api::StoreError;

mod adapter;
mod reader;
mod state_hash;
mod tables;

pub use adapter::Adapter;
pub use reader::Reader;
pub use tables::{TABLES, read_applied};

/// Any error that can be sent to another thread.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine whose whole state is in memory.
///
/// Every node must start with the same initial state. [`conformance::check`](crate::conformance::check) tests the rules
/// of the required methods. They run on their own thread, so a slow call delays requests but no heartbeats. A panic stops
/// the node.
pub trait InMemoryStateMachine: Send + Sync + 'static {
    /// Executes a committed command, and returns the reply for its proposer.
    ///
    /// The new state and the reply must depend only on the current state and the command: use no clock, no random
    /// numbers and no iteration order of a `HashMap`. Nodes compare their [states](Self::fingerprint), but not their
    /// replies, so a new build may word a reply differently. Reply to an invalid command with an error of your own. Do not
    /// panic, because every node would execute the command again after each restart.
    fn apply(&mut self, command: &[u8]) -> Vec<u8>;

    /// Encodes the whole state. Equal states must give equal bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with the state in `snapshot`, which this node or another node has encoded.
    ///
    /// # Errors
    /// Fails if the bytes cannot be decoded, for example because a later build has written them. The node then stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError>;

    /// Returns the bytes by which nodes compare their states. A node whose fingerprint differs from that of the majority
    /// stops, and its directory never opens again. So equal states must give equal bytes **in all builds that run
    /// together**.
    ///
    /// The default is the [`snapshot`](Self::snapshot). A build that changes the snapshot's encoding must override this
    /// method, and return the old encoding. A large state can return a checksum that `apply` maintains.
    ///
    /// While commands arrive, a node calls this method once a second, or less often so that it encodes at most 4 MiB per
    /// second on average.
    fn fingerprint(&self) -> Vec<u8> {
        self.snapshot()
    }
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
    #[error("chunk {chunk} of the saved state is missing; {}", consensus_api::REPLACE_NODE)]
    MissingChunk {
        /// The number of the missing chunk, from zero.
        chunk: u64,
    },
    /// [`InMemoryStateMachine::restore`] failed.
    #[error("cannot restore the state from a snapshot: {0}; run a build that reads the snapshots of all nodes")]
    Restore(#[source] BoxError),
}

impl From<MachineError> for StoreError {
    fn from(error: MachineError) -> StoreError {
        StoreError::fatal(error)
    }
}
