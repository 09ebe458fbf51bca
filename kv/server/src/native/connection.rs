//! A client's connection: reads requests, runs them, and writes responses, all in one task.
//!
//! ```text
//!   read ─▶ queue ─▶ in progress: all writes, at most 4 barriers and 2 scans ─▶ responses ─▶ write
//! ```
//!
//! While the task is blocked on a client that does not read, it reads no further requests, which gives backpressure.
//! Values are looked up just before they are written, so queued responses take little memory. Large results reserve
//! memory in advance. A client that reads nothing for ten seconds is disconnected.
//!
//! A client leaves a node that is silent for a few round trips. So the task responds to probes, acknowledges the parts
//! of a frame that arrives slowly, and says when it stops reading: see [`ConnectionState::report_liveness`].

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use consensus_api::Data;
use consensus_api::LogIndex;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt, StreamExt, pending, poll};
use kv_api::protocol::Consistency;
use kv_api::wire::{
    ClientResponse, FRAME_REQUESTS_MAX, FrameError, REQUESTS_BYTES_MAX, Requests, Response, ServerMessage, append_frame,
};
use kv_core::auth::Principal;
use kv_core::listener::{Stream, close_with};
use kv_core::memory::{MemoryPool, Reservation};
use kv_core::read::{Lookup, PendingGet};
use kv_core::{AuthError, Service};
use runtime::time::Instant;
use tokio::sync::watch;
use tokio::task::yield_now;

use super::failure;
use super::incoming::{Arrived, IncomingFrames, ReceiveError};
use super::outgoing::write_all;
use super::pipeline::{UNDIVIDED_GETS_MAX, part_requests};
use super::request_queue::RequestQueue;
use super::timing::RequestTimers;
use super::work::{Done, read_from_disk, response_bytes, scan, wait_for_barrier, write};

/// The minimum time between two acknowledgements for the parts of a frame.
const ACKNOWLEDGEMENT_INTERVAL: Duration = Duration::from_millis(2);
/// Up to this number of batches in progress, polling all of them in each turn costs less than a waker for each.
const POLLED_BATCHES_MAX: usize = 8;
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
    Write(#[from] std::io::Error),
}

/// A rare event that concerns a connection.
enum Event {
    Announcement(ServerMessage),
    Stopping,
    Revoked(AuthError),
}

/// The set polls only a source that has woken it, so the events cost a request little.
type Events = SelectAll<BoxStream<'static, Event>>;

fn events(
    state: &ConnectionState,
    announcements: BoxStream<'static, ServerMessage>,
    mut stopped: watch::Receiver<()>,
) -> Events {
    let stopping = async move { stopped.changed().map(|_| Event::Stopping).await };
    let (service, principal) = (state.service.clone(), state.principal.clone());
    let revoked = async move { Event::Revoked(service.auth().wait_for_revocation(&principal).await) };
    stream::select_all([
        announcements.map(Event::Announcement).boxed(),
        stream::once(stopping).boxed(),
        stream::once(revoked).boxed(),
    ])
}

/// Serves a client's requests until it disconnects or the node stops. The node waits for `stopped` to be dropped.
pub(super) async fn serve(
    service: Arc<Service>,
    principal: Arc<Principal>,
    mut stream: Box<dyn Stream>,
    announcements: BoxStream<'static, ServerMessage>,
    stopped: watch::Receiver<()>,
) {
    let mut state = ConnectionState::new(service, principal);
    let events = events(&state, announcements, stopped.clone());
    // In a task of its own, a request does not pass through the futures of the listener and the hello.
    let serving = async move { (serve_requests(&mut state, events, &mut *stream).await, stream) };
    // A task fails only by a panic, which has been logged.
    let Ok((outcome, mut stream)) = runtime::spawn(serving).abort_on_drop().await else { return };
    let reason = match outcome {
        Ok(()) => "the node is stopping; connect to another".to_owned(),
        Err(error @ (ConnectionError::Read(ReceiveError::Read(_)) | ConnectionError::Write(_))) => {
            return tracing::debug!(%error, "client's connection lost");
        }
        Err(error) => error.to_string(),
    };
    tracing::debug!(reason, "client's connection closed");
    let mut last_frame = Vec::new();
    // Without this frame, the client only misses the reason.
    let _ = append_frame(&ServerMessage::Closed(reason), &mut last_frame);
    close_with(&mut *stream, &last_frame).await;
}

