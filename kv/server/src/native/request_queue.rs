//! A client's queued requests, which are sorted by kind and taken out in batches.
//!
//! ```text
//!   requests ─┬─ writes ──▶ next_batch: the next part, for one entry of the log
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
use kv_core::write::{Batcher, Deadline, SESSION_REPLIES_MAX, WriteBatch};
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

/// The tag that identifies a queued write.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) id: u64,
    pub(super) deadline: Deadline,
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
    writes: Batcher<Write>,
    /// No waiting write must start before this time.
    first_start_by: Option<Instant>,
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
        RequestQueue { writes, first_start_by: None, gets, scans, open: 0, open_bytes: 0, memory, reservation }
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

    /// Adds a read with its `timeout` or a write with its `deadline`, unless the service does not admit the request.
    pub(super) async fn push(
        &mut self,
        service: &Service,
        principal: &Principal,
        ClientRequest { id, request }: ClientRequest,
        timeout: Duration,
        deadline: Deadline,
    ) -> Result<(), Error> {
        self.open_bytes += match request {
            Request::Write(request) => {
                let bytes = request.command.bytes();
                self.writes.push(service.write().admit(principal, request).await?, Write { id, deadline });
                self.first_start_by = self.first_start_by.into_iter().chain([deadline.start_by()]).min();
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
        self.writes.queued_requests() > 0
    }

    /// Takes the next part of the writes, as far as it fits into one entry.
    pub(super) fn next_batch(&mut self, bytes_max: usize) -> Option<WriteBatch<Write>> {
        let (now, requests) =
            (Instant::now(), part_requests(self.writes.queued_requests(), self.open, UNDIVIDED_WRITES_MAX));
        self.writes.next_batch_of(requests, bytes_max, |first, next| next.deadline.is_close_to(first.deadline, now))
    }

    /// Returns when [`RequestQueue::reject_overdue`] must be called next.
    pub(super) fn next_overdue(&self) -> Option<Instant> {
        self.first_start_by.filter(|_| self.has_writes())
    }

    /// Fails the writes that have waited too long, while their client can still learn that they were not applied.
    pub(super) fn reject_overdue(&mut self, responses: &mut Vec<ClientResponse>) {
        let Some(now) = self.next_overdue().and_then(|due| Some(Instant::now()).filter(|now| due <= *now)) else {
            return;
        };
        let (before, mut bytes, mut next) = (responses.len(), 0, None);
        self.writes.remove_if(|request, &Write { id, deadline }| {
            let Err(error) = deadline.start(now) else {
                next = next.into_iter().chain([deadline.start_by()]).min();
                return false;
            };
            bytes += request.command().bytes();
            responses.push(ClientResponse { id, response: Response::Failed(failure(error)) });
            true
        });
        self.first_start_by = next;
        self.complete(responses.len() - before, bytes);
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
        while let Some(batch) = self.writes.next_batch() {
            ids.extend(batch.tags.iter().map(|write| write.id));
            bytes += batch.bytes;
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
