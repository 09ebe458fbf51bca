//! A memory budget shared by the bodies of all HTTP clients.
//!
//! ```text
//!   request ─ reserve bytes as they arrive ─▶ handler ─▶ answered: release
//!   answer  ─ reserve its length ───────────▶ client ──▶ read: release
//! ```
//!
//! The first [`FREE_BYTES`] of each body need no reservation: the number of connections limits them. If the budget is
//! exhausted, a request is rejected with 429 before it changes anything. The server disconnects clients that do not
//! read, which frees memory again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, SizeHint};
use kv_client::protocol::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::errors::ApiError;

const BYTES_MAX: usize = 256 << 20;
const FREE_BYTES: usize = 64 << 10;

/// One permit per byte.
#[derive(Debug)]
pub(super) struct BodyMemory(Arc<Semaphore>);

/// The body of a request. It must live until the request has its response.
#[derive(Debug)]
pub(super) struct HeldBody {
    bytes: Bytes,
    _room: Option<OwnedSemaphorePermit>,
}

impl std::ops::Deref for HeldBody {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

impl Default for BodyMemory {
    fn default() -> BodyMemory {
        BodyMemory::new(BYTES_MAX)
    }
}

impl BodyMemory {
    pub(super) fn new(bytes_max: usize) -> BodyMemory {
        BodyMemory(Arc::new(Semaphore::new(bytes_max)))
    }

    /// Reads a request's body of at most `bytes_max`.
    pub(super) async fn read(&self, body: &mut Body, bytes_max: usize) -> Result<HeldBody, ApiError> {
        let (mut bytes, mut room) = (BytesMut::new(), None);
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|error| ApiError::bad_input(format!("the body is incomplete ({error}); send it again")))?;
            let Ok(data) = frame.into_data() else { continue };
            if bytes.len() + data.len() > bytes_max {
                return Err(too_large(bytes_max));
            }
            if bytes.len() + data.len() > FREE_BYTES {
                let more = self.reserve(data.len())?;
                match &mut room {
                    None => room = Some(more),
                    Some(room) => OwnedSemaphorePermit::merge(room, more),
                }
            }
            bytes.extend_from_slice(&data);
        }
        Ok(HeldBody { bytes: bytes.freeze(), _room: room })
    }

    /// Waits for memory for a response of up to `bytes_max`. Call it before building a response that may be large.
    pub(super) async fn wait(&self, bytes_max: usize, timeout: Duration) -> Result<OwnedSemaphorePermit, ApiError> {
        let room = self.0.clone().acquire_many_owned(permits(bytes_max));
        tokio::time::timeout(timeout, room).await.ok().and_then(Result::ok).ok_or_else(no_room)
    }

    /// Reserves memory for an existing response, until the client has read it.
    pub(super) fn hold(&self, response: Response) -> Result<Response, ApiError> {
        let bytes = length(&response);
        if bytes <= FREE_BYTES { Ok(response) } else { Ok(held(response, self.reserve(bytes)?)) }
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        self.0.clone().try_acquire_many_owned(permits(bytes)).map_err(|_| no_room())
    }
}

/// Keeps as much of `room` as the response needs, until the client has read the response.
pub(super) fn hold(response: Response, mut room: OwnedSemaphorePermit) -> Response {
    let needed = length(&response);
    drop(room.split(room.num_permits().saturating_sub(needed)));
    if needed <= FREE_BYTES { response } else { held(response, room) }
}

pub(super) fn too_large(bytes_max: usize) -> ApiError {
    let message = format!("the body is over the limit of {bytes_max} bytes; send a smaller one");
    ApiError::new(ErrorCode::TooLarge, message)
}

fn no_room() -> ApiError {
    let message = "the node has too many large requests and answers in memory; retry later, or send smaller ones";
    ApiError::new(ErrorCode::TooBusy, message)
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn length(response: &Response) -> usize {
    usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX)
}

fn held(response: Response, room: OwnedSemaphorePermit) -> Response {
    response.map(|body| Body::new(HeldAnswer { body, _room: room }))
}

/// A response body with its memory reservation.
struct HeldAnswer {
    body: Body,
    _room: OwnedSemaphorePermit,
}

impl hyper::body::Body for HeldAnswer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    /// Always returns false. Otherwise the server would drop the body as soon as it has the last bytes, and not when it
    /// has sent them.
    fn is_end_stream(&self) -> bool {
        false
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const LARGE: usize = 2 * FREE_BYTES;

    fn answer(bytes: usize) -> Response {
        Response::new(Body::from(vec![b'x'; bytes]))
    }

    #[tokio::test]
    async fn large_requests_and_answers_share_one_limit() {
        let memory = BodyMemory::new(2 * LARGE);
        let request = memory.read(&mut Body::from(vec![b'x'; LARGE]), LARGE).await.unwrap();
        assert_eq!(request.len(), LARGE);
        let first = memory.hold(answer(LARGE)).unwrap();
        assert_eq!(memory.hold(answer(LARGE)).unwrap_err().code, ErrorCode::TooBusy);
        let rejected = memory.read(&mut Body::from(vec![b'x'; LARGE]), LARGE).await.unwrap_err();
        assert_eq!(rejected.code, ErrorCode::TooBusy);
        // Small ones are still served.
        memory.hold(answer(FREE_BYTES)).unwrap();
        memory.read(&mut Body::from("x"), LARGE).await.unwrap();
        drop(first);
        memory.hold(answer(LARGE)).unwrap();
    }

    #[tokio::test]
    async fn an_answer_keeps_only_the_room_that_it_needs() {
        let memory = BodyMemory::new(4 * LARGE);
        let room = memory.wait(4 * LARGE, Duration::ZERO).await.unwrap();
        let first = hold(answer(LARGE), room);
        assert_eq!(memory.0.available_permits(), 3 * LARGE);
        assert!(!first.body().is_end_stream());
        assert_eq!(first.into_body().collect().await.unwrap().to_bytes().len(), LARGE);
        assert_eq!(memory.0.available_permits(), 4 * LARGE);
        assert_eq!(memory.wait(5 * LARGE, Duration::ZERO).await.unwrap_err().code, ErrorCode::TooBusy);
    }
}
