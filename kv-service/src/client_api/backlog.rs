//! A client's queued requests, which are sorted by kind and taken out in batches.
//!
//! ```text
//!   requests ─┬─ writes ──▶ next_batch: as many as fit into one entry of the log
//!             ├─ gets ────▶ take_gets: all with the same consistency
//!             └─ scans ───▶ next_scan
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::Data;
use kv_client::protocol::{Consistency, ErrorCode};
use kv_client::wire::{Answer, ClientAnswer, ClientRequest, Request, SESSION_NUMBERS_MAX};
use kv_machine::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, CommandError, KeyRange, KvLimits, Quantity, SESSION_REPLIES_MAX,
};

use super::memory::ClientMemory;
use crate::http::ApiError;

/// A client may have this many sequence numbers outstanding, so the state machine must keep as many replies.
const _: () = assert!(SESSION_NUMBERS_MAX <= SESSION_REPLIES_MAX as u64);

/// The maximum number of outstanding requests per connection.
pub(super) const WINDOW: usize = 4096;
/// The maximum size of the outstanding requests. Beyond it, the connection is no longer read.
const OPEN_BYTES_MAX: usize = 16 << 20;
/// A connection may have this many bytes of outstanding requests even if the node's memory for requests is full. It
/// then always has requests whose responses wake it.
const FREE_BYTES: usize = 64 << 10;
/// The maximum number of requests in a batch, which becomes one entry of the log.
const BATCH_REQUESTS_MAX: usize = 1024;
/// The maximum size of a batch. A single request may be larger.
const BATCH_BYTES_MAX: usize = 1 << 20;

struct Write {
    id: u64,
    request: kv_machine::Request,
    bytes: usize,
    /// The maximum number of bytes that the request's reads may return.
    result_bytes: usize,
    timeout: Duration,
}

/// Writes for one entry of the log.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    pub(super) ids: Vec<u64>,
    pub(super) requests: Vec<kv_machine::Request>,
    /// The approximate size.
    pub(super) bytes: usize,
    /// The maximum number of bytes that the reads of all requests may return.
    pub(super) result_bytes: usize,
    /// The longest timeout of the requests.
    pub(super) timeout: Duration,
}

/// Gets that share a read barrier.
#[derive(Debug, Default)]
pub(super) struct Gets {
    /// The id and the key of each request.
    pub(super) gets: Vec<(u64, Data)>,
    /// The longest timeout of the requests.
    pub(super) timeout: Duration,
}

#[derive(Debug)]
pub(super) struct Scan {
    pub(super) id: u64,
    pub(super) range: KeyRange,
    /// The size with which it is counted in the backlog.
    pub(super) bytes: usize,
    pub(super) limit: u32,
    pub(super) consistency: Consistency,
    pub(super) timeout: Duration,
}

#[derive(Default)]
pub(super) struct Backlog {
    writes: VecDeque<Write>,
    gets: [Gets; 3],
    scans: VecDeque<Scan>,
    open: usize,
    open_bytes: usize,
    memory: Arc<ClientMemory>,
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.memory.remove_requests(self.open_bytes);
    }
}

impl Backlog {
    pub(super) fn new(memory: Arc<ClientMemory>) -> Backlog {
        let (writes, gets, scans) = Default::default();
        Backlog { writes, gets, scans, open: 0, open_bytes: 0, memory }
    }

    /// Returns whether the client may send more.
    pub(super) fn has_room(&self) -> bool {
        let is_small = self.open_bytes < FREE_BYTES;
        self.open < WINDOW && self.open_bytes < OPEN_BYTES_MAX && (is_small || self.memory.has_room_for_requests())
    }

    /// Returns whether every request has its response.
    pub(super) fn is_empty(&self) -> bool {
        self.open == 0
    }

    /// Records that these requests, of `bytes` in total, have their responses.
    pub(super) fn complete(&mut self, requests: usize, bytes: usize) {
        assert!(requests <= self.open && bytes <= self.open_bytes, "more was answered than asked");
        self.open -= requests;
        self.open_bytes -= bytes;
        self.memory.remove_requests(bytes);
    }

