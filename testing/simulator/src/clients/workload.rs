//! The parameters of a run's clients.

use std::time::Duration;

use consensus_api::ReadMode;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    pub clients: u64,
    pub keys: u64,
    /// The average pause between two operations.
    pub think: Duration,
    pub timeout: Duration,
    pub reads_percent: u64,
    pub deletes: bool,
    pub value_bytes_max: u64,
    /// The clients use these read modes in turn. An engine that does not offer a mode uses a read index instead.
    pub reads: Vec<ReadMode>,
    /// Stale reads. They guarantee nothing and are not part of the history.
    pub stale_permille: u64,
    pub sessions: Option<SessionWorkload>,
}

impl Workload {
    pub fn uses_mode(&self, mode: ReadMode) -> bool {
        self.reads_percent > 0 && self.reads.iter().zip(0..self.clients).any(|(reads, _)| *reads == mode)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionWorkload {
    /// The number of clients that share a session, and so the maximum of its requests in flight.
    pub window: u64,
    /// A session expires after this time without a request.
    pub ttl: Duration,
    /// Retries of a write without an answer, before the client gives up.
    pub retries_max: u32,
    /// Writes that are sent to a second node at once.
    pub duplicates_permille: u64,
    /// Operations after which all clients of the session sleep until it has expired.
    pub sleeps_permille: u64,
}
