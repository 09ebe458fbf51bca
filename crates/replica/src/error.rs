//! The reasons why a replica fails to start, or stops.

use std::fmt;
use std::sync::Arc;

use consensus_api::{EngineError, LogIndex, NodeId, REPLACE_NODE, Rollback, StoreError};

/// A [`StoreError`] that several waiting requests share.
pub type PartError = Arc<StoreError>;

/// The reason why a replica failed to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The log store could not be recovered or trimmed.
    #[error("log: {0}")]
    Log(#[source] StoreError),
    /// The state machine could not report its applied state.
    #[error("state machine: {0}")]
    Machine(#[source] StoreError),
    /// The snapshot store could not be read, or a snapshot could not be fetched.
    #[error("snapshots: {0}")]
    Snapshots(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The log does not match the last applied entry: the disk has lost confirmed writes.
    #[error(
        "the tables have applied {applied}, but the log covers only {base} to {last}: the disk lost writes that it had confirmed, perhaps a vote among them; {}",
        REPLACE_NODE
    )]
    LogBehindTables {
        /// The state machine's applied index.
        applied: LogIndex,
        /// The last index in the log, or `base` if the log is empty.
        last: LogIndex,
        /// The index up to which the log was trimmed.
        base: LogIndex,
    },
    /// The engine rejected its settings or the recovered state.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A worker thread could not be spawned.
    #[error("cannot start a thread: {0}; raise the limit on processes (ulimit -u)")]
    Thread(#[from] std::io::Error),
}

/// The reason why a running replica had to stop.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FatalError {
    /// A write to the log failed, so the state of the disk is unknown.
    #[error("log write failed: {0}")]
    LogWrite(#[source] PartError),
    /// Entries could not be read from the log.
    #[error("log read failed: {0}")]
    LogRead(#[source] PartError),
    /// The log could not be trimmed.
    #[error("log trim failed: {0}")]
    LogTrim(#[source] PartError),
    /// The state machine returned an error.
    #[error("state machine failed: {0}")]
    Machine(#[source] PartError),
    /// The state machine panicked.
    #[error("the state machine panicked after entry {applied}: {message}; fix it, and start the node again")]
    MachinePanicked {
        /// The last index that the state machine has reported as applied.
        applied: LogIndex,
        /// The message of the panic.
        message: String,
    },
    /// The replica was stopping, and the state machine did not return from its current work.
    #[error("the state machine hangs after entry {applied}, and still holds the store; end the process to free it")]
    MachineHangs {
        /// The last index that the state machine has reported as applied.
        applied: LogIndex,
    },
    /// A thread of the replica panicked, for example while it ran a task of the state machine.
    #[error("the thread '{worker}' panicked: {message}; fix the cause, and start the node again")]
    WorkerPanicked {
        /// The name of the thread.
        worker: &'static str,
        /// The message of the panic.
        message: String,
    },
    /// The tables failed while a snapshot was taken.
    #[error("the tables failed under a snapshot: {0}")]
    SnapshotTake(#[source] PartError),
    /// The tables failed while a snapshot was installed.
    #[error("installation of a snapshot failed: {0}")]
    SnapshotInstall(#[source] PartError),
    /// The tables of an installed snapshot contradict its manifest.
    #[error("the snapshot's manifest covers {expected}, but its tables have applied {found}")]
    SnapshotMismatch {
        /// The last index that the manifest covers.
        expected: LogIndex,
        /// The applied index of the tables.
        found: LogIndex,
    },
    /// This node's entries or state differ from those of other members. Its store must not serve again.
    #[error(transparent)]
    Diverged(#[from] Divergence),
    /// This node's store is an old copy, and must not serve again.
    #[error(transparent)]
    OldCopy(#[from] OldCopy),
    /// The engine's task panicked.
    #[error("an invariant of the engine is broken: {message}")]
    EnginePanicked {
        /// The message of the panic.
        message: String,
    },
    /// A thread or task of the replica ended without an error.
    #[error("the {worker} has ended")]
    WorkerEnded {
        /// The name of the thread or task.
        worker: &'static str,
    },
}

/// A peer has seen a start or a synced write of this node's store that the store lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node's store went back in time: node {witness} has seen a later state of it, so the data directory is an old \
     copy, or this node's volume was rolled back or has lost synced writes; start the current directory if it still \
     exists; otherwise keep this directory until the other nodes serve, and {REPLACE_NODE}"
)]
#[non_exhaustive]
pub struct OldCopy {
    /// The peer that has the evidence.
    pub witness: NodeId,
}

/// What differs between two replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// The replicas have applied different entries.
    Entries,
    /// The replicas have applied the same entries, but have reached different states.
    State,
    /// This replica lacks entries that it had stored.
    LostEntries,
}

/// A difference between this replica and another voter, because of which this replica has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Divergence {
    /// What differs.
    pub difference: Difference,
    /// The first index at which the difference was seen.
    pub index: LogIndex,
    /// The voter that differs from this replica.
    pub peer: NodeId,
    /// Whether a majority of the voters agrees with `peer`. Otherwise no majority is known to agree with either
    /// replica, and this replica's data may be the right one.
    pub is_outvoted: bool,
}

impl Divergence {
    /// Describes the evidence that a message of `peer` has given.
    pub(crate) fn of_rollback(rollback: Rollback, peer: NodeId) -> Divergence {
        let (difference, index) = match rollback {
            Rollback::OfThisNode(index) => (Difference::LostEntries, index),
            Rollback::OfPeer(index) => (Difference::Entries, index),
        };
        Divergence { difference, index, peer, is_outvoted: false }
    }
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Divergence { difference, index, peer, is_outvoted } = self;
        match difference {
            Difference::LostEntries => {
                return write!(
                    f,
                    "node {peer} has seen this node store entry {index}, but the log lacked it at the start, so this \
                     node's volume was rolled back or has lost writes; {REPLACE_NODE}"
                );
            }
            Difference::Entries => write!(
                f,
                "this node has applied other entries up to index {index} than node {peer}, so a disk has lost or \
                 changed entries, or a volume was rolled back; copy this node's directory first, because it may have \
                 the only copy of acknowledged writes"
            )?,
            Difference::State => write!(
                f,
                "this node has applied the same entries up to index {index} as node {peer}, but has another state, so \
                 their builds differ, the state machine is not deterministic, or memory is faulty"
            )?,
        }
        if *is_outvoted {
            write!(f, "; a majority agrees with node {peer}, so fix the cause, {REPLACE_NODE}")
        } else {
            write!(
                f,
                "; no majority agrees with either node, so keep this node's data, which may be right; to compare it \
                 again, delete the file 'diverged' from its data directory, and start it together with all voters that \
                 are down"
            )
        }
    }
}

/// Runs `work`, and returns the message if it panics. The caller must not use what `work` has changed after a panic.
///
/// # Errors
/// Returns the message of the panic.
pub fn catch_panic<R>(work: impl FnOnce() -> R) -> Result<R, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().copied();
        text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message").to_owned()
    })
}

/// Adapts a variant of [`FatalError`] for `map_err`.
pub(crate) fn fatal(variant: fn(PartError) -> FatalError) -> impl Fn(StoreError) -> FatalError {
    move |error| variant(Arc::new(error))
}
