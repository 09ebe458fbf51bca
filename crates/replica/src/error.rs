//! The reasons why a replica fails to start, or stops.

use std::sync::Arc;

use consensus_api::store::REPLACE_NODE;
use consensus_api::{EngineError, LogIndex, NodeId};

/// The error of a log store, a state machine or a snapshot store. `downcast_ref` returns the original error.
pub type PartError = Arc<dyn std::error::Error + Send + Sync>;

/// The reason why a replica failed to start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The log store could not be recovered or trimmed.
    #[error("log: {0}")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The state machine could not report its applied state.
    #[error("state machine: {0}")]
    Machine(#[source] Box<dyn std::error::Error + Send + Sync>),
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
    #[error("the state machine panicked")]
    MachinePanicked,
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
    /// This node has applied other entries than most members.
    #[error(
        "this node has applied other entries up to index {index} than {}: its disk has lost or changed entries; {}",
        list(.nodes),
        REPLACE_NODE
    )]
    EntriesDiverged {
        /// The first index at which a difference was seen.
        index: LogIndex,
        /// The members that differ from this node.
        nodes: Vec<NodeId>,
    },
    /// This node has applied the same entries as most members, but has reached another state.
    #[error(
        "this node has applied the same entries up to index {index} as {}, but has another state: its build executes \
         an entry differently, or its memory is faulty; install the build of the other members, {}",
        list(.nodes),
        REPLACE_NODE
    )]
    StateDiverged {
        /// The first index at which a difference was seen.
        index: LogIndex,
        /// The members that differ from this node.
        nodes: Vec<NodeId>,
    },
    /// The engine's task panicked.
    #[error("an invariant of the engine is broken: {message}")]
    EnginePanicked {
        /// The message of the panic.
        message: String,
    },
    /// A thread or task of the replica ended without an error, usually because it panicked.
    #[error("the {worker} has ended")]
    WorkerEnded {
        /// The name of the thread or task.
        worker: &'static str,
    },
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ")
}
