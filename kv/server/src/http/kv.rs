//! Requests for a single key.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use consensus_api::Data;
use hyper::header::{ALLOW, CONTENT_TYPE, ETAG, HeaderName, HeaderValue};
use hyper::{StatusCode, Uri};
use kv_api::protocol::{
    CONSISTENCY_PARAMETER, EPHEMERAL_HEADER, EPHEMERAL_PARAMETER, EXPECT_VERSION_PARAMETER, ErrorCode,
    REDIRECT_PARAMETER, REVISION_HEADER, VERSION_HEADER,
};
use kv_api::{Command, CommandError, Deleted, Item, Operation, Reply, SessionTag, Written};

use super::conditions::{Conditions, ReadConditions, ReadOutcome, normalize_reply};
use super::context::{ApiResult, Context, SharedContext, write_response};
use super::errors::ApiError;
use super::query::{Query, decode};
use super::sender;
use super::{redirect, sessions};

const VERSION: HeaderName = HeaderName::from_static(VERSION_HEADER);
const REVISION: HeaderName = HeaderName::from_static(REVISION_HEADER);
const EPHEMERAL: HeaderName = HeaderName::from_static(EPHEMERAL_HEADER);

const PREFIX: &str = "/v1/kv/";
const KEY_METHODS: &str = "GET,HEAD,PUT,DELETE";

/// Serves `GET /v1/kv/{key}`.
pub(super) async fn get(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &[CONSISTENCY_PARAMETER, REDIRECT_PARAMETER])?;
    sessions::reject_session_headers(request.headers())?;
    let conditions = ReadConditions::parse(request.headers())?;
    let key = key(request.uri(), "")?;
    redirect::unless_leader(&context, &request, &query)?;
    context.barrier(&query).await?;
    let (reader, principal) = (context.service.read(), sender::principal()?);
    let revision = reader.revision();
    let item = reader.get(&principal, Data(key)).await?;
    let item = item.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "no such key; list the keys with GET /v1/kv"))?;
    match conditions.check(item.mod_revision) {
        ReadOutcome::Failed => Err(ApiError::mismatch(item.version, item.mod_revision)),
        outcome => context.memory.hold(value_response(item, revision, outcome == ReadOutcome::NotModified)),
    }
}

/// Serves `PUT /v1/kv/{key}`.
pub(super) async fn put(State(context): SharedContext, request: Request) -> ApiResult {
    let parameters = [EXPECT_VERSION_PARAMETER, EPHEMERAL_PARAMETER, REDIRECT_PARAMETER];
    let (request, target, query) = read_target(&context, request, &parameters, "").await?;
    let ephemeral = query.flag(EPHEMERAL_PARAMETER)?;
    if ephemeral && target.session.is_none() {
        return Err(context.reject_after_body(request, ApiError::session_needed()).await);
    }
    let body = context.body(request, context.service.settings().limits.value_bytes_max).await?;
    let value = Data(body.clone());
    let Target { key, conditions, session } = target;
    let command = match (conditions.as_expect(), ephemeral) {
        (Some(expect), false) => Command::Put { key, value, expect },
        (Some(expect), true) => Command::PutEphemeral { key, value, expect },
        (None, false) => conditions.into_txn(key.clone(), Operation::Put { key, value }),
        (None, true) => conditions.into_txn(key.clone(), Operation::PutEphemeral { key, value }),
    };
    written(context.write(command, session).await?, session)
}

/// Serves `POST /v1/kv/{key}/append`.
pub(super) async fn append(State(context): SharedContext, request: Request) -> ApiResult {
    if is_key_without_verb(request.uri()) {
        let message = "POST to a key needs /append at the end: /v1/kv/KEY/append; use PUT to set a value";
        let error = context.reject_after_body(request, ApiError::method_not_allowed(message)).await;
        return Ok(([(ALLOW, KEY_METHODS)], error).into_response());
    }
    let parameters = [EXPECT_VERSION_PARAMETER, REDIRECT_PARAMETER];
    let (request, target, _) = read_target(&context, request, &parameters, "/append").await?;
    let body = context.body(request, context.service.settings().limits.value_bytes_max).await?;
    let suffix = Data(body.clone());
    let Target { key, conditions, session } = target;
    let command = match conditions.as_expect() {
        Some(expect) => Command::Append { key, suffix, expect },
        None => conditions.into_txn(key.clone(), Operation::Append { key, suffix }),
    };
    written(context.write(command, session).await?, session)
}

