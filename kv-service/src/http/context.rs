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
use kv_client::protocol::{CONSISTENCY_PARAMETER, Consistency, ErrorCode, REDIRECT_PARAMETER};
use kv_machine::{Command, KvError, Reply, Request as KvRequest, SessionTag};
use serde::Serialize;

use super::errors::ApiError;
use super::health::Probes;
use super::memory::{self, BodyMemory, HeldBody};
use super::query::Query;
use super::{access, deadline, quorum};
use crate::service::Service;

/// The maximum number of bytes of a rejected body that are read before the connection is closed.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

pub(super) type SharedContext = State<Arc<Context>>;
pub(super) type ApiResult = Result<Response, ApiError>;

pub(super) struct Context {
    pub(super) service: Arc<Service>,
    pub(super) probes: Probes,
    /// The memory budget for large bodies.
    pub(super) memory: BodyMemory,
}

impl Context {
    pub(super) fn new(service: Arc<Service>) -> Context {
        Context { service, probes: Probes::default(), memory: BodyMemory::default() }
    }

    /// Returns the leader, as this node knows it.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.service.log.status().engine.leader
    }

    /// Returns how long a request may take: the node's timeout, or what the client has left.
    pub(super) fn timeout(&self) -> Duration {
        deadline::limit(self.service.request_timeout)
    }

    /// Checks and proposes a command. Returns the reply if it is a success.
    pub(super) async fn write(&self, command: Command, session: Option<SessionTag>) -> Result<Reply, ApiError> {
        command.check(&self.service.limits)?;
        if let Err(error) = self.service.check_space(&command)
            && !self.service.is_duplicate(session).await
        {
            return Err(error.into());
        }
        let requests = vec![KvRequest { session, command }];
        let principal = access::principal()?;
        let replies = self.service.submit(&principal, requests, self.timeout()).await;
        let mut replies = replies.map_err(|error| self.explain(ApiError::for_write(error, self.leader())))?;
        ApiError::check_reply(replies.remove(0)?)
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
        let outcome = self.service.wait_until_consistent(consistency, self.timeout()).await;
        outcome.map_err(|error| self.explain(ApiError::for_read(&error, self.leader())))
    }

    /// Names the cause of a missing leader or quorum, if this node sees it.
    pub(super) fn explain(&self, error: ApiError) -> ApiError {
        quorum::explain(&self.service, error)
    }

    /// Returns the response for a failed read of the tables. If they are damaged, the node stops.
    pub(super) fn failed_read(&self, error: KvError) -> ApiError {
        self.service.stop_if_broken(&error);
        ApiError::from(error)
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
        match tokio::time::timeout(self.service.request_timeout, self.memory.read(&mut body, bytes_max)).await {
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
        let _ = tokio::time::timeout(self.service.request_timeout, rest).await;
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
pub(super) fn read_answer(value: &impl Serialize) -> Result<Response, ApiError> {
    let text = serde_json::to_vec(value);
    text.map(json).map_err(|error| ApiError::internal(format!("the answer cannot be encoded: {error}")))
}

/// Builds a 200 response with this value as JSON, after a write. If encoding fails, the write was still applied.
pub(super) fn write_answer(value: &impl Serialize) -> Result<Response, ApiError> {
    let text = serde_json::to_vec(value);
    text.map(json).map_err(|error| {
        let message = format!("the write was applied, but its answer cannot be encoded ({error}); read the state");
        ApiError::new(ErrorCode::UnknownOutcome, message)
    })
}
