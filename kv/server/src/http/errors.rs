//! The error responses. The client protocol over QUIC uses the same codes.
//!
//! | status | code | meaning |
//! | --- | --- | --- |
//! | 307 | `not_leader` | another node leads, see `Location`; only for `redirect=1` |
//! | 400 | `bad_input` | the request is invalid (405 if only the method is: see `Allow`) |
//! | 401 | `unauthenticated` | credentials are missing or wrong |
//! | 403 | `forbidden` | the user lacks a role, or a web page may have sent the request; see [`super::web_pages`] |
//! | 404 | `not_found` | no such key, member, snapshot or path |
//! | 409 | `session_expired` | the session has ended or never existed; *this* copy of the write was not applied |
//! | 409 | `request_forgotten` | the client has acknowledged the response, or lost a role; not applied again |
//! | 409 | `change_pending` | another membership change is in progress (\*) |
//! | 409 | `learner_lags` | a learner has not caught up yet, so it cannot vote; it keeps catching up (\*) |
//! | 409 | `id_in_use` | the node id belongs to another data directory, or has voted with one |
//! | 409 | `no_live_majority` | no quorum of the new voters responds (\*) |
//! | 409 | `member_not_ready` | a member is not ready for a switch of engines, or for the replacement of a token |
//! | 409 | `auth_conflict` | a change of the users would reuse a name, exceed a limit or lock out the admins |
//! | 410 | `compacted` | a watch from a revision whose changes are gone; `first_revision` is the first available one |
//! | 410 | `other_cluster` | the position of a watch belongs to another cluster |
//! | 412 | `version_mismatch` | the condition does not hold |
//! | 412 | `members_changed` | the members are not at the expected version (\*) |
//! | 413 | `too_large` | a size limit is exceeded |
//! | 429 | `too_busy` | a limit of the node is reached; retry after `Retry-After` (\*) |
//! | 500 | `internal` | the node's tables cannot be read |
//! | 501 | `unsupported` | the engine or the store does not support this |
//! | 503 | `no_leader`, `no_quorum`, `stopping` | temporarily unavailable (\*) |
//! | 503 | `transfer_failed` | no node took over leadership in time |
//! | 504 | `unknown_outcome` | **the write may or may not have been applied** |
//! | 507 | `no_space` | the quota or the index limit is reached, or the disk is full; reads and deletes still work |
//!
//! After every code except 504 the request was not applied. (\*) A membership change has several steps, of which some
//! may have been applied.
//!
//! If the HTTP server cannot parse the head of a request, it responds with 400, 414 or 431 without a body and closes
//! the connection.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use consensus_api::{NodeId, Rejection};
use hyper::StatusCode;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use kv_api::protocol::{ErrorCode, ErrorReply};
use kv_api::{CommandError, Reply, SessionIdError, SessionTag};
use kv_core::{AuthError, Error};

/// The value of `Retry-After`, in seconds.
const RETRY_AFTER_SECONDS: u64 = 1;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ApiError {
    status: StatusCode,
    pub(super) code: ErrorCode,
    pub(super) message: String,
    leader: Option<NodeId>,
    /// The value of `Location`.
    location: Option<String>,
    first_revision: Option<u64>,
}

