//! The reports that the worker threads send to the driver.

use std::time::Duration;

use consensus_api::{AppliedState, LogId, LogIndex, LogReadId, SharedEntry, WriteId};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::consistency_check::AppliedHash;
use crate::error::{FatalError, PartError};

/// Receives the index that the snapshot covers, or the reason of a failure.
pub(crate) type SnapshotReply = oneshot::Sender<Result<LogIndex, PartError>>;

pub(crate) enum Completion {
    /// Every write up to this one is durable.
    Persisted(WriteId),
    /// An update of the histories with runs is durable.
    RunsStored,
    /// Everything up to here is applied.
    Applied(AppliedHash),
    EntriesRead(LogReadId, Vec<SharedEntry>),
    /// The log was trimmed up to here.
    Trimmed(LogId),
    /// Tables and snapshots allow the log to be trimmed up to here.
    TrimWanted(LogId),
    /// The outcome of a request for a snapshot.
    SnapshotFinished {
        outcome: SnapshotOutcome,
        replies: Vec<SnapshotReply>,
    },
    /// A snapshot has replaced the tables.
    Installed(AppliedState),
    /// How often the state machine needs a tick from now on.
    TickInterval(Option<Duration>),
    /// The replica cannot go on.
    Fatal(FatalError),
}

#[derive(Clone)]
pub(crate) enum SnapshotOutcome {
    /// The snapshot covers everything up to here.
    Taken(LogIndex),
    Failed(PartError),
}

/// The channel for reports. It is unbounded, but each report completes one engine request or one snapshot request, and
/// the number of such requests is bounded.
#[derive(Clone)]
pub(crate) struct Completions(pub(crate) UnboundedSender<Completion>);

impl Completions {
    /// Does nothing once the replica has stopped.
    pub(crate) fn send(&self, completion: Completion) {
        let _ = self.0.send(completion);
    }
}
