//! A connection that carries [many watches](kv_api::wire::shared_watches).
//!
//! ```text
//!   a task per watch: wait for its window ─▶ wait for changes ─▶ read a page ─▶ outbox ─▶ the connection's task ─▶ write
//! ```
//!
//! A watch holds a page only from its read until it is in the outbox, and few watches of a connection read at a time. So
//! the memory for pages does not grow with the number of watches.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use kv_api::protocol::ErrorCode;
use kv_api::wire::shared_watches::{WATCHES_MAX, WINDOW_BYTES, WatchCommand, WatchMessage};
use kv_api::wire::{FrameReader, ServerMessage, WatchEvent, WatchRequest, append_frame};
use kv_core::auth::Principal;
use kv_core::listener::Stream;
use kv_core::metrics::{Interface, Operation, Outcome};
use kv_core::watch::{Encoder, WatchConnection, WatchSlot, Watcher};
use kv_core::{Error, Service};
use runtime::task::{AbortOnDrop, Handle};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};

use super::outgoing::write_all;
use super::{Shared, failure};

/// Sends all changes of a page in one frame.
const ENCODER: Encoder = Encoder {
    name: "frames",
    encode: |_, changes, next| encode(&WatchEvent::Changes { changes, through: next.revision.saturating_sub(1) }),
};
/// The maximum size of a request, which is more than any valid range takes.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the frames that wait for the socket. A larger frame waits alone, and is not copied.
const OUTBOX_BYTES: usize = 32 << 10;
/// The size of a frame's length, which flow control does not count.
const LENGTH_BYTES: usize = 4;

/// The frame of a watch's event, with its share of the outbox.
type Outgoing = (u64, Bytes, Option<OwnedSemaphorePermit>);

/// What the watches of a connection share.
struct Context {
    service: Arc<Service>,
    /// If the node has too many connections, every watch fails with that error.
    connection: Result<Arc<WatchConnection>, Error>,
    outbox: mpsc::UnboundedSender<Outgoing>,
    outbox_bytes: Arc<Semaphore>,
}

/// The flow control of one watch.
#[derive(Default)]
struct Window {
    consumed_bytes: AtomicU64,
    changed: Notify,
}

/// Serves watches until the client leaves, loses its permissions or should use another node. In the last two cases the
/// client tries to resume its watches, and then learns the reason.
pub(super) async fn serve(
    shared: &Shared,
    principal: Arc<Principal>,
    stream: Box<dyn Stream>,
    announcements: BoxStream<'static, ServerMessage>,
    mut stopped: watch::Receiver<()>,
) {
    let ((outbox, outgoing), service) = (mpsc::unbounded_channel(), &shared.service);
    let (connection, outbox_bytes) =
        (service.watch().connect(principal.clone()), Arc::new(Semaphore::new(OUTBOX_BYTES)));
    let context = Arc::new(Context { service: service.clone(), connection, outbox, outbox_bytes });
    let state =
        State { context, stream, runtime: shared.watch_runtime.clone(), watches: BTreeMap::new(), out: Vec::new() };
    tokio::select! {
        biased;
        _ = stopped.changed() => {}
        _ = service.auth().wait_for_revocation(&principal) => {}
        () = service.watch().wait_until_lagging() => {}
        Err(error) = state.run(outgoing, announcements) => tracing::debug!(%error, "connection of watches ended"),
    }
}

struct State {
    context: Arc<Context>,
    stream: Box<dyn Stream>,
    runtime: Handle,
    watches: BTreeMap<u64, (Arc<Window>, AbortOnDrop<()>)>,
    out: Vec<u8>,
}

impl State {
    async fn run(
        mut self,
        mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
        mut announcements: BoxStream<'static, ServerMessage>,
    ) -> io::Result<Infallible> {
        let mut frames = FrameReader::new();
        loop {
            let mut events = Vec::new();
            tokio::select! {
                biased;
                Some(announcement) = announcements.next() => if let ServerMessage::Leader(leader) = announcement {
                    self.append(&WatchMessage::Leader(leader))?;
                },
                read = self.stream.read_buf(frames.space()) => self.on_read(read?, &mut frames)?,
                _ = outgoing.recv_many(&mut events, usize::MAX) => {}
            }
            for (id, frame, _) in &events {
                self.append(&WatchMessage::Event(*id))?;
                if frame.len() < OUTBOX_BYTES {
                    self.out.extend_from_slice(frame);
                } else {
                    self.flush().await?;
                    write_all(&mut *self.stream, frame).await?;
                }
            }
            self.flush().await?;
        }
    }

    fn append(&mut self, message: &WatchMessage) -> io::Result<()> {
        append_frame(message, &mut self.out).map_err(io::Error::other)
    }