impl ApiError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        // All codes have valid statuses.
        let status = StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        ApiError { status, code, message: message.into(), leader: None, location: None, first_revision: None }
    }

    pub(super) fn bad_input(message: impl Into<String>) -> ApiError {
        ApiError::new(ErrorCode::BadInput, message)
    }

    pub(super) fn no_such_path() -> ApiError {
        ApiError::new(ErrorCode::NotFound, "no such path; keys are at /v1/kv/KEY")
    }

    pub(super) fn method_not_allowed(message: &str) -> ApiError {
        ApiError { status: StatusCode::METHOD_NOT_ALLOWED, ..ApiError::bad_input(message) }
    }

    pub(super) fn mismatch(version: u64, mod_revision: u64) -> ApiError {
        let message = if version == 0 {
            "the key does not exist, so nothing was written; read it again".to_owned()
        } else {
            format!("the key has version {version} and revision {mod_revision}, so nothing was written; read it again")
        };
        ApiError::new(ErrorCode::VersionMismatch, message)
    }

    /// Redirects to the leader.
    pub(super) fn not_leader(leader: NodeId, location: String) -> ApiError {
        let message = format!("node {leader} is the leader; send the request to {location}");
        ApiError { location: Some(location), ..ApiError::new(ErrorCode::NotLeader, message) }.with_leader(Some(leader))
    }

    /// Returns the reply if it reports success, and otherwise converts it to an error.
    pub(super) fn check_reply(reply: Reply) -> Result<Reply, ApiError> {
        let (code, message) = match reply {
            Reply::Mismatch { version, mod_revision } => return Err(ApiError::mismatch(version, mod_revision)),
            Reply::TooLarge { what, found, limit } => return Err(CommandError::TooLarge { what, found, limit }.into()),
            Reply::SessionNeeded => return Err(ApiError::session_needed()),
            Reply::SessionExpired => (
                ErrorCode::SessionExpired,
                "the session has ended or never existed, so this request was not applied, but an earlier copy may have been; \
                 read the state, then open another session",
            ),
            Reply::Forgotten => (
                ErrorCode::RequestForgotten,
                "the client has acknowledged the response to this request, or its user has since lost a role to read, \
                 so it was not applied again; use a new Quorate-Request",
            ),
            Reply::SessionFull { limit } => return Err(ApiError::new(ErrorCode::TooBusy, limit.to_string())),
            // This should not happen, because a command is validated by the same rules before it is proposed.
            Reply::Malformed => {
                (ErrorCode::Internal, "the state machine cannot decode the command; run the same build on every node")
            }
            reply => return Ok(reply),
        };
        Err(ApiError::new(code, message))
    }

    /// Returns the error for an ephemeral write without a session.
    pub(super) fn session_needed() -> ApiError {
        ApiError::bad_input("an ephemeral key needs a session; send the headers Quorate-Session and Quorate-Request")
    }

    /// Returns the error for a reply that does not match the command. In a session, this means that the client has used
    /// one number for two different requests, and got the stored reply to the first. Without a session, it is a bug.
    pub(super) fn unexpected_reply(reply: &Reply, session: Option<SessionTag>) -> ApiError {
        if let Some(tag) = session {
            let message =
                format!("request {} of this session was a different one; never use a number twice", tag.number);
            return ApiError::bad_input(message);
        }
        tracing::error!(?reply, "unexpected reply");
        ApiError::new(
            ErrorCode::UnknownOutcome,
            "the reply does not fit the command; run the same build on every node, and read the state",
        )
    }

    /// Returns an internal error for a request that changed nothing, for example because its response cannot be
    /// encoded.
    pub(super) fn internal(message: impl Into<String>) -> ApiError {
        ApiError::new(ErrorCode::Internal, message)
    }

    /// Adds the leader that the client should try next, unless the error already names a leader.
    pub(super) fn with_leader(self, leader: Option<NodeId>) -> ApiError {
        ApiError { leader: self.leader.or(leader), ..self }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        let plain = ApiError::new(error.code(), error.to_string());
        match error {
            Error::Log(Rejection::NotLeader { leader }) => ApiError { leader, ..plain },
            Error::Compacted { first_revision } => ApiError { first_revision: Some(first_revision), ..plain },
            _ => plain,
        }
    }
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> ApiError {
        Error::from(error).into()
    }
}

impl From<AuthError> for ApiError {
    fn from(error: AuthError) -> ApiError {
        Error::from(error).into()
    }
}

impl From<SessionIdError> for ApiError {
    fn from(error: SessionIdError) -> ApiError {
        ApiError::bad_input(error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let leader = self.leader.map(|node| node.0);
        let reply = ErrorReply { error: self.code, message: self.message, leader, first_revision: self.first_revision };
        // These types always serialize.
        let body = serde_json::to_vec(&reply).unwrap_or_default();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        // The audit log records the code.
        response.extensions_mut().insert(self.code);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(location) = self.location.and_then(|location| HeaderValue::try_from(location).ok()) {
            response.headers_mut().insert(LOCATION, location);
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // Do not offer `Basic`: a browser would ask for a password, and then send it by itself.
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"quorate\""));
        }
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            // Behind a load balancer, a retry on this connection would reach this node again.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(RETRY_AFTER_SECONDS));
        }
        response
    }
}
