//! The state that the handlers share, and helpers for reading and writing.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use consensus_api::NodeId;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, EXPECT, HeaderValue};
use kv_api::protocol::{CONSISTENCY_PARAMETER, Consistency, ErrorCode, REDIRECT_PARAMETER};
use kv_api::{Command, Reply, Request as KvRequest, SessionTag};
use kv_core::{Error, Service};
use serde::Serialize;

use super::deadline;
use super::errors::ApiError;
use super::memory::{self, BodyMemory, HeldBody};
use super::query::Query;
use super::sender;

/// The maximum number of bytes of a rejected body that are read before the connection is closed.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

pub(super) type SharedContext = State<Arc<Context>>;
pub(super) type ApiResult = Result<Response, ApiError>;

pub(super) struct Context {
    pub(super) service: Arc<Service>,
    /// The memory budget for large bodies.
    pub(super) memory: BodyMemory,
}

impl Context {
    pub(super) fn new(service: Arc<Service>) -> Context {
        Context { memory: BodyMemory::new(service.memory()), service }
    }

    /// Returns the leader, as this node knows it.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.service.status().leader()
    }

    /// Returns how long a request may take: the node's request timeout, or the client's remaining time if that is
    /// shorter.
    pub(super) fn timeout(&self) -> Duration {
        deadline::limit(self.service.settings().request_timeout)
    }

    /// Executes a command. Returns the reply if it is a success.
    pub(super) async fn write(&self, command: Command, session: Option<SessionTag>) -> Result<Reply, ApiError> {
        let principal = sender::principal()?;
        let reply = self.service.write().execute(&principal, KvRequest { session, command }, self.timeout()).await;
        ApiError::check_reply(reply.map_err(|error| self.error(error))?)
    }

    /// Waits until a read has the consistency that the request asks for.
    pub(super) async fn barrier(&self, query: &Query) -> Result<(), ApiError> {
        let consistency = match query.bytes(CONSISTENCY_PARAMETER).as_deref() {
            None | Some(b"linearizable") => Consistency::Linearizable,
            Some(b"lease") => Consistency::Lease,
            Some(b"stale") if query.flag(REDIRECT_PARAMETER)? => {
                let message = "consistency=stale reads from the node you ask; remove it or redirect=1";
                return Err(ApiError::bad_input(message));
            }
            Some(b"stale") => Consistency::Stale,
            Some(_) => return Err(ApiError::bad_input("invalid consistency; use linearizable, lease or stale")),
        };
        self.wait_until_consistent(consistency).await
    }

    pub(super) async fn wait_until_consistent(&self, consistency: Consistency) -> Result<(), ApiError> {
        self.service.read().barrier(consistency, self.timeout()).await.map_err(|error| self.error(error))
    }

    /// Converts the error of a request that involved the cluster. The result names the leader, unless retrying there
    /// cannot help or no leader exists.
    pub(super) fn error(&self, error: Error) -> ApiError {
        match error {
            Error::Command(_) | Error::Auth(_) | Error::NoSpace(_) | Error::NoQuorum(_) | Error::Removed { .. } => {
                error.into()
            }
            error => ApiError::from(error).with_leader(self.leader()),
        }
    }

    /// Reads the body before rejecting the request; see [`Context::discard`].
    pub(super) async fn reject_after_body(&self, request: Request, error: ApiError) -> ApiError {
        if !request.headers().contains_key(EXPECT) {
            self.discard(request.into_body()).await;
        }
        error
    }

    /// Reads the whole body, up to a size and a time limit. Keep the body until the request has its response.
    pub(super) async fn body(&self, request: Request, bytes_max: usize) -> Result<HeldBody, ApiError> {
        let announced = hyper::body::Body::size_hint(request.body()).lower();
        let expects_continue = request.headers().contains_key(EXPECT);
        let mut body = request.into_body();
        if announced > bytes_max as u64 {
            if !expects_continue {
                self.discard(body).await;
            }
            return Err(memory::too_large(bytes_max));
        }
        match runtime::time::timeout(self.service.settings().request_timeout, self.memory.read(&mut body, bytes_max))
            .await
        {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(error)) => {
                self.discard(body).await;
                Err(error)
            }
            Err(_) => Err(ApiError::bad_input("the body did not arrive in time; send it again")),
        }
    }

    /// Reads and discards the rest of a rejected body, within limits. If the connection closed while the client is
    /// still sending, the client would see a broken pipe instead of the response, and the outcome of its write would be
    /// unknown.
    async fn discard(&self, body: Body) {
        let rest = async {
            let mut body = body;
            let mut read = 0;
            while let Some(Ok(frame)) = body.frame().await {
                read += frame.data_ref().map_or(0, Bytes::len);
                if read > DISCARDED_BYTES_MAX {
                    break;
                }
            }
        };
        // On a timeout, respond anyway.
        let _ = runtime::time::timeout(self.service.settings().request_timeout, rest).await;
    }
}

/// Builds a 200 response with this JSON text.
pub(super) fn json(text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Builds a 200 response with this value as JSON, after a read.
pub(super) fn read_response(value: &impl Serialize) -> Result<Response, ApiError> {
    let text = serde_json::to_vec(value);
    text.map(json).map_err(|error| ApiError::internal(format!("the response cannot be encoded: {error}")))
}

/// Builds a 200 response with this value as JSON, after a write. If encoding fails, the write was still applied.
pub(super) fn write_response(value: &impl Serialize) -> Result<Response, ApiError> {
    let text = serde_json::to_vec(value);
    text.map(json).map_err(|error| {
        let message = format!("the write was applied, but its response cannot be encoded ({error}); read the state");
        ApiError::new(ErrorCode::UnknownOutcome, message)
    })
}
