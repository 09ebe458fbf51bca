//! Builds the responses of the JSON gateway and of the paths for monitoring.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use tonic::Status;
use tonic::body::Body;

use super::json;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn failure(status: Status, format: fn(&Status) -> String) -> Response<Body> {
    let mut response = respond(json::http_status(status.code()), JSON, whole(format(&status)));
    response.extensions_mut().insert(status);
    response
}

pub(super) fn whole(text: impl Into<Bytes>) -> Body {
    Body::new(Full::new(text.into()))
}

pub(super) fn respond(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
