//! Decides who may use each route. A route that is not listed here is restricted to admins, and is audited.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use hyper::Method;
use hyper::header::AUTHORIZATION;
use hyper::header::{HeaderName, HeaderValue};
use kv_api::Credentials;
use kv_api::Secret;
use kv_api::protocol::ErrorCode;
use kv_core::auth::{Api, AuditLine, Caller, Need, Principal};
use kv_core::listener::{Busy, Connection, CountedBody};

use super::context::Context;
use super::errors::ApiError;
use super::sender::{ACCOUNT, PRINCIPAL, principal};

/// The caller of a request that comes from this process instead of a connection.
const LOCAL: Caller = Caller {
    address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    port: 0,
    api: Api::Http,
    certificate: None,
    is_encrypted: false,
};

const TICKET: HeaderName = HeaderName::from_static(kv_api::protocol::TICKET_HEADER);

tokio::task_local! {
    /// The audit line of the current request, if the request is audited.
    static AUDIT: RefCell<AuditLine>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Public,
    /// Every user may use the route. The handler checks the permissions for the keys.
    User,
    /// The route is audited. The handler checks that the user is an admin of the affected keys.
    RangeAdmin,
    /// The route is for admins of the cluster, and is audited.
    ClusterAdmin,
}

/// Returns the access rule of a route. `path` is as the router sees it: not decoded, and not normalized.
fn access_of(method: &Method, path: &str) -> Access {
    let is_get = method == Method::GET || method == Method::HEAD;
    match path {
        _ if path.starts_with("/v1/kv/") || path.starts_with("/v1/sessions/") => Access::User,
        "/" | "/v1/overview" | "/health/live" | "/health/ready" | "/metrics" | "/v1/openapi.json" if is_get => {
            Access::Public
        }
        "/v1/kv" | "/v1/watch" | "/v1/status" | "/v1/members" | "/v1/engine" | "/v1/auth" if is_get => Access::User,
        "/v1/kv" if method == Method::DELETE => Access::User,
        "/v1/txn" | "/v1/sessions" if method == Method::POST => Access::User,
        "/v1/auth" if method == Method::POST => Access::RangeAdmin,
        _ => Access::ClusterAdmin,
    }
}

/// The handler of a route. Its type is erased, so that [`guard`] is compiled only once.
pub(super) type RouteHandler = Box<dyn FnOnce(Request, Arc<Context>) -> BoxFuture<'static, Response> + Send>;

/// Lets a request reach its handler only if the sender may use the route. Only then does the request count towards the
/// limits for users, so that anonymous clients cannot exhaust these limits.
pub(super) async fn guard(context: Arc<Context>, request: Request, handler: RouteHandler) -> Response {
    let access = access_of(request.method(), request.uri().path());
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    if access == Access::Public {
        let busy = connection.map(|connection| connection.begin_anonymous_request());
        return counted(handler(request, context).await, busy);
    }
    let (principal, auth) = (Arc::new(principal_of(&context, &request)), context.service.auth());
    let need = if access == Access::ClusterAdmin { Need::CLUSTER_ADMIN } else { Need::User };
    // Omit the query, where a client may have put a secret by mistake.
    let mut line = (access != Access::User)
        .then(|| auth.audit(&principal, format!("{} {}", request.method(), request.uri().path())));
    let decision = match &mut line {
        Some(line) => Box::pin(auth.authorize_audited(&principal, need, line)).await,
        None => auth.authorize(&principal, need).await,
    };
    if let Err(denial) = decision {
        return Box::pin(context.reject_after_body(request, denial.into())).await.into_response();
    }
    let account = auth.account(&principal);
    let busy = match connection.map(|connection| connection.begin_request(account)).transpose() {
        Ok(busy) => busy,
        Err(error) => {
            if let Some(line) = &mut line {
                line.set_outcome(Err(error.code()));
            }
            return ApiError::from(error).into_response();
        }
    };
    let ticket =
        principal.needs_ticket().then(|| HeaderValue::try_from(auth.issue_ticket(&principal)?.0).ok()).flatten();
    let handled = handler(request, context);
    let response = std::pin::pin!(async {
        let mut response = PRINCIPAL.scope(principal, ACCOUNT.scope(account, handled)).await;
        if let Some(ticket) = ticket {
            response.headers_mut().insert(TICKET, ticket);
        }
        audit(|line| line.set_outcome(outcome_of(&response)));
        counted(response, busy)
    });
    match line {
        Some(line) => AUDIT.scope(RefCell::new(line), response).await,
        None => response.await,
    }
}

/// Keeps the request counted until its response is sent.
fn counted(response: Response, busy: Option<Busy>) -> Response {
    response.map(|body| Body::new(CountedBody::new(body, busy)))
}

fn outcome_of(response: &Response) -> Result<(), ErrorCode> {
    match response.extensions().get() {
        Some(code) => Err(*code),
        None if response.status().is_success() => Ok(()),
        // The router has rejected the path.
        None => Err(ErrorCode::BadInput),
    }
}

fn principal_of(context: &Context, request: &Request) -> Principal {
    // An invalid header counts as a wrong token. If it were ignored, the request would run with the permissions of the
    // client's certificate.
    let credentials = request
        .headers()
        .get(AUTHORIZATION)
        .map(|value| value.to_str().ok().and_then(Credentials::from_header).unwrap_or_else(|| Credentials::token("")));
    let ticket = request.headers().get(TICKET).map(|value| Secret(value.to_str().unwrap_or_default().to_owned()));
    context.service.auth().principal_with_ticket(
        request.extensions().get().cloned().unwrap_or(LOCAL),
        credentials,
        ticket,
    )
}

/// Adds details from the body or the query to the request's audit line.
pub(super) fn audit_detail(detail: &str) {
    audit(|line| line.add_detail(detail));
}

fn audit(change: impl FnOnce(&mut AuditLine)) {
    // An error means that the request is not audited.
    let _ = AUDIT.try_with(|line| change(&mut line.borrow_mut()));
}

impl Context {
    /// Checks that the sender of the current request is still an admin of the cluster. Call this after the read whose
    /// result the response contains.
    pub(super) fn check_still_admin(&self) -> Result<(), ApiError> {
        let principal = principal()?;
        Ok(self.service.auth().check_again(&principal, Need::CLUSTER_ADMIN)?)
    }

    /// Checks that the sender of the current request has the permission for `need`. Call this after the read barrier.
    pub(super) async fn authorize(&self, need: Need<'_>) -> Result<(), ApiError> {
        let principal = principal()?;
        Ok(self.service.auth().authorize(&principal, need).await?)
    }
}