/// Serves `DELETE /v1/kv/{key}`.
pub(super) async fn delete(State(context): SharedContext, request: Request) -> ApiResult {
    let parameters = [EXPECT_VERSION_PARAMETER, REDIRECT_PARAMETER];
    let (_, Target { key, conditions, session }, _) = read_target(&context, request, &parameters, "").await?;
    let command = match conditions.as_expect() {
        Some(expect) => Command::Delete { key, expect },
        None => conditions.into_txn(key.clone(), Operation::Delete { key }),
    };
    match normalize_reply(context.write(command, session).await?)? {
        Reply::Deleted { deleted, revision } => write_response(&Deleted { deleted, revision }),
        other => Err(ApiError::unexpected_reply(&other, session)),
    }
}

/// Builds the 405 response for any path. For a key, this sets `Allow` itself: the router would list `POST` for every
/// key, because appends use the same route.
pub(super) fn method_not_allowed(uri: &Uri) -> Response {
    let error = ApiError::method_not_allowed("the path does not support this method; use one from the Allow header");
    (is_key_without_verb(uri).then_some([(ALLOW, KEY_METHODS)]), error).into_response()
}

fn is_key_without_verb(uri: &Uri) -> bool {
    uri.path().strip_prefix(PREFIX).is_some_and(|rest| !rest.ends_with("/append"))
}

/// The key, conditions and session of a write.
struct Target {
    key: Data,
    conditions: Conditions,
    session: Option<SessionTag>,
}

/// Parses everything in a write request except its body. On an error, the body is drained first, so that the client
/// receives the response.
async fn read_target(
    context: &Arc<Context>,
    request: Request,
    parameters: &[&str],
    verb: &str,
) -> Result<(Request, Target, Query), ApiError> {
    match parse_target(context, &request, parameters, verb) {
        Ok((target, query)) => Ok((request, target, query)),
        Err(error) => Err(context.reject_after_body(request, error).await),
    }
}

fn parse_target(
    context: &Arc<Context>,
    request: &Request,
    parameters: &[&str],
    verb: &str,
) -> Result<(Target, Query), ApiError> {
    let query = Query::parse(request.uri(), parameters)?;
    let conditions = Conditions::for_write(request.headers(), &query)?;
    let session = sessions::tag(request.headers())?;
    let key = Data(key(request.uri(), verb)?);
    redirect::unless_leader(context, request, &query)?;
    Ok((Target { key, conditions, session }, query))
}

/// Returns the key in the path, without `verb` at the end.
fn key(uri: &Uri, verb: &str) -> Result<Bytes, ApiError> {
    let rest = uri.path().strip_prefix(PREFIX).ok_or_else(ApiError::no_such_path)?;
    let text = rest.strip_suffix(verb).ok_or_else(ApiError::no_such_path)?;
    let key = decode(text)?;
    if key.is_empty() { Err(CommandError::EmptyKey.into()) } else { Ok(key) }
}

fn written(reply: Reply, session: Option<SessionTag>) -> Result<Response, ApiError> {
    match normalize_reply(reply)? {
        Reply::Written { version, revision } => {
            let mut response = write_response(&Written { version, revision })?;
            response.headers_mut().insert(ETAG, etag(revision));
            Ok(response)
        }
        other => Err(ApiError::unexpected_reply(&other, session)),
    }
}

/// Builds the response with the value, and its version and revisions in headers. If `unchanged`, it is a 304 with the
/// headers only.
fn value_response(item: Item, revision: u64, unchanged: bool) -> Response {
    let mut response = Response::new(Body::empty());
    if unchanged {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
        *response.body_mut() = Body::from(item.value.0);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    }
    let headers = response.headers_mut();
    headers.insert(ETAG, etag(item.mod_revision));
    if let Some(session) = item.session.and_then(|session| HeaderValue::try_from(session.to_string()).ok()) {
        headers.insert(EPHEMERAL, session);
    }
    headers.insert(VERSION, HeaderValue::from(item.version));
    // The revision was read before the item, which may be newer.
    headers.insert(REVISION, HeaderValue::from(revision.max(item.mod_revision)));
    response
}

/// Builds the entity tag from the revision. A version would repeat after a delete.
fn etag(revision: u64) -> HeaderValue {
    // Quoted digits are a valid header value.
    HeaderValue::try_from(format!("\"{revision}\"")).unwrap_or_else(|_| HeaderValue::from_static("\"\""))
}
