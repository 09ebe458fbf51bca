//! An HTTP request that may be sent to any node.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

/// The path for authentication requests, whose bodies may contain a password or a token.
pub(super) const AUTH_PATH: &str = "/v1/auth";

/// Whether a request may be sent again after its response was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The request is idempotent.
    Safe,
    /// A second copy could be applied as well.
    Unsafe,
    /// The request has a number in a session, so the cluster applies it once.
    Deduplicated,
}

/// A request to any endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) retry: Retry,
    pub(crate) method: Method,
    pub(crate) path_and_query: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
}

impl Call {
    /// An idempotent request without a body.
    pub(crate) fn idempotent(method: Method, path_and_query: String, timeout: Duration) -> Call {
        Call { retry: Retry::Safe, method, path_and_query, headers: vec![], body: Bytes::new(), timeout }
    }
}
