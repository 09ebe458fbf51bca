//! A client's connection: reads requests, runs them, and writes responses, all in one task.
//!
//! ```text
//!   read ─▶ backlog ─▶ in progress: at most 8 batches, 4 barriers, 2 scans ─▶ responses ─▶ write
//! ```
//!
//! While the task is blocked on a client that does not read, it reads no further requests, which gives backpressure.
//! Values are looked up just before they are written, so queued responses take little memory. Large results reserve
//! memory in advance. A client that reads nothing for ten seconds is disconnected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::Data;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kv_api::protocol::Consistency;
use kv_api::wire::{
    ClientResponse, FRAME_REQUESTS_MAX, Failure, FrameError, HelloError, REQUESTS_BYTES_MAX, Requests, Response,
    ServerMessage, append_frame, close,
};
use kv_api::{Item, ScanItem, ScanPage};
use kv_core::auth::{Caller, Need, Permissions, Principal};
use kv_core::memory::{MemoryPool, Reservation};
use kv_core::read::{Lookup, PendingGet};
use kv_core::write::WriteBatch;
use kv_core::{AuthError, Error, Service};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout as within;
use transport_quic::{ClientConnection, RecvStream, SendStream};

use super::backlog::{Backlog, Gets, Scan, Write};
use super::incoming::{IncomingFrames, ReceiveError};
use super::pipeline::{UNDIVIDED_GETS_MAX, part_requests};
use super::slow_reader::{SendError, write_all};
use super::timing::RequestTimers;
use super::{Shared, failure, hello, watch};

