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
    /// The share of stale reads, in permille. They guarantee nothing and are not part of the history.
    pub stale_permille: u64,
    /// The share of gets, puts, deletes and compare-and-swaps that use the multi-version API, in percent.
    pub mvcc_percent: u64,
    pub sessions: Option<SessionWorkload>,
}

impl Workload {
    pub fn uses_mode(&self, mode: ReadMode) -> bool {
        self.reads_percent > 0 && self.reads.iter().zip(0..self.clients).any(|(reads, _)| *reads == mode)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionWorkload {
    /// The number of clients that share a session, which is also the session's maximum number of requests in flight.
    pub window: u64,
    /// A session expires after this time without a request.
    pub ttl: Duration,
    /// The maximum number of retries of a write that gets no response.
    pub retries_max: u32,
    /// The share of writes that are also sent to a second node, in permille.
    pub duplicates_permille: u64,
    /// The share of operations, in permille, after which all clients of the session sleep until it has expired.
    pub sleeps_permille: u64,
}