    /// Adds a request. Returns the response at once if the request is invalid.
    pub(super) fn push(
        &mut self,
        numbered: ClientRequest,
        timeout: Duration,
        limits: &KvLimits,
    ) -> Option<ClientAnswer> {
        let ClientRequest { id, request } = numbered;
        let outcome = match request {
            Request::Write(request) => request.command.check(limits).map(|()| {
                let (bytes, result_bytes) = (request.command.bytes(), request.command.result_bytes_max());
                self.writes.push_back(Write { id, request, bytes, result_bytes, timeout });
                self.count(bytes);
            }),
            Request::Get { key, consistency } => limits.check_key(&key).map(|()| {
                let bytes = key.len();
                let group = &mut self.gets[consistency as usize];
                group.gets.push((id, key));
                group.timeout = group.timeout.max(timeout);
                self.count(bytes);
            }),
            Request::Scan { range, limit, consistency } => check_range(&range, limits).map(|()| {
                let bytes = range.bytes();
                self.scans.push_back(Scan { id, range, bytes, limit, consistency, timeout });
                self.count(bytes);
            }),
        };
        outcome.err().map(|error| ClientAnswer { id, answer: Answer::Failed(ApiError::from(error).into()) })
    }

    fn count(&mut self, bytes: usize) {
        self.open += 1;
        self.open_bytes += bytes;
        self.memory.add_request(bytes);
    }

    /// Takes as many of the next writes as fit into one entry.
    pub(super) fn next_batch(&mut self) -> Option<WriteBatch> {
        let mut batch = WriteBatch::default();
        let mut written_bytes = 0;
        while let Some(next) = self.writes.front() {
            let is_full = batch.requests.len() >= BATCH_REQUESTS_MAX || batch.bytes + next.bytes > BATCH_BYTES_MAX;
            // The reads of a batch share one limit and its writes another. A request must not fail because of the
            // others.
            let more_written = next.request.command.written_bytes_max();
            let exceeds_limits = batch.result_bytes + next.result_bytes > BATCH_RESULT_BYTES_MAX
                || written_bytes + more_written > BATCH_WRITTEN_BYTES_MAX;
            if !batch.requests.is_empty() && (is_full || exceeds_limits) {
                break;
            }
            let Some(Write { id, request, bytes, result_bytes, timeout }) = self.writes.pop_front() else { break };
            batch.ids.push(id);
            batch.requests.push(request);
            batch.bytes += bytes;
            batch.timeout = batch.timeout.max(timeout);
            batch.result_bytes += result_bytes;
            written_bytes += more_written;
        }
        (!batch.requests.is_empty()).then_some(batch)
    }

    /// Takes all gets with this consistency.
    pub(super) fn take_gets(&mut self, consistency: Consistency) -> Gets {
        std::mem::take(&mut self.gets[consistency as usize])
    }

    pub(super) fn next_scan(&mut self) -> Option<Scan> {
        self.scans.pop_front()
    }

    /// Fails all waiting requests because the node is stopping.
    pub(super) fn reject_all(&mut self) -> Vec<ClientAnswer> {
        let mut ids: Vec<u64> = Vec::new();
        let mut bytes = 0;
        for write in self.writes.drain(..) {
            ids.push(write.id);
            bytes += write.bytes;
        }
        for (id, key) in self.gets.iter_mut().flat_map(|group| group.gets.drain(..)) {
            ids.push(id);
            bytes += key.0.len();
        }
        for scan in self.scans.drain(..) {
            ids.push(scan.id);
            bytes += scan.bytes;
        }
        self.complete(ids.len(), bytes);
        let answer =
            Answer::Failed(ApiError::new(ErrorCode::Stopping, "the node is stopping; retry at another node").into());
        ids.into_iter().map(|id| ClientAnswer { id, answer: answer.clone() }).collect()
    }
}

/// Limits the ends of a range to the longest key plus the byte that makes the next key, so that ranges cannot take much
/// memory.
pub(super) fn check_range(range: &KeyRange, limits: &KvLimits) -> Result<(), CommandError> {
    let longest = range.start.len().max(range.end.as_ref().map_or(0, |end| end.len()));
    Quantity::KeyBytes.check(longest, limits.key_bytes_max.min(KvLimits::APPLIED.key_bytes_max) + 1)
}
