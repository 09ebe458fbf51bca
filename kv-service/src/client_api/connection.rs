//! A client's connection: reads requests, runs them, and writes responses, all in one task.
//!
//! ```text
//!   read ─▶ backlog ─▶ in progress: at most 8 batches, 4 barriers, 2 scans ─▶ answers ─▶ write
//! ```
//!
//! While the task writes to a client that does not read, it does not read either, so a slow client only slows itself
//! down. Values are looked up just before they are written, so queued responses take little memory; large results have
//! their own limit ([`ClientMemory`]). A client that reads nothing for some seconds is disconnected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::Data;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kv_client::protocol::Consistency;
use kv_client::wire::{
    Answer, ClientAnswer, FRAME_REQUESTS_MAX, Failure, FrameError, FrameReader, HelloError, REQUESTS_BYTES_MAX,
    Request, Requests, ServerMessage, append_frame, close,
};
use kv_machine::{KvError, Reply, ScanItem, ScanLimits, SessionLimit};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::timeout as within;
use transport_quic::{ClientConnection, ReadError, SendStream};

use super::backlog::{Backlog, Gets, Scan, WriteBatch};
use super::memory::ClientMemory;
use super::slow_reader::{SendError, write_all};
use super::timing::RequestTimers;
use super::{Shared, hello, watch};
use crate::auth::{AuthError, Need, Permissions, Principal};
use crate::caller::Caller;
use crate::http::{ApiError, log_rejected_session};
use crate::service::Service;

/// The time limit for the hello, and for the client to read the end of the stream.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of chunks to read from the stream at once.
const CHUNKS_MAX: usize = 64;
/// The maximum number of batches in progress.
const BATCHES_MAX: usize = 8;
/// The maximum number of read barriers in progress.
const BARRIERS_MAX: usize = 4;
/// The maximum number of scans in progress.
const SCANS_MAX: usize = 2;
/// The maximum number of items in a page of a scan.
const SCAN_ITEMS_MAX: u32 = 1000;
/// The target size of a frame. A single response may be larger.
const FRAME_BYTES_TARGET: usize = 256 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(
        "a frame of {requests} requests and {bytes} bytes is over the limit of {FRAME_REQUESTS_MAX} and {REQUESTS_BYTES_MAX}; \
         send smaller frames"
    )]
    TooMuch { requests: usize, bytes: usize },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] SendError),
    #[error("the connection is lost: {0}")]
    Lost(String),
}

