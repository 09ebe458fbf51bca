//! `X-Request-Id`: the client's id for a request, or a new id. It is in the response and in all log lines of the
//! request.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Uri};
use kv_api::protocol::REQUEST_ID_HEADER;
use tracing::Instrument;

const REQUEST_ID: HeaderName = HeaderName::from_static(REQUEST_ID_HEADER);
/// The maximum length of a client's id. A longer id is replaced.
const ID_BYTES_MAX: usize = 128;

/// The id of a request, and what the log says about the request.
pub(super) struct RequestLog {
    id: HeaderValue,
    method: Method,
    uri: Uri,
}

impl RequestLog {
    /// Assigns the request id.
    pub(super) fn of(request: &Request) -> RequestLog {
        let id = client_id(request.headers()).unwrap_or_else(new_id);
        RequestLog { id, method: request.method().clone(), uri: request.uri().clone() }
    }

    /// Adds the id to the response, and to all lines that are logged until the response is ready.
    pub(super) fn attach(self, response: impl Future<Output = Response>) -> impl Future<Output = Response> {
        let RequestLog { id, method, uri } = self;
        let span = tracing::info_span!("http", request = id.to_str().unwrap_or_default());
        let finish = move |mut response: Response| {
            tracing::debug!(%method, path = uri.path(), status = response.status().as_u16(), "responded");
            response.headers_mut().insert(REQUEST_ID, id);
            response
        };
        response.map(finish).instrument(span)
    }
}

/// Returns the client's id, if it is safe to log.
fn client_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let id = headers.get(REQUEST_ID)?;
    let fits = (1..=ID_BYTES_MAX).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic);
    fits.then(|| id.clone())
}

/// Creates a new id from a random number of this process, and a counter.
fn new_id() -> HeaderValue {
    static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let id = format!("{:016x}-{}", *PROCESS, NEXT.fetch_add(1, Ordering::Relaxed));
    // Digits and a dash are a valid header value.
    HeaderValue::try_from(id).unwrap_or_else(|_| HeaderValue::from_static("-"))
}
