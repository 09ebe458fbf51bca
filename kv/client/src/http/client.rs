//! The HTTP client, with one method for each request. Any node accepts any request and forwards it if necessary. The
//! client therefore stays with one node while it responds, and tries other nodes only if a retry cannot apply a write
//! twice (see `endpoints`).

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{ETAG, HeaderMap};
use kv_api::{Deleted, Expect, ScanPage, Txn, TxnReply, Written};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{Call, Retry};
use super::endpoints::{Endpoints, Success};
use super::session::Tag;
use crate::error::HttpError;
use crate::protocol::{
    ACKED_BELOW_HEADER, CONSISTENCY_PARAMETER, Consistency, END_PARAMETER, EPHEMERAL_PARAMETER,
    EXPECT_VERSION_PARAMETER, ErrorCode, LIMIT_PARAMETER, PREFIX_PARAMETER, REQUEST_HEADER, REVISION_HEADER,
    SESSION_HEADER, START_PARAMETER, StatusReply, VERSION_HEADER,
};
use crate::tls::ClientTls;

/// The bytes to percent-encode: all except the unreserved characters of RFC 3986 §2.3.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

pub(crate) const KEYS_PATH: &str = "/v1/kv";
pub(crate) const TXN_PATH: &str = "/v1/txn";
/// The suffix that turns a key's path into the path for an append.
pub(crate) const APPEND: &str = "/append";

/// The options of a write. The default is an unconditional, non-ephemeral write with a timeout of 10 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOptions {
    /// The condition that the key must meet for the write to be applied.
    pub expect: Expect,
    /// Whether the key is deleted when the session ends. This applies only to puts in a session.
    pub ephemeral: bool,
    /// How long to wait for a response. If none arrives in this time, the outcome is unknown.
    pub timeout: Duration,
}

impl Default for WriteOptions {
    fn default() -> WriteOptions {
        WriteOptions { expect: Expect::Any, ephemeral: false, timeout: TIMEOUT_DEFAULT }
    }
}

/// The options of a read. The default is a linearizable read with a timeout of 10 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// The guarantee that the read must give.
    pub consistency: Consistency,
    /// The total time limit for the attempts at all endpoints.
    pub timeout: Duration,
}

impl Default for ReadOptions {
    fn default() -> ReadOptions {
        ReadOptions { consistency: Consistency::default(), timeout: TIMEOUT_DEFAULT }
    }
}

/// The keys to scan. A key must both have the prefix and lie within the range. Fields that are `None` do not restrict
/// the scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanRequest {
    /// The prefix that the keys must have.
    pub prefix: Option<Bytes>,
    /// The start of the range, inclusive.
    pub start: Option<Bytes>,
    /// The end of the range, exclusive.
    pub end: Option<Bytes>,
    /// The maximum number of items to return. The node limits the page size as well.
    pub limit: Option<u32>,
}

/// The result of [`HttpClient::get`]: a key's value and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The stored bytes.
    pub value: Bytes,
    /// The number of times that the key was written since it was created.
    pub version: u64,
    /// The revision of the key's last change.
    pub mod_revision: u64,
    /// The store's revision when the read was served.
    pub revision: u64,
}

/// A client of a cluster, over HTTP. It is cheap to clone; clones share their connections.
///
/// A read never fails with [`HttpError::Unknown`], and a write of keys never fails with [`HttpError::Timeout`].
#[derive(Clone, Debug)]
pub struct HttpClient {
    pub(crate) endpoints: Endpoints,
}

impl HttpClient {
    /// Creates a client for the nodes with these HTTP addresses, each `host:port`. The client connects on the first
    /// request.
    ///
    /// # Errors
    /// [`HttpError::Endpoint`] if the list is empty, or an endpoint is not `host:port`.
    pub fn new<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> Result<HttpClient, HttpError> {
        Ok(HttpClient { endpoints: Endpoints::new(endpoints, None)? })
    }