/// Returns `Ok` once the node is stopping and all requests have their responses.
async fn serve_requests(
    state: &mut ConnectionState,
    mut events: Events,
    stream: &mut dyn Stream,
) -> Result<(), ConnectionError> {
    loop {
        // With hundreds of connections, the memory of a task has left the CPU's cache before each request. In a box, the
        // variables of a turn get the memory that the previous connection has just freed.
        let mut turn = Box::pin(state.take_turn(&mut events, stream));
        let next = match poll!(&mut turn) {
            Poll::Ready(next) => next?,
            // While a turn waits, it uses up the wake-ups of the sources that it has already polled.
            Poll::Pending => turn.as_mut().await.map(|_| Next::Turn)?,
        };
        drop(turn);
        match next {
            _ if state.is_stopping && state.is_idle() => return Ok(()),
            // Let the other tasks send the previous part, and receive what has arrived, before the next part.
            Next::Turn => yield_now().await,
            Next::Sleep => pending!(),
        }
    }
}

/// What a connection does after a turn.
enum Next {
    Turn,
    /// Every source is pending, and will wake the task.
    Sleep,
}

/// The state of a connection.
struct ConnectionState {
    service: Arc<Service>,
    principal: Arc<Principal>,
    frames: IncomingFrames,
    queue: RequestQueue,
    timers: RequestTimers,
    /// The batches, barriers and scans in progress. They are few, so each turn polls all of them.
    work: Vec<BoxFuture<'static, Done>>,
    /// How many of these futures the current turn has polled.
    polled: usize,
    /// The further batches in progress, which a long round trip or an overload adds.
    more_batches: Option<FuturesUnordered<BoxFuture<'static, Done>>>,
    may_read: bool,
    is_stopping: bool,
    batches: usize,
    /// The connection's share of the memory for results, once it needs any. It must leave memory for other clients.
    results: Option<MemoryPool>,
    barriers: [usize; 3],
    scans: usize,
    /// Whether values are being read from the disk. Later gets wait meanwhile, because no pool reserves their memory.
    is_reading_values: bool,
    /// Gets whose read barrier has passed.
    readable: VecDeque<(u64, Data)>,
    /// The responses that are not encoded yet.
    responses: Vec<ClientResponse>,
    out: Vec<u8>,
    /// The memory that is reserved for the results in `responses`.
    reserved: Vec<Reservation>,
    /// Whether the client must be told that the node is alive.
    owes_alive: bool,
    /// The applied index at the last probe, if writes were in progress.
    applied_at_probe: Option<LogIndex>,
    acknowledged_at: Instant,
    /// Whether the client was last told that the node is busy.
    is_busy: bool,
}

impl ConnectionState {
    fn new(service: Arc<Service>, principal: Arc<Principal>) -> ConnectionState {
        let account = service.auth().account(&principal);
        ConnectionState {
            frames: IncomingFrames::new(service.memory().frames.for_account(account)),
            timers: RequestTimers::new(service.clone()),
            queue: RequestQueue::new(service.memory().requests.for_account(account)),
            service,
            principal,
            work: Vec::new(),
            polled: 0,
            more_batches: None,
            may_read: true,
            is_stopping: false,
            batches: 0,
            results: None,
            barriers: [0; 3],
            scans: 0,
            is_reading_values: false,
            readable: VecDeque::new(),
            responses: Vec::new(),
            out: Vec::new(),
            reserved: Vec::new(),
            owes_alive: false,
            applied_at_probe: None,
            acknowledged_at: Instant::now(),
            is_busy: false,
        }
    }

    /// Polls each source once, starts what may start, and writes the finished responses. It rarely waits: for a client that
    /// does not read, for the decoding of a large frame, or near a space limit.
    async fn take_turn(&mut self, events: &mut Events, stream: &mut dyn Stream) -> Result<Next, ConnectionError> {
        while let Poll::Ready(Some(event)) = poll!(events.next()) {
            self.on_event(event)?;
        }
        let mut has_input = false;
        if self.may_read
            && let Poll::Ready(read) = poll!(poll_fn(|context| self.frames.poll_read(context, stream)))
        {
            has_input = read? == Arrived::Part;
            self.receive().await?;
            has_input |= self.frames.is_large();
        }
        poll_fn(|context| Poll::Ready(self.advance(context))).await?;
        let may_read = !self.is_stopping && self.queue.may_read();
        has_input |= may_read && !self.may_read;
        self.may_read = may_read;
        self.report_liveness()?;
        if !self.out.is_empty() {
            write_all(stream, &std::mem::take(&mut self.out)).await?;
            self.reserved.clear();
        }
        Ok(if has_input || self.has_next_part() { Next::Turn } else { Next::Sleep })
    }