/// The time limit for the hello, and for the client to read the end of the stream.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of chunks to read from the stream at once.
const CHUNKS_MAX: usize = 64;
/// The maximum number of batches in progress.
const BATCHES_MAX: usize = 8;
/// The maximum number of read barriers in progress, for each consistency. Stale gets must not wait behind barriers
/// that find no quorum.
const BARRIERS_MAX: usize = 4;
/// The maximum number of scans in progress.
const SCANS_MAX: usize = 2;
/// The target size of a frame. A single response may be larger.
const FRAME_BYTES_TARGET: usize = 256 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Revoked(AuthError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(
        "a frame of {requests} requests and {bytes} bytes is over the limit of {FRAME_REQUESTS_MAX} and {REQUESTS_BYTES_MAX}; \
         send smaller frames"
    )]
    TooMuch { requests: usize, bytes: usize },
    #[error(transparent)]
    Read(#[from] ReceiveError),
    #[error(transparent)]
    Write(#[from] SendError),
    #[error("the connection is lost: {0}")]
    Lost(String),
}

impl ConnectionError {
    fn code(&self) -> u32 {
        match self {
            ConnectionError::Hello(_) | ConnectionError::Revoked(_) => close::REJECTED,
            ConnectionError::Frame(_) | ConnectionError::TooMuch { .. } => close::BAD_FRAME,
            ConnectionError::Read(ReceiveError::Frame(_) | ReceiveError::Late) => close::BAD_FRAME,
            ConnectionError::Write(SendError::Stalled) => close::SLOW_READER,
            ConnectionError::Read(_) | ConnectionError::Write(_) | ConnectionError::Lost(_) => close::DONE,
        }
    }
}

/// Serves a client until it disconnects or the node stops.
pub(super) async fn serve(shared: Shared, connection: ClientConnection) {
    let name = connection.name().map(ToString::to_string);
    tracing::debug!(client = name, from = %connection.remote_address(), "client connected");
    let stopping = shared.stopping.clone();
    match serve_connection(shared, &connection).await {
        Ok(()) if *stopping.borrow() => connection.close(close::STOPPING, "the node is stopping; connect to another"),
        Ok(()) => connection.close(close::DONE, ""),
        Err(error) => {
            tracing::debug!(client = name, %error, "client's connection ended");
            connection.close(error.code(), &error.to_string());
        }
    }
}

async fn serve_connection(shared: Shared, connection: &ClientConnection) -> Result<(), ConnectionError> {
    let opened = within(TIMEOUT, connection.accept_stream()).await;
    let late = || ConnectionError::Lost("no hello in time".to_owned());
    let (mut send, mut receive) =
        opened.map_err(|_| late())?.map_err(|error| ConnectionError::Lost(error.to_string()))?;
    let address = connection.remote_address().ip().to_canonical();
    let caller = Caller { address, certificate: connection.name().cloned(), is_encrypted: true };
    let hello = hello::exchange(&shared.service, caller, &mut send, &mut receive);
    let principal = Arc::new(within(TIMEOUT, hello).await.map_err(|_| late())??);
    connection.enlarge_window();
    let service = shared.service.clone();
    tokio::select! {
        biased;
        outcome = serve_requests(shared, connection, principal.clone(), send, receive) => outcome,
        denial = service.auth().wait_for_revocation(&principal) => Err(ConnectionError::Revoked(denial)),
    }
}

async fn serve_requests(
    shared: Shared,
    connection: &ClientConnection,
    principal: Arc<Principal>,
    mut send: SendStream,
    mut receive: RecvStream,
) -> Result<(), ConnectionError> {
    let mut state = ConnectionState::new(shared.service.clone(), principal.clone());
    let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
    let (mut leader, mut stopping) = (shared.leader.clone(), shared.stopping.clone());
    let mut reading = true;
    // Dropping this set with the connection stops the watches.
    let mut watches = JoinSet::new();
    loop {
        let may_read = state.backlog.may_read();
        tokio::select! {
            // The rare events come first, so that a steady flow of requests cannot starve them.
            biased;
            opened = connection.accept_stream(), if reading => match opened {
                Ok((send, receive)) => {
                    watches.spawn_on(watch::serve(shared.clone(), principal.clone(), send, receive), &shared.watch_runtime);
                }
                Err(error) => return Err(ConnectionError::Lost(error.to_string())),
            },
            Some(_) = watches.join_next(), if !watches.is_empty() => {}
            Ok(()) = leader.changed() => {
                let leader = leader.borrow_and_update().clone();
                append_frame(&ServerMessage::Leader(leader), &mut state.out)?;
            }
            Ok(_) = stopping.wait_for(|stopping| *stopping), if reading => {
                reading = false;
                let rejected = state.backlog.reject_all();
                state.responses.extend(rejected);
            }
            read = state.frames.read(&mut receive, &mut chunks), if reading && may_read => reading = read?,
            Some(finished) = state.work.next(), if !state.work.is_empty() => state.finish(finished),
            // Let the other tasks send the previous part, and receive what has arrived, before the next part.
            () = yield_now(), if state.has_next_part() => {}
        }
        state.receive().await?;
        state.start_batch();
        state.poll_work();
        state.write_responses(&mut send).await?;
        if !reading && state.is_idle() {
            break;
        }
    }
    // Wait until the client has read the last responses, because closing the connection discards them.
    if send.finish().is_ok() {
        let _ = within(TIMEOUT, send.stopped()).await;
    }
    Ok(())
}

/// Work that has finished.
enum Done {
    Writes { responded: Vec<ClientResponse>, bytes: usize, result_bytes: usize, reservation: Reservation },
    Barrier { consistency: Consistency, gets: Vec<(u64, Data)>, outcome: Result<(), Failure> },
    Scan { responded: ClientResponse, bytes: usize, reservation: Reservation },
}

/// The state of a connection.
struct ConnectionState {
    service: Arc<Service>,
    principal: Arc<Principal>,
    frames: IncomingFrames,
    backlog: Backlog,
    timers: RequestTimers,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
    batches: usize,
    /// The memory that the batches in progress reserve for their results.
    result_bytes: usize,
    barriers: [usize; 3],
    scans: usize,
    /// Gets whose read barrier has passed.
    readable: VecDeque<(u64, Data)>,
    /// The responses that are not encoded yet.
    responses: Vec<ClientResponse>,
    out: Vec<u8>,
    /// The memory that is reserved for the results in `responses`.
    reserved: Vec<Reservation>,
}

impl ConnectionState {
    fn new(service: Arc<Service>, principal: Arc<Principal>) -> ConnectionState {
        let account = service.auth().account(&principal);
        ConnectionState {
            frames: IncomingFrames::new(service.memory().frames.for_account(account)),
            timers: RequestTimers::new(service.clone()),
            backlog: Backlog::new(service.memory().requests.for_account(account)),
            service,
            principal,
            work: FuturesUnordered::new(),
            batches: 0,
            result_bytes: 0,
            barriers: [0; 3],
            scans: 0,
            readable: VecDeque::new(),
            responses: Vec::new(),
            out: Vec::new(),
            reserved: Vec::new(),
        }
    }

    fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.work.is_empty() && !self.has_next_part()
    }

    /// Returns whether the connection can continue without waiting for an event.
    fn has_next_part(&self) -> bool {
        !self.readable.is_empty() || !self.responses.is_empty() || self.can_start_batch()
    }

    /// Moves the requests of all complete frames to the backlog.
    async fn receive(&mut self) -> Result<(), ConnectionError> {
        while let Some(Requests { timeout_ms, requests }) = self.frames.next_requests().await? {
            let bytes = requests.iter().map(|numbered| numbered.request.bytes()).sum();
            if requests.len() > FRAME_REQUESTS_MAX || bytes > REQUESTS_BYTES_MAX {
                return Err(ConnectionError::TooMuch { requests: requests.len(), bytes });
            }
            self.timers.start(&requests);
            let timeout = Duration::from_millis(timeout_ms.into()).min(self.service.settings().request_timeout);
            for request in requests {
                let id = request.id;
                if let Err(error) = self.backlog.push(&self.service, &self.principal, request, timeout).await {
                    self.responses.push(ClientResponse { id, response: Response::Failed(failure(error)) });
                }
            }
        }
        Ok(())
    }

    /// Starts waiting reads and collects finished work, until all remaining work has to wait.
    ///
    /// New work is polled here for the first time, because `FuturesUnordered` wakes its caller once it has polled all
    /// its futures. In the main loop, that wake-up would resume the task before the other tasks have run.
    fn poll_work(&mut self) {
        loop {
            self.start_reads();
            let Some(Some(finished)) = self.work.next().now_or_never() else { return };
            self.finish(finished);
        }
    }

    /// Returns whether writes are waiting and the limits allow another batch.
    fn can_start_batch(&self) -> bool {
        // One connection must leave memory for the results of other clients.
        self.backlog.has_writes()
            && self.batches < BATCHES_MAX
            && self.result_bytes < self.service.memory().results.capacity_bytes() / 2
    }

    /// Starts at most one batch, because the engine would write and send simultaneous batches together.
    fn start_batch(&mut self) {
        if self.can_start_batch()
            && let Some(batch) = self.backlog.next_batch()
        {
            self.batches += 1;
            self.result_bytes += batch.result_bytes;
            self.work.push(write(self.service.clone(), self.principal.clone(), batch).boxed());
        }
    }

    /// Starts waiting gets and scans, up to the limits.
    fn start_reads(&mut self) {
        for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
            if self.barriers[consistency as usize] >= BARRIERS_MAX {
                continue;
            }
            let gets = self.backlog.take_gets(consistency);
            if !gets.gets.is_empty() {
                self.barriers[consistency as usize] += 1;
                self.work
                    .push(wait_for_barrier(self.service.clone(), self.principal.clone(), consistency, gets).boxed());
            }
        }
        while self.scans < SCANS_MAX {
            let Some(next) = self.backlog.next_scan() else { break };
            self.scans += 1;
            self.work.push(scan(self.service.clone(), self.principal.clone(), next).boxed());
        }
    }

    fn finish(&mut self, finished: Done) {
        match finished {
            Done::Writes { responded, bytes, result_bytes, reservation } => {
                self.reserved.push(reservation);
                self.batches -= 1;
                self.result_bytes -= result_bytes;
                self.backlog.complete(responded.len(), bytes);
                self.responses.extend(responded);
            }
            Done::Barrier { consistency, gets, outcome } => {
                self.barriers[consistency as usize] -= 1;
                match outcome {
                    Ok(()) => self.readable.extend(gets),
                    Err(failure) => {
                        self.backlog.complete(gets.len(), gets.iter().map(|(_, key)| key.0.len()).sum());
                        let failed = |(id, _)| ClientResponse { id, response: Response::Failed(failure.clone()) };
                        self.responses.extend(gets.into_iter().map(failed));
                    }
                }
            }
            Done::Scan { responded, bytes, reservation } => {
                self.reserved.push(reservation);
                self.scans -= 1;
                self.backlog.complete(1, bytes);
                self.responses.push(responded);
            }
        }
    }

    /// Writes the finished responses and the next part of the readable gets. Values that are not in memory are read
    /// during the write, and their responses are left for the next call.
    async fn write_responses(&mut self, send: &mut SendStream) -> Result<(), ConnectionError> {
        let mut frame = std::mem::take(&mut self.responses);
        let (ids, pending) = self.read_from_memory(&mut frame);
        if !frame.is_empty() {
            self.append(frame)?;
        }
        let writing = write_all(send, Bytes::from(std::mem::take(&mut self.out)));
        // Only this connection waits for the disk.
        let reading = read_from_disk(&self.service, &self.principal, ids, pending);
        let (written, responses) = tokio::join!(writing, reading);
        self.responses = responses;
        self.reserved.clear();
        Ok(written?)
    }

    /// Takes the next part of the readable gets, up to about [`FRAME_BYTES_TARGET`] of values. Adds the gets whose
    /// values are in memory to the frame, and returns the other gets with their ids.
    fn read_from_memory(&mut self, frame: &mut Vec<ClientResponse>) -> (Vec<u64>, Vec<PendingGet>) {
        let (mut ids, mut pending) = (Vec::new(), Vec::new());
        // The values that the previous call has read count towards this part, because no pool reserves their memory.
        // Other responses must not count: a steady flow of large results would starve the gets.
        let values = frame.iter().filter(|responded| matches!(responded.response, Response::Got(_)));
        let mut bytes: usize = values.map(|responded| response_bytes(&responded.response)).sum();
        let gets = part_requests(self.readable.len(), self.backlog.outstanding(), UNDIVIDED_GETS_MAX);
        let responses_max = frame.len() + gets.min(FRAME_REQUESTS_MAX);
        frame.reserve(gets);
        // Fetch the permissions for each frame, because a slow client can keep gets waiting beyond a revocation.
        let mut permissions = None;
        while bytes < FRAME_BYTES_TARGET && frame.len() + pending.len() < responses_max {
            let Some((id, key)) = self.readable.pop_front() else { break };
            self.backlog.complete(1, key.len());
            let permissions = permissions.get_or_insert_with(|| self.service.auth().permissions(&self.principal));
            let response = match self.service.read().try_get(permissions, key) {
                Ok(Lookup::Found(item)) => Response::Got(item),
                Ok(Lookup::Pending(get)) => {
                    bytes += get.value_bytes;
                    ids.push(id);
                    pending.push(get);
                    continue;
                }
                Err(error) => Response::Failed(failure(error)),
            };
            bytes += response_bytes(&response);
            frame.push(ClientResponse { id, response });
        }
        (ids, pending)
    }

    /// Encodes responses. Large responses get their own frames, because together they could exceed a frame's limit.
    fn append(&mut self, responses: Vec<ClientResponse>) -> Result<(), ConnectionError> {
        self.timers.stop(&responses);
        let mut frame = Vec::with_capacity(responses.len());
        let mut bytes = 0;
        for responded in responses {
            let more = response_bytes(&responded.response);
            if bytes + more > FRAME_BYTES_TARGET && !frame.is_empty() {
                append_frame(&ServerMessage::Responses(std::mem::take(&mut frame)), &mut self.out)?;
                bytes = 0;
            }
            bytes += more;
            frame.push(responded);
        }
        Ok(append_frame(&ServerMessage::Responses(frame), &mut self.out)?)
    }
}

