use consensus_api::store::REPLACE_NODE;
use consensus_api::{EngineError, LogIndex};

/// The reason why a replica failed to start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The log store could not be recovered or trimmed.
    #[error("log: {0}")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The state machine could not report its applied state.
    #[error("state machine: {0}")]
    Machine(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The snapshot store could not be read.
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