    fn on_event(&mut self, event: Event) -> Result<(), ConnectionError> {
        match event {
            Event::Announcement(message) => append_frame(&message, &mut self.out)?,
            Event::Revoked(denial) => return Err(ConnectionError::Revoked(denial)),
            Event::Stopping => {
                (self.is_stopping, self.may_read) = (true, false);
                self.responses.extend(self.queue.reject_all());
            }
        }
        Ok(())
    }

    /// Moves the requests from the request queue to their encoded responses, as far as possible.
    fn advance(&mut self, context: &mut Context<'_>) -> Result<(), ConnectionError> {
        self.polled = 0;
        self.poll_work(context);
        self.start_batch();
        self.poll_work(context);
        self.encode_responses()?;
        self.poll_work(context);
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.work.is_empty() && !self.has_next_part()
    }

    /// Returns whether the connection can continue without waiting for an event.
    fn has_next_part(&self) -> bool {
        (!self.readable.is_empty() && !self.is_reading_values) || !self.responses.is_empty() || self.queue.has_writes()
    }

    /// Moves the requests of all complete frames to the request queue.
    async fn receive(&mut self) -> Result<(), ConnectionError> {
        while let Some(Requests { timeout_ms, requests }) = self.frames.next_requests().await? {
            if requests.is_empty() {
                self.on_probe()?;
            }
            let bytes = requests.iter().map(|numbered| numbered.request.bytes()).sum();
            if requests.len() > FRAME_REQUESTS_MAX || bytes > REQUESTS_BYTES_MAX {
                return Err(ConnectionError::TooMuch { requests: requests.len(), bytes });
            }
            let (now, of_client) = (Instant::now(), Duration::from_millis(timeout_ms.into()));
            self.timers.start(&requests, now);
            let deadline = now + of_client;
            let timeout = of_client.min(self.service.settings().request_timeout);
            for request in requests {
                let id = request.id;
                if let Err(error) = self.queue.push(&self.service, &self.principal, request, timeout, deadline).await {
                    self.responses.push(ClientResponse { id, response: Response::Failed(failure(error)) });
                }
            }
        }
        if self.frames.has_part() && self.acknowledged_at.elapsed() >= ACKNOWLEDGEMENT_INTERVAL {
            self.acknowledged_at = Instant::now();
            append_frame(&ServerMessage::Receiving, &mut self.out)?;
        }
        Ok(())
    }

    /// Also reports progress if requests wait while the node applies entries. Otherwise the client would take an
    /// overloaded node for a hung node, and add to the load with copies of its writes.
    fn on_probe(&mut self) -> Result<(), FrameError> {
        self.owes_alive = true;
        let applied = (self.batches > 0).then(|| self.service.status().replica().applied_index);
        let before = std::mem::replace(&mut self.applied_at_probe, applied);
        if before.is_some() && before < applied {
            append_frame(&ServerMessage::Receiving, &mut self.out)
        } else {
            Ok(())
        }
    }

    /// Tells the client that the node is alive, or that it is busy. A probe would wait behind the requests that the
    /// node does not read, so without the second message an overloaded node would seem to have failed.
    fn report_liveness(&mut self) -> Result<(), FrameError> {
        let is_busy = !self.may_read || self.frames.is_large();
        let has_changed = std::mem::replace(&mut self.is_busy, is_busy) != is_busy;
        if std::mem::take(&mut self.owes_alive) || has_changed {
            append_frame(&if is_busy { ServerMessage::Busy } else { ServerMessage::Alive }, &mut self.out)?;
        }
        Ok(())
    }

    /// Starts waiting reads, and polls the work that this turn has not polled yet.
    fn poll_work(&mut self, context: &mut Context<'_>) {
        while let Some(Poll::Ready(Some(finished))) = self.more_batches.as_mut().map(|it| it.poll_next_unpin(context)) {
            self.finish(finished);
        }
        self.start_reads();
        while let Some(work) = self.work.get_mut(self.polled) {
            if let Poll::Ready(finished) = work.poll_unpin(context) {
                drop(self.work.remove(self.polled));
                self.finish(finished);
                self.start_reads();
            } else {
                self.polled += 1;
            }
        }
    }

