//! Serves HTTP requests: gRPC calls, the same calls as JSON, `/version`, health checks and metrics.
//!
//! ```text
//!   request ─▶ method ─▶ body, within limits ─▶ (JSON to gRPC) ─▶ service ─▶ response, within limits ─▶ (gRPC to JSON)
//! ```
//!
//! The services check permissions; nothing here does.

mod converter;
mod direct;
mod field_count;
mod gateway;
mod grpc_health;
mod health;
mod json;
mod json_message;
mod json_splitter;
mod memory;
mod methods;
mod monitoring;
mod pieces;
pub(crate) mod read_ahead;
mod response_body;
mod responses;
mod routed;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use etcd_proto::auth_server::AuthServer;
use etcd_proto::cluster_server::ClusterServer;
use etcd_proto::election::election_server::ElectionServer;
use etcd_proto::health::health_server::HealthServer;
use etcd_proto::kv_server::KvServer;
use etcd_proto::lease_server::LeaseServer;
use etcd_proto::lock::lock_server::LockServer;
use etcd_proto::maintenance_server::MaintenanceServer;
use etcd_proto::watch_server::WatchServer;
use futures_util::future::{BoxFuture, FutureExt, ready};
use http::header::CONTENT_TYPE;
use http::{HeaderName, Request, Response, Version};
use http_body_util::Full;
use kv_core::metrics::StreamCall;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;

use crate::auth::AuthService;
use crate::cluster::ClusterService;
use crate::concurrency::{ElectionService, LockService};
use crate::kv::{KvService, LargeRange, RangeResult};
use crate::lease::LeaseService;
use crate::maintenance::MaintenanceService;
use crate::watch::WatchService;
use crate::{Client, Error, REQUEST_BYTES_MAX, Store};
use converter::Converter;
use grpc_health::HealthService;
use health::Health;
use memory::Memory;
use methods::{Kind, Method};
pub(crate) use monitoring::is_monitoring_path;
use read_ahead::read_ahead;
use response_body::ResponseBody;
use routed::Handler;
pub(crate) use routed::Routed;

/// The size of the prefix of each gRPC message, which holds the compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// The maximum size of a message in a stream of requests. Two keys of maximum length fit, also as JSON.
pub(crate) const STREAMED_BYTES_MAX: usize = 16 << 10;

type Call = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// A type-erased server that tonic has generated.
struct Route {
    service: &'static str,
    call: Box<dyn Fn(Request<Body>) -> Call + Send + Sync>,
}

fn route<S>(server: S) -> Route
where
    S: tower_service::Service<Request<Body>, Future = Call> + NamedService + Clone + Send + Sync + 'static,
{
    // A generated server is always ready, and cloning it only clones one `Arc`.
    Route { service: S::NAME, call: Box::new(move |request| server.clone().call(request)) }
}

/// All services of one node.
pub(crate) struct Server {
    store: Arc<Store>,
    kv: KvService,
    routes: Vec<Route>,
    memory: Memory,
    converter: Converter,
    health: Health,
    is_stopping: watch::Sender<bool>,
}

impl Server {
    pub(crate) fn new(store: Arc<Store>) -> Server {
        let leases = LeaseService::new(store.clone());
        let routes = vec![
            route(KvServer::new(KvService::new(store.clone()))),
            route(WatchServer::new(WatchService::new(store.clone())).max_decoding_message_size(STREAMED_BYTES_MAX)),
            route(LeaseServer::new(leases).max_decoding_message_size(STREAMED_BYTES_MAX)),
            route(HealthServer::new(HealthService)),
            route(LockServer::new(LockService::new(store.clone()))),
            route(ElectionServer::new(ElectionService::new(store.clone()))),
            route(ClusterServer::new(ClusterService::new(store.clone()))),
            route(MaintenanceServer::new(MaintenanceService::new(store.clone()))),
            route(AuthServer::new(AuthService::new(store.clone()))),
        ];
        let is_stopping = watch::Sender::new(false);
        let kv = KvService::new(store.clone());
        Server {
            memory: Memory::new(store.service.memory()),
            store,
            kv,
            routes,
            converter: Converter::new(),
            health: Health::default(),
            is_stopping,
        }
    }

