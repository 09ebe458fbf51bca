use consensus_api::store::REPLACE_NODE;
use consensus_api::{EngineError, LogIndex};

/// Why a replica does not start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error("log: {0}")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("state machine: {0}")]
    Machine(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("snapshots: {0}")]
    Snapshots(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(
        "the tables have applied {applied}, but the log covers only {base} to {last}: the disk lost writes that it had confirmed, perhaps a vote among them; {}",
        REPLACE_NODE
    )]
    LogBehindTables { applied: LogIndex, last: LogIndex, base: LogIndex },
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("cannot start a thread: {0}; raise the limit on processes (ulimit -u)")]
    Thread(#[from] std::io::Error),
}
