//! The connection of a single watch: changes in order of revisions, as fast as the client reads them.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_api::protocol::ErrorCode;
use kv_api::wire::{FrameReader, WatchEvent, WatchRequest, append_frame};
use kv_core::auth::Principal;
use kv_core::listener::{Stream, close_with};
use kv_core::metrics::{Interface, Operation, Outcome};
use kv_core::watch::{Encoder, Watcher};
use kv_core::{Error, Service};
use runtime::time::timeout;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;

use super::failure;
use super::outgoing::write_all;

/// Sends all changes of a page in one frame.
pub(super) const ENCODER: Encoder = Encoder {
    name: "frames",
    encode: |_, changes, next| encode(&WatchEvent::Changes { changes, through: next.revision.saturating_sub(1) }),
};
/// The time limit for the client's request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a request, which is more than any valid range takes.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Why a watch ended.
enum Ended {
    /// The client has left or has stopped reading, so a final event would not reach it. A client that reads again finds
    /// the end of the stream, and resumes the watch.
    Lost,
    /// Send this event, then close the connection.
    With(WatchEvent),
}

impl From<Error> for Ended {
    fn from(error: Error) -> Ended {
        Ended::With(final_event(error))
    }
}

pub(super) fn final_event(error: Error) -> WatchEvent {
    match error {
        Error::Compacted { first_revision } => WatchEvent::Compacted { first: first_revision },
        error => WatchEvent::Failed(failure(error)),
    }
}

/// Counts the start of a watch in the metrics.
pub(super) async fn measured(
    service: &Service,
    start: impl Future<Output = Result<Watcher, Error>>,
) -> Result<Watcher, Error> {
    let timer = service.metrics().start_timer(Interface::Native, Operation::Watch);
    let started = start.await;
    timer.stop(started.as_ref().map_or_else(|error| Outcome::of_status(error.code().status()), |_| Outcome::Ok));
    started
}

impl From<io::Error> for Ended {
    fn from(_: io::Error) -> Ended {
        Ended::Lost
    }
}

/// Serves a watch until the client or the node ends it.
pub(super) async fn serve(
    service: Arc<Service>,
    principal: Arc<Principal>,
    mut stream: Box<dyn Stream>,
    mut stopped: watch::Receiver<()>,
) {
    let watching = async {
        let Ok(Some(request)) = timeout(TIMEOUT, read(&mut *stream)).await else { return };
        let Err(ended) = send_changes(&service, principal.clone(), request, &mut *stream).await;
        if let Ended::With(final_event) = ended
            && let Ok(frame) = encode(&final_event)
            && write_all(&mut *stream, &frame).await.is_ok()
        {
            close_with(&mut *stream, b"").await;
        }
    };
    // In the last two cases the client tries to resume the watch, and then learns the reason.
    tokio::select! {
        biased;
        () = watching => {}
        _ = service.auth().wait_for_revocation(&principal) => {}
        _ = stopped.changed() => {}
    }
}

/// Reads the client's request. Returns `None` if the request is invalid or incomplete.
async fn read(stream: &mut dyn Stream) -> Option<WatchRequest> {
    let mut frames = FrameReader::new();
    while frames.next_frame_bytes() <= REQUEST_BYTES_MAX {
        if let Some(request) = frames.next_message().ok()? {
            return Some(request);
        }
        stream.read_buf(frames.space()).await.ok().filter(|bytes| *bytes > 0)?;
    }
    None
}

async fn send_changes(
    service: &Service,
    principal: Arc<Principal>,
    request: WatchRequest,
    stream: &mut dyn Stream,
) -> Result<Infallible, Ended> {
    let start = service.watch().start(principal, request.range, request.from, ENCODER);
    let mut watcher = unless_left(stream, measured(service, start)).await??;
    write_all(stream, &encode(&WatchEvent::Started { at: watcher.position() })?).await?;
    loop {
        let frame = unless_left(stream, watcher.next()).await??;
        write_all(stream, &frame).await?;
    }
}

/// Runs `work` unless the client closes the connection first. A client sends nothing after its request.
async fn unless_left<T>(stream: &mut dyn Stream, work: impl Future<Output = T>) -> Result<T, Ended> {
    tokio::select! {
        biased;
        outcome = work => Ok(outcome),
        _ = stream.read_u8() => Err(Ended::Lost),
    }
}

pub(super) fn encode(event: &WatchEvent) -> Result<Vec<u8>, Error> {
    let mut frame = Vec::new();
    // If this fails, it would fail on every node, so use an error code that the client does not retry.
    append_frame(event, &mut frame).map_err(|error| Error::refused(ErrorCode::TooLarge, error))?;
    Ok(frame)
}