    /// Serves a request. If a call fails before its first response, the response's extensions contain its [`Status`].
    pub(crate) fn call(&self, request: impl Into<Routed>, sender: Arc<Client>) -> BoxFuture<'_, Response<Body>> {
        let respond =
            |outcome: Result<Response<Body>, Error>| outcome.unwrap_or_else(|error| Status::from(error).into_http());
        let Routed(handler) = request.into();
        match handler {
            Handler::Direct { method, needs_leader, body } => {
                Box::pin(self.call_direct(method, needs_leader, body, sender).map(respond))
            }
            Handler::Grpc(method, request) => Box::pin(self.call_grpc(method, *request, sender).map(respond)),
            Handler::Json(request) => Box::pin(self.call_json(*request, sender)),
            Handler::Unimplemented(error) => Box::pin(ready(respond(Err(error)))),
        }
    }

    /// Ends each stream with [`Error::Stopping`] once it has nothing to send. Unary calls continue.
    pub(crate) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Serves Put and Range on the fast path; see [`direct`].
    async fn call_direct(
        &self,
        method: Method,
        needs_leader: bool,
        body: Body,
        sender: Arc<Client>,
    ) -> Result<Response<Body>, Error> {
        let (message, _reservation) = self.memory.read(body, PREFIX_BYTES + REQUEST_BYTES_MAX, &sender).await?;
        self.check_leader(needs_leader).await?;
        let response = if method.name == "Put"
            && let Some(request) = direct::decode(&message)
        {
            direct::encode(&self.kv.on_put(&sender, request).await?)
        } else if method.name == "Range"
            && let Some(request) = direct::decode(&message)
        {
            let result = self.kv.on_range(&sender, request).await?;
            match result {
                RangeResult::Whole(range) => direct::encode_range(&range),
                RangeResult::Large(range) => return Box::pin(pieces::respond(range, None, sender)).await,
            }
        } else {
            return Box::pin(self.dispatch_malformed(method, message, sender)).await;
        };
        Ok(direct::success(self.memory.hold(response, method.kind, &sender)?))
    }

    async fn dispatch_malformed(
        &self,
        method: Method,
        message: Bytes,
        sender: Arc<Client>,
    ) -> Result<Response<Body>, Error> {
        let request = Request::post(format!("/{}/{}", method.service, method.name)).body(Body::new(Full::new(message)));
        self.dispatch(method, request.unwrap_or_else(|_| unreachable!("a method has a valid path")), sender).await
    }

    async fn check_leader(&self, needs_leader: bool) -> Result<(), Error> {
        if needs_leader { self.store.require_leader().await } else { Ok(()) }
    }

    async fn call_grpc(
        &self,
        method: Method,
        request: Request<Body>,
        sender: Arc<Client>,
    ) -> Result<Response<Body>, Error> {
        if method.kind == Kind::Bidirectional {
            let request = request.map(|body| read_ahead(body, self.memory.requests.clone(), sender.clone()));
            return self.dispatch(method, request, sender).await;
        }
        let (head, body) = request.into_parts();
        let (message, _reservation) = self.memory.read(body, PREFIX_BYTES + REQUEST_BYTES_MAX, &sender).await?;
        field_count::check(method, &message)?;
        self.dispatch(method, Request::from_parts(head, Body::new(Full::new(message))), sender).await
    }

    /// Passes a gRPC request to its service.
    async fn dispatch(
        &self,
        method: Method,
        mut request: Request<Body>,
        sender: Arc<Client>,
    ) -> Result<Response<Body>, Error> {
        let route = self.routes.iter().find(|route| route.service == method.service);
        let route = route.ok_or_else(|| methods::unimplemented(method.name))?;
        let needs_leader = needs_leader(&request);
        self.check_leader(needs_leader).await?;
        request.extensions_mut().insert(sender.clone());
        let as_json = request.extensions_mut().remove::<pieces::AsJson>();
        let Ok(mut response) = (route.call)(request).await;
        if let Some(range) = response.extensions_mut().remove::<LargeRange>() {
            return Box::pin(pieces::respond(range, as_json, sender)).await;
        }
        let end = method.kind.is_stream().then(|| {
            let store = needs_leader.then(|| self.store.clone());
            response_body::end_of_stream(self.is_stopping.subscribe(), sender.clone(), store)
        });
        let call = match method.name {
            "Watch" if !method.service.starts_with("grpc.") => Some(StreamCall::Watch),
            "LeaseKeepAlive" => Some(StreamCall::LeaseKeepAlive),
            _ => None,
        };
        let _counted = call.map(|call| self.store.service.metrics().open_stream(call));
        let (kind, memory) = (method.kind, self.memory.clone());
        Ok(response.map(|body| Body::new(ResponseBody { body, kind, _counted, memory, sender, end })))
    }
}

/// With this metadata, a call fails at a node without a leader, even if it needs no quorum.
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// Names the compression of messages.
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

fn needs_leader(request: &Request<Body>) -> bool {
    request.headers().get(HAS_LEADER).is_some_and(|value| value == "true")
}

pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == http::Method::POST
        && request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the name of the supported method at a gRPC or JSON path, such as `Put`.
pub(crate) fn method_name(path: &str) -> Option<&'static str> {
    Some(Method::at_grpc_path(path).or_else(|| Method::at_json_path(path))?.name)
}

/// Builds the response to a request that must not reach the [`Server`].
pub(crate) fn rejection<B>(request: &Request<B>, status: Status) -> Response<Body> {
    if is_grpc(request) { status.into_http() } else { responses::failure(status, json::error) }
}