/// Returns the approximate size of a response in a frame.
fn response_bytes(response: &Response) -> usize {
    const FLAT: usize = 32;
    FLAT + match response {
        Response::Reply(reply) => reply.result_bytes(),
        Response::Got(Some(item)) => item.value.len(),
        Response::Scanned(page) => page.items.iter().map(ScanItem::bytes).sum(),
        Response::Failed(failure) => failure.message.len(),
        Response::Got(None) => 0,
    }
}

fn got(item: Result<Option<Item>, Error>) -> Response {
    item.map_or_else(|error| Response::Failed(failure(error)), Response::Got)
}

/// Returns the responses to gets whose values are not in memory.
async fn read_from_disk(
    service: &Service,
    principal: &Principal,
    ids: Vec<u64>,
    gets: Vec<PendingGet>,
) -> Vec<ClientResponse> {
    if gets.is_empty() {
        return Vec::new();
    }
    let items = service.read().finish_gets(principal, gets).await.unwrap_or_else(|error| vec![Err(error); ids.len()]);
    ids.into_iter().zip(items).map(|(id, item)| ClientResponse { id, response: got(item) }).collect()
}

fn results_of(service: &Service, principal: &Principal) -> MemoryPool {
    service.memory().results.for_account(service.auth().account(principal))
}

