//! Rejects requests that a foreign web page sends through a user's browser; see [`HostNames::check`].

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use kv_core::listener::HostNames;

use super::errors::ApiError;

/// Middleware that responds with 403 to requests that a foreign web page can cause.
pub(super) async fn reject(mut request: Request, next: Next) -> Response {
    // Any site may link to the node's page, which changes nothing. The linking site cannot read it.
    if request.uri().path() == "/" && request.headers().get("sec-fetch-dest").is_some_and(|to| to == "document") {
        request.headers_mut().remove("sec-fetch-site");
    }
    let names: HostNames = request.extensions().get().cloned().unwrap_or_default();
    match names.check(&mut request) {
        Ok(()) => next.run(request).await,
        Err(error) => ApiError::from(error).into_response(),
    }
}
