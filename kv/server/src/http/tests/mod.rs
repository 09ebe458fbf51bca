//! The HTTP API without a network, over a log in memory.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod auth;
mod conditions;
mod delete_prefix;
mod document;
mod engine;
mod failures;
mod keys;
mod members;
mod monitoring;
mod nodes;
mod redirects;
mod requests;
mod sessions;
mod watches;

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use consensus_api::{
    LogIndex, Member, Membership, NodeId, ReadMode, Rejection, ReplicaStatus, ReplicatedLog, RequestError, Role,
    StoreId,
};
use hyper::header::HeaderMap;
use hyper::{Method, Request, StatusCode};
use kv_api::KvLimits;
use kv_api::protocol::{ErrorCode, ErrorReply};
use kv_core::Parts;
use kv_core::testing::{FakeLog, Outcome};
use serde_json::Value;
use tower::ServiceExt;

use super::*;

struct HttpFixture {
    log: Arc<FakeLog>,
    router: Router,
    service: Arc<Service>,
}

#[derive(Debug)]
struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Response {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}")).to_str().unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    fn error(&self) -> ErrorReply {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// Asserts the status and the code of an error.
    #[track_caller]
    fn is_error(&self, status: u16, code: ErrorCode) -> ErrorReply {
        assert_eq!(self.status.as_u16(), status, "{self:?}");
        let error = self.error();
        assert_eq!(error.error, code, "{self:?}");
        assert!(!error.message.is_empty() && !error.message.contains('\n'), "{error:?}");
        error
    }

    /// Asserts a success.
    #[track_caller]
    fn ok(self) -> Response {
        assert_eq!(self.status, StatusCode::OK, "{self:?}");
        self
    }
}

impl HttpFixture {
    fn new() -> HttpFixture {
        HttpFixture::with(KvLimits::default())
    }

    fn with(limits: KvLimits) -> HttpFixture {
        HttpFixture::over(FakeLog::alone(), |parts| parts.settings.limits = limits)
    }

    /// Creates node 1, the leader of these members.
    fn among(limits: KvLimits, members: Membership) -> HttpFixture {
        HttpFixture::over(FakeLog::new(members), |parts| parts.settings.limits = limits)
    }

    fn over(log: Arc<FakeLog>, change: impl FnOnce(&mut Parts)) -> HttpFixture {
        let service = log.service_with(change);
        HttpFixture { log, router: router(service.clone()), service }
    }

    /// Makes the next request to the log fail.
    fn next_fails(&self, error: impl Into<RequestError>) {
        self.log.outcomes.lock().push_back(Outcome::Error(error.into()));
    }

    /// Makes the next membership change or switch fail, but not the reads before it.
    fn next_fails_at_the_change(&self, error: impl Into<RequestError>) {
        *self.log.change_failure.lock() = Some(error.into());
    }

    /// Replaces the reply to the next command.
    fn next_gets_response(&self, reply: impl Into<Bytes>) {
        *self.log.reply.lock() = Some(reply.into());
    }

    fn change_status(&self, change: impl FnOnce(&mut ReplicaStatus)) {
        change(&mut self.log.status.lock());
    }

    async fn send(&self, request: Request<Body>) -> Response {
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (head, body) = response.into_parts();
        Response { status: head.status, headers: head.headers, body: to_bytes(body, usize::MAX).await.unwrap() }
    }

    async fn ask(&self, method: Method, path: &str, body: impl Into<Body>) -> Response {
        self.send(Request::builder().method(method).uri(path).body(body.into()).unwrap()).await
    }

    async fn ask_if(&self, method: Method, path: &str, header: (&str, &str), body: &'static str) -> Response {
        self.ask_with(method, path, &[header], body).await
    }

    async fn ask_with(&self, method: Method, path: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Response {
        let request = Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        self.send(request.body(body.into()).unwrap()).await
    }

    async fn get(&self, path: &str) -> Response {
        self.ask(Method::GET, path, Body::empty()).await
    }

    async fn put(&self, path: &str, value: impl Into<Body>) -> Response {
        self.ask(Method::PUT, path, value).await
    }

    async fn post(&self, path: &str, body: impl Into<Body>) -> Response {
        self.ask(Method::POST, path, body).await
    }

    async fn delete(&self, path: &str) -> Response {
        self.ask(Method::DELETE, path, Body::empty()).await
    }
}