    /// Creates a client that uses HTTPS, except for endpoints that begin with `http://`.
    ///
    /// # Errors
    /// Fails like [`HttpClient::new`].
    pub fn with_tls<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        tls: ClientTls,
    ) -> Result<HttpClient, HttpError> {
        Ok(HttpClient { endpoints: Endpoints::new(endpoints, Some(tls))? })
    }

    /// Reads a key. Returns `None` if it does not exist.
    pub async fn get(&self, key: &[u8], options: ReadOptions) -> Result<Option<Value>, HttpError> {
        let mut path_and_query = key_path(key)?;
        push_parameter(&mut path_and_query, CONSISTENCY_PARAMETER, options.consistency.as_str().as_bytes());
        match self.endpoints.send(&read(path_and_query, options.timeout)).await {
            Ok(response) => value_of(response).map(Some),
            Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets a key's value.
    ///
    /// # Errors
    /// [`HttpError::Unknown`] if the outcome is unknown; [`ErrorCode::VersionMismatch`] if the condition does not hold.
    pub async fn put(&self, key: &[u8], value: Bytes, options: WriteOptions) -> Result<Written, HttpError> {
        self.write(Method::PUT, key_path(key)?, value, options, None).await
    }

    /// Appends to a key's value. Creates the key if it does not exist.
    pub async fn append(&self, key: &[u8], suffix: Bytes, options: WriteOptions) -> Result<Written, HttpError> {
        self.write(Method::POST, key_path(key)? + APPEND, suffix, options, None).await
    }

    /// Deletes a key. The result says whether the key existed.
    ///
    /// # Errors
    /// Fails like [`HttpClient::put`].
    pub async fn delete(&self, key: &[u8], options: WriteOptions) -> Result<Deleted, HttpError> {
        self.write(Method::DELETE, key_path(key)?, Bytes::new(), options, None).await
    }

    /// Reads one page of a range.
    pub async fn scan(&self, request: &ScanRequest, options: ReadOptions) -> Result<ScanPage, HttpError> {
        let mut path_and_query = KEYS_PATH.to_owned();
        for (name, bytes) in
            [(PREFIX_PARAMETER, &request.prefix), (START_PARAMETER, &request.start), (END_PARAMETER, &request.end)]
        {
            if let Some(bytes) = bytes {
                push_parameter(&mut path_and_query, name, bytes);
            }
        }
        if let Some(limit) = request.limit {
            push_parameter(&mut path_and_query, LIMIT_PARAMETER, limit.to_string().as_bytes());
        }
        push_parameter(&mut path_and_query, CONSISTENCY_PARAMETER, options.consistency.as_str().as_bytes());
        json_of(&self.endpoints.send(&read(path_and_query, options.timeout)).await?)
    }

    /// Runs a transaction. If its comparisons do not hold, the reply says so; that is not an error.
    pub async fn txn(&self, txn: &Txn, timeout: Duration) -> Result<TxnReply, HttpError> {
        self.json(Retry::Unsafe, Method::POST, TXN_PATH.into(), Some(txn), timeout, None).await
    }

    /// Returns the status of the first node that responds.
    pub async fn status(&self, timeout: Duration) -> Result<StatusReply, HttpError> {
        self.call(Method::GET, "/v1/status", None::<&()>, timeout).await
    }

    /// Works like [`HttpClient::status`], but tries each endpoint only once, so it does not wait for a stopped node.
    pub async fn status_once(&self, timeout: Duration) -> Result<StatusReply, HttpError> {
        json_of(&self.endpoints.send_once(&read("/v1/status".to_owned(), timeout)).await?)
    }

    /// Sends an arbitrary request and parses its JSON response. Every method except GET counts as a write.
    pub async fn call<B: Serialize, R: DeserializeOwned>(
        &self,
        method: Method,
        path_and_query: &str,
        body: Option<&B>,
        timeout: Duration,
    ) -> Result<R, HttpError> {
        let retry = if method == Method::GET { Retry::Safe } else { Retry::Unsafe };
        self.json(retry, method, path_and_query.into(), body, timeout, None).await
    }

    pub(crate) async fn json<B: Serialize, R: DeserializeOwned>(
        &self,
        retry: Retry,
        method: Method,
        path_and_query: String,
        body: Option<&B>,
        timeout: Duration,
        tag: Option<&Tag>,
    ) -> Result<R, HttpError> {
        let mut call = Call { retry, method, path_and_query, headers: headers_of(tag), body: Bytes::new(), timeout };
        if let Some(body) = body {
            let encoded = serde_json::to_vec(body).map_err(|error| HttpError::Api {
                status: ErrorCode::BadInput.status(),
                code: ErrorCode::BadInput,
                message: format!("the body cannot be written as JSON: {error}"),
                leader: None,
            })?;
            call.body = encoded.into();
            call.headers.push(("content-type", "application/json".into()));
        }
        json_of(&self.endpoints.send(&call).await?)
    }

    /// Sends a write of one key, in a session if there is a tag.
    pub(crate) async fn write<R: DeserializeOwned>(
        &self,
        method: Method,
        mut path_and_query: String,
        body: Bytes,
        options: WriteOptions,
        tag: Option<&Tag>,
    ) -> Result<R, HttpError> {
        let mut headers = headers_of(tag);
        match options.expect {
            Expect::Any => {}
            Expect::Version(version) => {
                push_parameter(&mut path_and_query, EXPECT_VERSION_PARAMETER, version.to_string().as_bytes());
            }
            Expect::ModRevision(0) => headers.push(("if-none-match", "*".into())),
            Expect::ModRevision(revision) => headers.push(("if-match", format!("\"{revision}\""))),
        }
        if options.ephemeral {
            push_parameter(&mut path_and_query, EPHEMERAL_PARAMETER, b"1");
        }
        let retry = if tag.is_some() { Retry::Deduplicated } else { Retry::Unsafe };
        let call = Call { retry, method, path_and_query, headers, body, timeout: options.timeout };
        json_of(&self.endpoints.send(&call).await?)
    }
}

fn headers_of(tag: Option<&Tag>) -> Vec<(&'static str, String)> {
    tag.map_or_else(Vec::new, |tag| {
        vec![
            (SESSION_HEADER, tag.session.to_string()),
            (REQUEST_HEADER, tag.number.to_string()),
            (ACKED_BELOW_HEADER, tag.acked_below.to_string()),
        ]
    })
}

fn read(path_and_query: String, timeout: Duration) -> Call {
    Call::idempotent(Method::GET, path_and_query, timeout)
}

pub(crate) fn key_path(key: &[u8]) -> Result<String, HttpError> {
    if key.is_empty() { Err(HttpError::EmptyKey) } else { Ok(format!("/v1/kv/{}", percent_encode(key, ENCODED))) }
}

pub(crate) fn push_parameter(path_and_query: &mut String, name: &str, value: &[u8]) {
    let separator = if path_and_query.contains('?') { '&' } else { '?' };
    // Writing to a string cannot fail.
    let _ok = write!(path_and_query, "{separator}{name}={}", percent_encode(value, ENCODED));
}

pub(crate) fn json_of<R: DeserializeOwned>(response: &Success) -> Result<R, HttpError> {
    serde_json::from_slice(&response.body).map_err(|error| invalid(response, error.to_string()))
}

fn value_of(response: Success) -> Result<Value, HttpError> {
    let number = |name: &str| {
        number_in(&response.headers, name).ok_or_else(|| invalid(&response, format!("header {name} is not a number")))
    };
    let (version, mod_revision, revision) = (number(VERSION_HEADER)?, number(ETAG.as_str())?, number(REVISION_HEADER)?);
    Ok(Value { value: response.body, version, mod_revision, revision })
}

/// Parses a header as a number, with or without quotes.
fn number_in(headers: &HeaderMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.trim_matches('"').parse().ok()
}

fn invalid(response: &Success, reason: String) -> HttpError {
    HttpError::InvalidReply { endpoint: response.endpoint.clone(), reason }
}