async fn write(service: Arc<Service>, principal: Arc<Principal>, batch: WriteBatch<Write>) -> Done {
    let WriteBatch { requests, tags, bytes, result_bytes } = batch;
    let (since, timeout) = (Instant::now(), tags.iter().map(|write| write.timeout).max().unwrap_or_default());
    let mut reservation = Reservation::default();
    let submitted = async {
        reservation = results_of(&service, &principal).reserve(result_bytes, timeout / 2).await?;
        service.write().submit(&principal, requests, timeout.saturating_sub(since.elapsed())).await
    };
    let response_of =
        |reply: Result<_, _>| reply.map_or_else(|denial| Response::Failed(failure(denial)), Response::Reply);
    let responses: Vec<Response> = match submitted.await {
        Ok(replies) => replies.into_iter().map(response_of).collect(),
        Err(error) => vec![Response::Failed(failure(error)); tags.len()],
    };
    reservation.shrink_to(responses.iter().map(response_bytes).sum());
    let responded =
        tags.into_iter().zip(responses).map(|(Write { id, .. }, response)| ClientResponse { id, response }).collect();
    Done::Writes { responded, bytes, result_bytes, reservation }
}

async fn wait_for_barrier(
    service: Arc<Service>,
    principal: Arc<Principal>,
    consistency: Consistency,
    group: Gets,
) -> Done {
    let Gets { gets, timeout } = group;
    // This only brings the permissions up to date. Each get is checked when its value is read.
    let check = |permissions: &Permissions| gets.iter().try_for_each(|(_, key)| permissions.check(Need::Get(key)));
    let outcome = match service.read().barrier(consistency, timeout).await {
        Ok(()) => service.auth().permissions_for(&principal, &check).await.map(drop).map_err(failure),
        Err(error) => Err(failure(error)),
    };
    Done::Barrier { consistency, gets, outcome }
}