    async fn flush(&mut self) -> io::Result<()> {
        write_all(&mut *self.stream, &std::mem::take(&mut self.out)).await
    }

    fn on_read(&mut self, bytes: usize, frames: &mut FrameReader) -> io::Result<()> {
        if bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while frames.next_frame_bytes() <= REQUEST_BYTES_MAX && self.watches.len() <= WATCHES_MAX {
            let Some(command) = frames.next_message().map_err(io::Error::other)? else { return Ok(()) };
            self.on_command(command)?;
        }
        Err(io::Error::other("the client has exceeded a limit of the protocol"))
    }

    fn on_command(&mut self, command: WatchCommand) -> io::Result<()> {
        match command {
            WatchCommand::Start { id, request } => match self.context.reserve(&request) {
                Ok(slot) => {
                    let window = Arc::<Window>::default();
                    let task = self.runtime.spawn(self.context.clone().serve_watch(
                        id,
                        Box::new((slot, request)),
                        window.clone(),
                    ));
                    self.watches.insert(id, (window, task.abort_on_drop()));
                }
                Err(error) => {
                    self.append(&WatchMessage::Event(id))?;
                    append_frame(&final_event(error), &mut self.out).map_err(io::Error::other)?;
                }
            },
            WatchCommand::Consumed { id, bytes } => {
                if let Some((window, _)) = self.watches.get(&id) {
                    window.consumed_bytes.store(bytes, Ordering::Relaxed);
                    window.changed.notify_one();
                }
            }
            WatchCommand::Cancel(id) => drop(self.watches.remove(&id)),
            WatchCommand::Probe => self.append(&WatchMessage::Alive)?,
        }
        Ok(())
    }
}

/// A watch that has yet to start. It is boxed, like every large future here, to keep the task of an idle watch small.
type Start = Box<(WatchSlot, WatchRequest)>;

impl Context {
    fn reserve(&self, request: &WatchRequest) -> Result<WatchSlot, Error> {
        self.connection.clone()?.reserve(&request.range)
    }

    async fn serve_watch(self: Arc<Self>, id: u64, start: Start, window: Arc<Window>) {
        let Err(error) = Box::pin(self.send_changes(id, start, &window)).await;
        if let Ok(frame) = encode(&final_event(error)) {
            Box::pin(self.send(id, frame.into())).await;
        }
    }

    async fn send_changes(&self, id: u64, start: Start, window: &Window) -> Result<Infallible, Error> {
        let starting = async move {
            let (slot, WatchRequest { range, from }) = *start;
            measured(&self.service, pin!(slot.start(range, from, ENCODER))).await
        };
        let mut watcher = Box::pin(starting).await?;
        let started = encode(&WatchEvent::Started { at: watcher.position() })?;
        let mut sent_bytes = self.send(id, started.into()).await;
        loop {
            let frame = watcher.next().await?;
            sent_bytes += self.send(id, frame).await;
            watcher.release_page();
            while sent_bytes.saturating_sub(window.consumed_bytes.load(Ordering::Relaxed)) >= WINDOW_BYTES {
                window.changed.notified().await;
            }
        }
    }

    /// Waits until a frame is in the outbox, and returns its size for flow control.
    async fn send(&self, id: u64, frame: Bytes) -> u64 {
        let bytes = frame.len();
        // The cast is exact, and the semaphore is never closed.
        let share = self.outbox_bytes.clone().acquire_many_owned(bytes.min(OUTBOX_BYTES) as u32).await.ok();
        // If the connection has ended, this task is about to be cancelled.
        let _ = self.outbox.send((id, frame, share));
        (bytes - LENGTH_BYTES) as u64
    }
}

fn final_event(error: Error) -> WatchEvent {
    match error {
        Error::Compacted { first_revision } => WatchEvent::Compacted { first: first_revision },
        error => WatchEvent::Failed(failure(error)),
    }
}

/// Counts the start of a watch in the metrics.
async fn measured(service: &Service, start: impl Future<Output = Result<Watcher, Error>>) -> Result<Watcher, Error> {
    let timer = service.metrics().start_timer(Interface::Native, Operation::Watch);
    let started = start.await;
    timer.stop(started.as_ref().map_or_else(|error| Outcome::of_status(error.code().status()), |_| Outcome::Ok));
    started
}

fn encode(event: &WatchEvent) -> Result<Vec<u8>, Error> {
    let mut frame = Vec::new();
    // If this fails, it would fail on every node, so use an error code that the client does not retry.
    append_frame(event, &mut frame).map_err(|error| Error::refused(ErrorCode::TooLarge, error))?;
    Ok(frame)
}