impl ConnectionError {
    fn code(&self) -> u32 {
        match self {
            ConnectionError::Hello(_) => close::REJECTED,
            ConnectionError::Frame(_) | ConnectionError::TooMuch { .. } => close::BAD_FRAME,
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
    let mut state = ConnectionState::new(shared.service.clone(), principal.clone(), shared.memory.clone());
    let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
    let (mut leader, mut stopping) = (shared.leader.clone(), shared.stopping.clone());
    let mut reading = true;
    // Dropping this set with the connection stops the watches.
    let mut watches = JoinSet::new();
    loop {
        tokio::select! {
            read = receive.read_chunks(&mut chunks), if reading && state.backlog.has_room() => match read? {
                Some(count) => chunks[..count].iter().for_each(|chunk| state.frames.push(chunk)),
                None => reading = false,
            },
            Some(finished) = state.work.next(), if !state.work.is_empty() => state.finish(finished),
            opened = connection.accept_stream(), if reading => match opened {
                Ok((send, receive)) => {
                    watches.spawn(watch::serve(shared.clone(), principal.clone(), send, receive));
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
                state.answers.extend(rejected);
            }
        }
        state.receive().await?;
        while let Some(Some(finished)) = state.work.next().now_or_never() {
            state.finish(finished);
        }
        state.dispatch();
        state.write_answers(&mut send).await?;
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
    Writes { answered: Vec<ClientAnswer>, bytes: usize, room: Option<OwnedSemaphorePermit> },
    Barrier { gets: Vec<(u64, Data)>, outcome: Result<(), Failure> },
    Scan { answered: ClientAnswer, bytes: usize, room: Option<OwnedSemaphorePermit> },
}

/// The state of a connection.
struct ConnectionState {
    service: Arc<Service>,
    principal: Arc<Principal>,
    frames: FrameReader,
    backlog: Backlog,
    timers: RequestTimers,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
    batches: usize,
    barriers: usize,
    scans: usize,
    /// Gets whose read barrier has passed.
    readable: VecDeque<(u64, Data)>,
    /// The responses that are not encoded yet.
    answers: Vec<ClientAnswer>,
    out: Vec<u8>,
    memory: Arc<ClientMemory>,
    /// The memory that is reserved for the results in `answers`.
    reserved: Vec<OwnedSemaphorePermit>,
}

impl ConnectionState {
    fn new(service: Arc<Service>, principal: Arc<Principal>, memory: Arc<ClientMemory>) -> ConnectionState {
        ConnectionState {
            timers: RequestTimers::new(service.observed.clone()),
            service,
            principal,
            frames: FrameReader::new(),
            backlog: Backlog::new(memory.clone()),
            work: FuturesUnordered::new(),
            batches: 0,
            barriers: 0,
            scans: 0,
            readable: VecDeque::new(),
            answers: Vec::new(),
            out: Vec::new(),
            memory,
            reserved: Vec::new(),
        }
    }

    fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.work.is_empty() && self.readable.is_empty()
    }

    /// Moves the requests of all complete frames to the backlog.
    async fn receive(&mut self) -> Result<(), ConnectionError> {
        while let Some(Requests { timeout_ms, requests }) = self.frames.next_message()? {
            let bytes = requests.iter().map(|numbered| numbered.request.bytes()).sum();
            if requests.len() > FRAME_REQUESTS_MAX || bytes > REQUESTS_BYTES_MAX {
                return Err(ConnectionError::TooMuch { requests: requests.len(), bytes });
            }
            self.timers.start(&requests);
            let timeout = Duration::from_millis(timeout_ms.into()).min(self.service.request_timeout);
            for request in requests {
                if let Request::Write(write) = &request.request
                    && let Err(error) = self.service.check_space(&write.command)
                    && !self.service.is_duplicate(write.session).await
                {
                    self.answers
                        .push(ClientAnswer { id: request.id, answer: Answer::Failed(ApiError::from(error).into()) });
                    continue;
                }
                self.answers.extend(self.backlog.push(request, timeout, &self.service.limits));
            }
        }
        Ok(())
    }

    /// Starts waiting requests, up to the limits.
    fn dispatch(&mut self) {
        while self.batches < BATCHES_MAX {
            let Some(batch) = self.backlog.next_batch() else { break };
            self.batches += 1;
            self.work.push(write(self.service.clone(), self.principal.clone(), self.memory.clone(), batch).boxed());
        }
        for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
            if self.barriers >= BARRIERS_MAX {
                break;
            }
            let gets = self.backlog.take_gets(consistency);
            if !gets.gets.is_empty() {
                self.barriers += 1;
                self.work
                    .push(wait_for_barrier(self.service.clone(), self.principal.clone(), consistency, gets).boxed());
            }
        }
        while self.scans < SCANS_MAX {
            let Some(next) = self.backlog.next_scan() else { break };
            self.scans += 1;
            self.work.push(scan(self.service.clone(), self.principal.clone(), self.memory.clone(), next).boxed());
        }
    }

    fn finish(&mut self, finished: Done) {
        match finished {
            Done::Writes { answered, bytes, room } => {
                self.reserved.extend(room);
                self.batches -= 1;
                self.backlog.complete(answered.len(), bytes);
                self.answers.extend(answered);
            }
            Done::Barrier { gets, outcome } => {
                self.barriers -= 1;
                match outcome {
                    Ok(()) => self.readable.extend(gets),
                    Err(failure) => {
                        self.backlog.complete(gets.len(), gets.iter().map(|(_, key)| key.0.len()).sum());
                        let failed = |(id, _)| ClientAnswer { id, answer: Answer::Failed(failure.clone()) };
                        self.answers.extend(gets.into_iter().map(failed));
                    }
                }
            }
            Done::Scan { answered, bytes, room } => {
                self.reserved.extend(room);
                self.scans -= 1;
                self.backlog.complete(1, bytes);
                self.answers.push(answered);
            }
        }
    }

    /// Writes all responses, one frame at a time.
    async fn write_answers(&mut self, send: &mut SendStream) -> Result<(), ConnectionError> {
        loop {
            let mut frame = std::mem::take(&mut self.answers);
            let (mut bytes, mut in_tables) = (0, Vec::new());
            // Fetch the permissions for each frame, because a slow client can keep gets waiting beyond a revocation.
            let mut permissions = None;
            while bytes < FRAME_BYTES_TARGET && frame.len() + in_tables.len() < FRAME_REQUESTS_MAX {
                let Some((id, key)) = self.readable.pop_front() else { break };
                let permissions = permissions.get_or_insert_with(|| self.service.permissions(&self.principal));
                let found = match permissions.check(Need::Get(&key)) {
                    Ok(()) => self.service.kv.get_recent(&key).map(Answer::Got),
                    Err(denial) => Ok(denied(denial)),
                };
                match found {
                    Ok(answer) => {
                        self.backlog.complete(1, key.0.len());
                        bytes += answer_bytes(&answer);
                        frame.push(ClientAnswer { id, answer });
                    }
                    Err(value_bytes) => {
                        bytes += value_bytes;
                        in_tables.push((id, key));
                    }
                }
            }
            if !in_tables.is_empty() {
                frame.extend(self.read_tables(in_tables).await);
            }
            if !frame.is_empty() {
                self.append(frame)?;
            }
            if self.out.is_empty() {
                self.reserved.clear();
                return Ok(());
            }
            write_all(send, Bytes::from(std::mem::take(&mut self.out))).await?;
        }
    }

    /// Reads these keys on another thread, which waits for the disk or a large revision once for all of them. Only this
    /// connection waits for that thread.
    async fn read_tables(&mut self, keys: Vec<(u64, Data)>) -> Vec<ClientAnswer> {
        self.backlog.complete(keys.len(), keys.iter().map(|(_, key)| key.0.len()).sum());
        let ids: Vec<u64> = keys.iter().map(|(id, _)| *id).collect();
        let service = self.service.clone();
        let read = tokio::task::spawn_blocking(move || {
            let look_up = |(id, key): (u64, Data)| {
                let answer = service.kv.get(&key).map_or_else(|error| failed_read(&service, error), Answer::Got);
                ClientAnswer { id, answer }
            };
            keys.into_iter().map(look_up).collect()
        });
        read.await.unwrap_or_else(|error| {
            let failed = Answer::Failed(ApiError::internal(format!("the read failed: {error}")).into());
            ids.into_iter().map(|id| ClientAnswer { id, answer: failed.clone() }).collect()
        })
    }

    /// Encodes responses. Large responses get their own frames, because together they could exceed a frame's limit.
    fn append(&mut self, answers: Vec<ClientAnswer>) -> Result<(), ConnectionError> {
        self.timers.stop(&answers);
        let mut frame = Vec::with_capacity(answers.len());
        let mut bytes = 0;
        for answered in answers {
            let more = answer_bytes(&answered.answer);
            if bytes + more > FRAME_BYTES_TARGET && !frame.is_empty() {
                append_frame(&ServerMessage::Answers(std::mem::take(&mut frame)), &mut self.out)?;
                bytes = 0;
            }
            bytes += more;
            frame.push(answered);
        }
        Ok(append_frame(&ServerMessage::Answers(frame), &mut self.out)?)
    }
}

/// Returns the approximate size of a response in a frame.
fn answer_bytes(answer: &Answer) -> usize {
    const FLAT: usize = 32;
    FLAT + match answer {
        Answer::Reply(reply) => reply.result_bytes(),
        Answer::Got(Some(item)) => item.value.len(),
        Answer::Scanned(page) => page.items.iter().map(ScanItem::bytes).sum(),
        Answer::Failed(failure) => failure.message.len(),
        Answer::Got(None) => 0,
    }
}

async fn write(service: Arc<Service>, principal: Arc<Principal>, memory: Arc<ClientMemory>, batch: WriteBatch) -> Done {
    let WriteBatch { ids, requests, bytes, result_bytes, timeout } = batch;
    let since = Instant::now();
    let room = memory.reserve(result_bytes, timeout / 2).await;
    let timeout = timeout.saturating_sub(since.elapsed());
    let submitted = match &room {
        Ok(_) => service.submit(&principal, requests, timeout).await.map_err(|error| ApiError::for_write(error, None)),
        Err(error) => Err(error.clone()),
    };
    let answers: Vec<Answer> = match submitted {
        Ok(replies) => replies.into_iter().map(|reply| reply.map_or_else(denied, Answer::Reply)).collect(),
        Err(error) => vec![Answer::Failed(error.into()); ids.len()],
    };
    for answer in &answers {
        if let Answer::Reply(Reply::SessionFull {
            limit: limit @ (SessionLimit::Sessions { .. } | SessionLimit::SessionsOfClient { .. }),
        }) = answer
        {
            log_rejected_session(principal.address(), &limit.to_string());
        }
    }
    let answered = ids.into_iter().zip(answers).map(|(id, answer)| ClientAnswer { id, answer }).collect();
    Done::Writes { answered, bytes, room: room.ok().flatten() }
}

async fn wait_for_barrier(
    service: Arc<Service>,
    principal: Arc<Principal>,
    consistency: Consistency,
    group: Gets,
) -> Done {
    let Gets { gets, timeout } = group;
    let outcome = service.wait_until_consistent(consistency, timeout).await;
    // This only brings the permissions up to date. Each get is checked when its value is read.
    let check = |permissions: &Permissions| gets.iter().try_for_each(|(_, key)| permissions.check(Need::Get(key)));
    let outcome = match outcome {
        Ok(()) => service.permissions_for(&principal, &check).await.map(drop).map_err(ApiError::from),
        Err(error) => Err(ApiError::for_read(&error, None)),
    };
    Done::Barrier { gets, outcome: outcome.map_err(Failure::from) }
}

async fn scan(service: Arc<Service>, principal: Arc<Principal>, memory: Arc<ClientMemory>, scan: Scan) -> Done {
    let Scan { id, range, bytes, limit, consistency, timeout } = scan;
    let consistent = service.wait_until_consistent(consistency, timeout).await;
    let room = match consistent.map_err(|error| ApiError::for_read(&error, None)) {
        Ok(()) => memory.reserve(ScanLimits::default().bytes_max, timeout / 2).await,
        Err(error) => Err(error),
    };
    let room = match room {
        Ok(room) => service.authorize(&principal, Need::Range(&range)).await.map(|()| room).map_err(ApiError::from),
        failed => failed,
    };
    let answer = match &room {
        Err(error) => Answer::Failed(error.clone().into()),
        Ok(_) => {
            let kv = service.kv.clone();
            // The cast is exact: at most SCAN_ITEMS_MAX.
            let limits = ScanLimits { items_max: limit.clamp(1, SCAN_ITEMS_MAX) as usize, ..ScanLimits::default() };
            // A page may take milliseconds, too long for the runtime's threads.
            match tokio::task::spawn_blocking(move || kv.scan(&range, limits)).await {
                Ok(Ok(page)) => Answer::Scanned(page),
                Ok(Err(error)) => failed_read(&service, error),
                Err(error) => Answer::Failed(ApiError::internal(format!("the scan failed: {error}")).into()),
            }
        }
    };
    Done::Scan { answered: ClientAnswer { id, answer }, bytes, room: room.ok().flatten() }
}

fn denied(denial: AuthError) -> Answer {
    Answer::Failed(ApiError::from(denial).into())
}

/// Returns the response for a failed read of the tables.
fn failed_read(service: &Service, error: KvError) -> Answer {
    service.stop_if_broken(&error);
    Answer::Failed(ApiError::from(error).into())
}