async fn scan(service: Arc<Service>, principal: Arc<Principal>, scan: Scan) -> Done {
    let Scan { id, range, bytes, limit, consistency, timeout } = scan;
    let (reader, mut reservation) = (service.read(), Reservation::default());
    let page: Result<ScanPage, Error> = async {
        reader.barrier(consistency, timeout).await?;
        reservation = results_of(&service, &principal).reserve(reader.page_bytes_max(), timeout / 2).await?;
        reader.scan(&principal, range, limit.into()).await
    }
    .await;
    let response = page.map_or_else(|error| Response::Failed(failure(error)), Response::Scanned);
    reservation.shrink_to(response_bytes(&response));
    Done::Scan { responded: ClientResponse { id, response }, bytes, reservation }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::wire::{ClientRequest, Request};
    use kv_core::testing::{FakeLog, anonymous};

    use super::*;

    fn large_item() -> Item {
        let value = Data::from(vec![0_u8; FRAME_BYTES_TARGET]);
        Item { value, version: 1, create_revision: 1, mod_revision: 1, session: None }
    }

    /// Returns whether a readable get joins a frame that already has these responses.
    async fn get_joins(responses: Vec<Response>) -> bool {
        let mut state = ConnectionState::new(FakeLog::alone().service(), anonymous());
        let request = Request::Get { key: Data::from("k"), consistency: Consistency::Stale };
        let get = ClientRequest { id: 0, request };
        state.backlog.push(&state.service, &state.principal, get, TIMEOUT).await.unwrap();
        state.readable.extend(state.backlog.take_gets(Consistency::Stale).gets);
        let mut frame = Vec::from_iter(responses.into_iter().map(|response| ClientResponse { id: 1, response }));
        state.read_from_memory(&mut frame);
        frame.last() == Some(&ClientResponse { id: 0, response: Response::Got(None) })
    }

    #[tokio::test]
    async fn the_responses_to_scans_do_not_postpone_a_get() {
        let items = vec![ScanItem { key: Data::from("large"), item: large_item() }];
        assert!(get_joins(vec![Response::Scanned(ScanPage { items, ..ScanPage::default() })]).await);
        assert!(get_joins(vec![Response::Scanned(ScanPage::default()); FRAME_REQUESTS_MAX]).await);
    }

    #[tokio::test]
    async fn a_get_waits_until_a_large_value_from_the_disk_is_written() {
        assert!(!get_joins(vec![Response::Got(Some(large_item()))]).await);
    }
}
