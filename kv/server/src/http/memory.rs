//! Counts the bodies of HTTP requests and responses towards the memory of the node.
//!
//! ```text
//!   request ─ reserve bytes as they arrive ─▶ handler ─▶ responded: release
//!   response ─ reserve its length ──────────▶ client ──▶ read: release
//! ```
//!
//! A body of up to [`FREE_BYTES`] needs no reservation: the number of connections limits such bodies. If a pool is
//! exhausted, a request is rejected with 429 before it changes anything. The server disconnects clients that do not
//! read, which frees memory again.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, SizeHint};
use kv_api::protocol::ErrorCode;
use kv_core::memory::{Memory, MemoryPool, Reservation};

use super::errors::ApiError;
use super::sender::account;

const FREE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct BodyMemory {
    requests: MemoryPool,
    results: MemoryPool,
    responses: MemoryPool,
}

/// The body of a request. It must live until the request has its response.
#[derive(Debug)]
pub(super) struct HeldBody {
    bytes: Bytes,
    _reservation: Reservation,
}

impl std::ops::Deref for HeldBody {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

impl BodyMemory {
    pub(super) fn new(memory: &Memory) -> BodyMemory {
        BodyMemory {
            requests: memory.requests.clone(),
            results: memory.results.clone(),
            responses: memory.responses.clone(),
        }
    }

    /// Reads a request's body of at most `bytes_max`.
    pub(super) async fn read(&self, body: &mut Body, bytes_max: usize) -> Result<HeldBody, ApiError> {
        let (mut bytes, mut reservation) = (BytesMut::new(), Reservation::default());
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|error| ApiError::bad_input(format!("the body is incomplete ({error}); send it again")))?;
            let Ok(data) = frame.into_data() else { continue };
            if bytes.len() + data.len() > bytes_max {
                return Err(too_large(bytes_max));
            }
            if bytes.len() + data.len() > FREE_BYTES {
                self.requests.for_account(account()).try_resize(&mut reservation, bytes.len() + data.len())?;
            }
            bytes.extend_from_slice(&data);
        }
        Ok(HeldBody { bytes: bytes.freeze(), _reservation: reservation })
    }

    /// Waits for memory for a response of up to `bytes_max`. Call it before building a response that may be large.
    pub(super) async fn wait(&self, bytes_max: usize, timeout: Duration) -> Result<Reservation, ApiError> {
        Ok(self.results.for_account(account()).reserve(bytes_max, timeout).await?)
    }

    /// Reserves memory for an existing response, until the client has read it.
    pub(super) fn hold(&self, response: Response) -> Result<Response, ApiError> {
        let bytes = length(&response);
        if bytes <= FREE_BYTES {
            return Ok(response);
        }
        Ok(held(response, self.responses.for_account(account()).try_reserve(bytes)?))
    }
}

/// Keeps as much of `reservation` as the response needs, until the client has read the response.
pub(super) fn hold(response: Response, mut reservation: Reservation) -> Response {
    let needed = length(&response);
    reservation.shrink_to(needed);
    if needed <= FREE_BYTES { response } else { held(response, reservation) }
}

pub(super) fn too_large(bytes_max: usize) -> ApiError {
    let message = format!("the body is over the limit of {bytes_max} bytes; send a smaller one");
    ApiError::new(ErrorCode::TooLarge, message)
}

fn length(response: &Response) -> usize {
    usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX)
}

fn held(response: Response, reservation: Reservation) -> Response {
    response.map(|body| Body::new(HeldResponse { body, _reservation: reservation }))
}

/// A response body with its memory reservation.
struct HeldResponse {
    body: Body,
    _reservation: Reservation,
}

impl hyper::body::Body for HeldResponse {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    /// Always returns false. Otherwise the server would drop the body, and its reservation, as soon as it has buffered
    /// the last bytes instead of when it has sent them.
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

    /// Uses one pool for everything.
    fn with_capacity(bytes: usize) -> BodyMemory {
        let pool = MemoryPool::new(bytes, "full");
        BodyMemory { requests: pool.clone(), results: pool.clone(), responses: pool }
    }

    fn response(bytes: usize) -> Response {
        Response::new(Body::from(vec![b'x'; bytes]))
    }

    #[tokio::test]
    async fn large_requests_and_responses_need_memory_and_small_ones_do_not() {
        let memory = with_capacity(2 * LARGE);
        let request = memory.read(&mut Body::from(vec![b'x'; LARGE]), LARGE).await.unwrap();
        assert_eq!(request.len(), LARGE);
        let first = memory.hold(response(LARGE)).unwrap();
        assert_eq!(memory.hold(response(LARGE)).unwrap_err().code, ErrorCode::TooBusy);
        let rejected = memory.read(&mut Body::from(vec![b'x'; LARGE]), LARGE).await.unwrap_err();
        assert_eq!(rejected.code, ErrorCode::TooBusy);
        // Small bodies are still served.
        memory.hold(response(FREE_BYTES)).unwrap();
        memory.read(&mut Body::from("x"), LARGE).await.unwrap();
        drop(first);
        memory.hold(response(LARGE)).unwrap();
    }

    #[tokio::test]
    async fn a_response_keeps_only_the_memory_that_it_needs() {
        let memory = with_capacity(4 * LARGE);
        let reservation = memory.wait(4 * LARGE, Duration::ZERO).await.unwrap();
        let first = hold(response(LARGE), reservation);
        assert_eq!(memory.results.reserved_bytes(), LARGE);
        assert!(!first.body().is_end_stream());
        assert_eq!(first.into_body().collect().await.unwrap().to_bytes().len(), LARGE);
        assert_eq!(memory.results.reserved_bytes(), 0);
        let _first = memory.wait(LARGE, Duration::ZERO).await.unwrap();
        assert_eq!(memory.wait(4 * LARGE, Duration::ZERO).await.unwrap_err().code, ErrorCode::TooBusy);
    }
}
