//! `GET /v1/openapi.json`: the API as an OpenAPI 3.1 document. Tests compare it with the routes, parameters, headers
//! and error codes.
//!
//! `make reference` writes the document's last part, `components.schemas`, from the types of `kv-api`. Edit the rest by
//! hand.

use axum::extract::Request;
use axum::response::Response;

use super::context::json;
use super::errors::ApiError;
use super::query::Query;

pub(super) const DOCUMENT: &str = include_str!("openapi.json");

pub(super) async fn document(request: Request) -> Result<Response, ApiError> {
    Query::parse(request.uri(), &[])?;
    Ok(json(DOCUMENT))
}