    /// Starts at most one batch, because the engine would write and send simultaneous batches together.
    fn start_batch(&mut self) {
        let Some(batch) = self.queue.next_batch() else { return };
        let share = || {
            let exhausted =
                "this connection's results take as much of the node's memory as they may; retry in a second";
            MemoryPool::new(self.service.memory().results.capacity_bytes() / 2, exhausted)
        };
        let results = (batch.size.result_bytes > 0).then(|| self.results.get_or_insert_with(share).clone());
        let work = write(self.service.clone(), self.principal.clone(), results, batch).boxed();
        self.batches += 1;
        if self.batches <= POLLED_BATCHES_MAX {
            self.work.push(work);
        } else {
            self.more_batches.get_or_insert_default().push(work);
        }
    }

    /// Starts waiting gets and scans, up to the limits.
    fn start_reads(&mut self) {
        for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
            if self.barriers[consistency as usize] < BARRIERS_MAX && self.queue.has_gets(consistency) {
                let gets = self.queue.take_gets(consistency);
                self.barriers[consistency as usize] += 1;
                self.work
                    .push(wait_for_barrier(self.service.clone(), self.principal.clone(), consistency, gets).boxed());
            }
        }
        while self.scans < SCANS_MAX {
            let Some(next) = self.queue.next_scan() else { break };
            self.scans += 1;
            self.work.push(scan(self.service.clone(), self.principal.clone(), next).boxed());
        }
    }

    fn finish(&mut self, finished: Done) {
        match finished {
            Done::Writes { responded, bytes, reservation } => {
                self.reserved.push(reservation);
                self.batches -= 1;
                self.queue.complete(responded.len(), bytes);
                self.responses.extend(responded);
            }
            Done::Barrier { consistency, gets, outcome } => {
                self.barriers[consistency as usize] -= 1;
                match outcome {
                    Ok(()) => self.readable.extend(gets),
                    Err(failure) => {
                        self.queue.complete(gets.len(), gets.iter().map(|(_, key)| key.0.len()).sum());
                        let failed = |(id, _)| ClientResponse { id, response: Response::Failed(failure.clone()) };
                        self.responses.extend(gets.into_iter().map(failed));
                    }
                }
            }
            Done::Values(responded) => {
                self.is_reading_values = false;
                self.responses.extend(responded);
            }
            Done::Scan { responded, bytes, reservation } => {
                self.reserved.push(reservation);
                self.scans -= 1;
                self.queue.complete(1, bytes);
                self.responses.push(responded);
            }
        }
    }

    /// Encodes the finished responses and the next part of the readable gets. Starts to read the values that are not in
    /// memory.
    fn encode_responses(&mut self) -> Result<(), ConnectionError> {
        let mut frame = std::mem::take(&mut self.responses);
        if !self.is_reading_values {
            let (ids, pending) = self.read_from_memory(&mut frame);
            if !pending.is_empty() {
                self.is_reading_values = true;
                self.work.push(read_from_disk(self.service.clone(), self.principal.clone(), ids, pending).boxed());
            }
        }
        if frame.is_empty() { Ok(()) } else { self.append(frame) }
    }

    /// Takes the next part of the readable gets, up to about [`FRAME_BYTES_TARGET`] of values. Adds the gets whose
    /// values are in memory to the frame, and returns the other gets with their ids.
    fn read_from_memory(&mut self, frame: &mut Vec<ClientResponse>) -> (Vec<u64>, Vec<PendingGet>) {
        let (mut ids, mut pending) = (Vec::new(), Vec::new());
        // The values that were read from the disk count towards this part, because no pool reserves their memory.
        // Other responses must not count: a steady flow of large results would starve the gets.
        let values = frame.iter().filter(|responded| matches!(responded.response, Response::Got(_)));
        let mut bytes: usize = values.map(|responded| response_bytes(&responded.response)).sum();
        let gets = part_requests(self.readable.len(), self.queue.outstanding(), UNDIVIDED_GETS_MAX);
        let responses_max = frame.len() + gets.min(FRAME_REQUESTS_MAX);
        frame.reserve(gets);
        // Fetch the permissions for each frame, because a slow client can keep gets waiting beyond a revocation.
        let mut permissions = None;
        while bytes < FRAME_BYTES_TARGET && frame.len() + pending.len() < responses_max {
            let Some((id, key)) = self.readable.pop_front() else { break };
            self.queue.complete(1, key.len());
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::wire::{ClientRequest, Request};
    use kv_api::{Item, ScanItem, ScanPage};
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
        let (now, timeout) = (Instant::now(), Duration::from_secs(5));
        state.queue.push(&state.service, &state.principal, get, timeout, now + timeout).await.unwrap();
        state.readable.extend(state.queue.take_gets(Consistency::Stale).gets);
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
