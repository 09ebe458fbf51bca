//! The routes: one table for the router and for the test of the OpenAPI document.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::access::{RouteHandler, guard};
use super::context::{Context, SharedContext};
use super::{
    admin, delete_prefix, engine, health, import, kv, members, metrics, openapi, overview, page, scan, sessions,
    snapshot, txn, users, watch,
};

/// One HTTP method on one path. `GET` includes `HEAD`.
pub(super) struct Operation {
    #[cfg(test)]
    pub(super) method: Method,
    /// The path as it appears in the OpenAPI document.
    pub(super) path: &'static str,
    handler: MethodRouter<Arc<Context>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Get,
    Put,
    Post,
    Delete,
}

impl Method {
    fn filter(self) -> MethodFilter {
        match self {
            Method::Get => MethodFilter::GET,
            Method::Put => MethodFilter::PUT,
            Method::Post => MethodFilter::POST,
            Method::Delete => MethodFilter::DELETE,
        }
    }
}

/// Creates a route whose handler runs behind [`guard`]. A layer of the router would cost more for each request.
fn operation<H, A>(method: Method, path: &'static str, handler: H) -> Operation
where
    H: Handler<A, Arc<Context>>,
    A: 'static,
{
    let guarded = move |State(context): SharedContext, request: Request| {
        let handler: RouteHandler = Box::new(move |request, context| Box::pin(handler.call(request, context)));
        guard(context, request, handler)
    };
    Operation {
        #[cfg(test)]
        method,
        path,
        handler: on(method.filter(), guarded),
    }
}

pub(super) fn operations() -> Vec<Operation> {
    use Method::{Delete, Get, Post, Put};
    vec![
        operation(Get, "/v1/kv/{key}", kv::get),
        operation(Put, "/v1/kv/{key}", kv::put),
        operation(Delete, "/v1/kv/{key}", kv::delete),
        operation(Post, "/v1/kv/{key}/append", kv::append),
        operation(Get, "/v1/kv", scan::scan),
        operation(Delete, "/v1/kv", delete_prefix::delete_prefix),
        operation(Post, "/v1/txn", txn::txn),
        operation(Get, "/v1/watch", watch::watch),
        operation(Post, "/v1/sessions", sessions::open),
        operation(Get, "/v1/sessions", sessions::list),
        operation(Post, "/v1/sessions/{id}/keep-alive", sessions::keep_alive),
        operation(Delete, "/v1/sessions/{id}", sessions::end),
        operation(Get, "/v1/status", admin::status),
        operation(Get, "/v1/digest", admin::digest),
        operation(Post, "/v1/verify", admin::verify),
        operation(Post, "/v1/compact", admin::compact),
        operation(Post, "/v1/defragment", admin::defragment),
        operation(Get, "/v1/members", members::members),
        operation(Post, "/v1/members", members::add),
        operation(Delete, "/v1/members/{id}", members::remove),
        operation(Post, "/v1/leader/transfer", admin::transfer),
        operation(Post, "/v1/leader/campaign", admin::campaign),
        operation(Get, "/v1/engine", engine::engine),
        operation(Post, "/v1/engine", engine::switch),
        operation(Get, "/v1/auth", users::status),
        operation(Post, "/v1/auth", users::change),
        operation(Get, "/v1/users", users::list),
        operation(Get, "/v1/snapshot", snapshot::download),
        operation(Post, "/v1/snapshot", snapshot::take),
        operation(Post, "/v1/import", import::import),
        operation(Get, "/v1/openapi.json", openapi::document),
        operation(Get, "/", page::page),
        operation(Get, "/v1/overview", overview::overview),
        operation(Get, "/metrics", metrics::metrics),
        operation(Get, "/health/live", health::live),
        operation(Get, "/health/ready", health::ready),
    ]
}

pub(super) fn routes() -> Router<Arc<Context>> {
    let add = |router: Router<_>, operation: Operation| router.route(pattern(operation.path), operation.handler);
    operations().into_iter().fold(Router::new(), add)
}

/// Returns the router's pattern for a path. A key may contain slashes. The handler of a `POST` removes the verb at the
/// end.
fn pattern(path: &'static str) -> &'static str {
    if path.starts_with("/v1/kv/{key}") { "/v1/kv/{*key}" } else { path }
}
