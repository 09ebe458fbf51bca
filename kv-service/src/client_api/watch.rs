//! The stream of a watch: changes in order of revisions, as fast as the client reads them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_client::protocol::ErrorCode;
use kv_client::wire::{FrameError, FrameReader, WatchEvent, WatchRequest, append_frame, close};
use tokio::time::timeout;
use transport_quic::{RecvStream, SendStream};

use super::Shared;
use super::backlog::check_range;
use super::slow_reader::{SendError, write_all};
use crate::auth::Principal;
use crate::http::ApiError;
use crate::metrics::{Interface, Operation, Outcome};
use crate::watch::{WatchError, WatchFormat, Watcher};

/// The time limit for the client's request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a request, which is more than any valid range takes.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Why a watch ended.
enum Ended {
    /// The client has closed the stream.
    ByClient,
    /// The client reads nothing, so no event can tell it the reason.
    Stalled,
    /// Send this event, then close the stream.
    With(WatchEvent),
}

impl From<ApiError> for Ended {
    fn from(error: ApiError) -> Ended {
        Ended::With(WatchEvent::Failed(error.into()))
    }
}

impl From<WatchError> for Ended {
    fn from(error: WatchError) -> Ended {
        match error {
            WatchError::Compacted { first_revision } => Ended::With(WatchEvent::Compacted { first: first_revision }),
            error => ApiError::from(error).into(),
        }
    }
}

impl From<FrameError> for Ended {
    /// The event cannot be encoded, at this node or another.
    fn from(error: FrameError) -> Ended {
        ApiError::new(ErrorCode::TooLarge, error.to_string()).into()
    }
}

impl From<SendError> for Ended {
    fn from(error: SendError) -> Ended {
        match error {
            SendError::Stalled => Ended::Stalled,
            SendError::Lost(_) => Ended::ByClient,
        }
    }
}

/// Serves a watch until the client or the node ends it.
pub(super) async fn serve(shared: Shared, principal: Arc<Principal>, mut send: SendStream, mut receive: RecvStream) {
    let Ok(Some(request)) = timeout(TIMEOUT, read(&mut receive)).await else { return };
    let stopped = send.stopped();
    let ended = tokio::select! {
        ended = run(&shared, principal, request, &mut send) => ended,
        _ = stopped => Ended::ByClient,
    };
    match ended {
        Ended::ByClient => {}
        // The code arrives even if the client reads no data. The client resumes once it reads again.
        Ended::Stalled => drop(send.reset(close::SLOW_READER.into())),
        Ended::With(final_event) => {
            // The client may have gone.
            let _ = write(&mut send, &final_event).await;
            let _ = send.finish();
        }
    }
}

/// Reads the client's request; `None` if it is invalid.
async fn read(stream: &mut RecvStream) -> Option<WatchRequest> {
    let mut frames = FrameReader::new();
    let mut bytes = 0;
    while bytes <= REQUEST_BYTES_MAX {
        if let Some(request) = frames.next_message().ok()? {
            return Some(request);
        }
        let chunk = stream.read_chunk(REQUEST_BYTES_MAX, true).await.ok()??;
        bytes += chunk.bytes.len();
        frames.push(&chunk.bytes);
    }
    None
}

async fn run(shared: &Shared, principal: Arc<Principal>, request: WatchRequest, send: &mut SendStream) -> Ended {
    match send_changes(shared, principal, request, send).await {
        Ok(never) => match never {},
        Err(ended) => ended,
    }
}

async fn send_changes(
    shared: &Shared,
    principal: Arc<Principal>,
    request: WatchRequest,
    send: &mut SendStream,
) -> Result<std::convert::Infallible, Ended> {
    let since = Instant::now();
    let started = start(shared, principal, request).await;
    let outcome = match &started {
        Ok(_) => Outcome::Ok,
        Err(Ended::With(WatchEvent::Failed(failure))) => Outcome::of_status(failure.code.status()),
        Err(_) => Outcome::Rejected,
    };
    shared.service.observed.requests.record([((Interface::Quic, Operation::Watch, outcome), since.elapsed())]);
    let mut watcher = started?;
    write(send, &WatchEvent::Started { at: watcher.position() }).await?;
    loop {
        let frame = watcher.next().await?;
        write_all(send, frame).await?;
    }
}

async fn start(
    shared: &Shared,
    principal: Arc<Principal>,
    WatchRequest { range, from }: WatchRequest,
) -> Result<Watcher, Ended> {
    check_range(&range, &shared.service.limits).map_err(ApiError::from)?;
    Ok(Watcher::start(shared.service.clone(), principal, range, from, WatchFormat::Frame).await?)
}

async fn write(send: &mut SendStream, event: &WatchEvent) -> Result<(), Ended> {
    let mut frame = Vec::new();
    append_frame(event, &mut frame)?;
    Ok(write_all(send, Bytes::from(frame)).await?)
}
