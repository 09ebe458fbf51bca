//! A client's queued requests, which are sorted by kind and taken out in batches.
//!
//! ```text
//!   requests ─┬─ writes ──▶ next_batch: the next part, for the proposer
//!             ├─ gets ────▶ take_gets: all with the same consistency
//!             └─ scans ───▶ next_scan
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::Data;
use kv_api::KeyRange;
use kv_api::protocol::Consistency;
use kv_api::wire::{ClientRequest, ClientResponse, Request, Response, SESSION_NUMBERS_MAX};
use kv_core::auth::Principal;
use kv_core::memory::{MemoryPool, Reservation};
use kv_core::write::{Checked, EntrySize, SESSION_REPLIES_MAX, are_deadlines_close};
use kv_core::{Error, Service};
use runtime::time::Instant;

use super::failure;
use super::pipeline::{UNDIVIDED_WRITES_MAX, part_requests};

/// A client may have this many sequence numbers outstanding, so the state machine must keep as many replies.
const _: () = assert!(SESSION_NUMBERS_MAX <= SESSION_REPLIES_MAX as u64);

/// The maximum number of outstanding requests per connection.
pub(super) const WINDOW: usize = 4096;
/// The maximum total size of a connection's outstanding requests. At this limit, the server stops reading the
/// connection.
const OPEN_BYTES_MAX: usize = 16 << 20;
/// A connection may have this many bytes of outstanding requests even if the node's request pool is exhausted. So a
/// connection that stops reading always has requests in progress, whose completion wakes it.
const FREE_BYTES: usize = 64 << 10;

struct Write {
    id: u64,
    request: Checked,
    deadline: Instant,
}

/// Writes that are submitted together, and get their responses together.
#[derive(Debug)]
pub(super) struct WriteBatch {
    pub(super) ids: Vec<u64>,
    pub(super) requests: Vec<Checked>,
    pub(super) size: EntrySize,
    /// The earliest deadline among the requests.
    pub(super) deadline: Instant,
}

/// Gets that share a read barrier.
#[derive(Debug, Default)]
pub(super) struct Gets {
    /// The id and the key of each request.
    pub(super) gets: Vec<(u64, Data)>,
    /// The maximum timeout among the requests.
    pub(super) timeout: Duration,
}

#[derive(Debug)]
pub(super) struct Scan {
    pub(super) id: u64,
    pub(super) range: KeyRange,
    /// The bytes that this scan adds to the request queue.
    pub(super) bytes: usize,
    pub(super) limit: u32,
    pub(super) consistency: Consistency,
    pub(super) timeout: Duration,
}

pub(super) struct RequestQueue {
    writes: VecDeque<Write>,
    gets: [Gets; 3],
    scans: VecDeque<Scan>,
    open: usize,
    open_bytes: usize,
    memory: MemoryPool,
    reservation: Reservation,
}

impl RequestQueue {
    pub(super) fn new(memory: MemoryPool) -> RequestQueue {
        let (writes, gets, scans, reservation) = Default::default();
        RequestQueue { writes, gets, scans, open: 0, open_bytes: 0, memory, reservation }
    }

    /// Reserves memory for the outstanding requests, and returns whether more requests may be read. A request's size is
    /// known only after it was read, so a connection may exceed its reservation by the size of one read.
    pub(super) fn may_read(&mut self) -> bool {
        let needed_bytes = if self.open_bytes < FREE_BYTES { 0 } else { self.open_bytes };
        let is_reserved = self.memory.try_resize(&mut self.reservation, needed_bytes).is_ok();
        is_reserved && self.open < WINDOW && self.open_bytes < OPEN_BYTES_MAX
    }

    /// Returns whether every request has its response.
    pub(super) fn is_empty(&self) -> bool {
        self.open == 0
    }

    /// Returns the number of requests that have no response yet.
    pub(super) fn outstanding(&self) -> usize {
        self.open
    }

    /// Records that these requests, of `bytes` in total, have their responses.
    pub(super) fn complete(&mut self, requests: usize, bytes: usize) {
        assert!(requests <= self.open && bytes <= self.open_bytes, "more responses than requests");
        self.open -= requests;
        self.open_bytes -= bytes;
    }

    /// Adds a read with its `timeout` or a write with its `deadline`, unless the request fails a check.
    pub(super) async fn push(
        &mut self,
        service: &Service,
        principal: &Principal,
        ClientRequest { id, request }: ClientRequest,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.open_bytes += match request {
            Request::Write(request) => {
                let bytes = request.command.bytes();
                self.writes.push_back(Write {
                    id,
                    request: service.write().check(principal, request).await?,
                    deadline,
                });
                bytes
            }
            Request::Get { key, consistency } => {
                service.read().check_key(&key)?;
                let (bytes, group) = (key.len(), &mut self.gets[consistency as usize]);
                group.gets.push((id, key));
                group.timeout = group.timeout.max(timeout);
                bytes
            }
            Request::Scan { range, limit, consistency } => {
                service.read().check_range(&range)?;
                let bytes = range.bytes();
                self.scans.push_back(Scan { id, range, bytes, limit, consistency, timeout });
                bytes
            }
        };
        self.open += 1;
        Ok(())
    }

    /// Returns whether writes wait for a batch.
    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Takes the next part of the writes. It is no larger than an entry, which bounds the memory for its results.
    pub(super) fn next_batch(&mut self) -> Option<WriteBatch> {
        let (first, now) = (self.writes.front()?.deadline, Instant::now());
        let count = part_requests(self.writes.len(), self.open, UNDIVIDED_WRITES_MAX);
        let (ids, requests) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut batch = WriteBatch { ids, requests, size: EntrySize::default(), deadline: first };
        while batch.ids.len() < count
            && let Some(write) = self.writes.pop_front()
        {
            let size = batch.size.with(write.request.command());
            if !(batch.ids.is_empty() || size.is_within_limits() && are_deadlines_close(first, write.deadline, now)) {
                self.writes.push_front(write);
                break;
            }
            batch.ids.push(write.id);
            batch.requests.push(write.request);
            (batch.size, batch.deadline) = (size, batch.deadline.min(write.deadline));
        }
        if self.writes.is_empty() {
            // A node has thousands of connections, and most of them are idle.
            self.writes = VecDeque::new();
        }
        Some(batch)
    }

    pub(super) fn has_gets(&self, consistency: Consistency) -> bool {
        !self.gets[consistency as usize].gets.is_empty()
    }

    /// Takes all gets with this consistency.
    pub(super) fn take_gets(&mut self, consistency: Consistency) -> Gets {
        std::mem::take(&mut self.gets[consistency as usize])
    }

    pub(super) fn next_scan(&mut self) -> Option<Scan> {
        self.scans.pop_front()
    }

    /// Fails all waiting requests because the node is stopping.
    pub(super) fn reject_all(&mut self) -> Vec<ClientResponse> {
        let mut ids: Vec<u64> = Vec::new();
        let mut bytes = 0;
        for write in self.writes.drain(..) {
            ids.push(write.id);
            bytes += write.request.command().bytes();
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
        let response = Response::Failed(failure(Error::stopping()));
        ids.into_iter().map(|id| ClientResponse { id, response: response.clone() }).collect()
    }
}
