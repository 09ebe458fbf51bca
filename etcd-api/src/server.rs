//! Answers HTTP requests: gRPC calls, the same calls as JSON, `/version` and `/health`.
//!
//! ```text
//!   request ─▶ method ─▶ body, within limits ─▶ (JSON to gRPC) ─▶ service ─▶ answer, within limits ─▶ (gRPC to JSON)
//! ```
//!
//! The services check permissions; nothing here does.

mod answer;
mod gateway;
mod health;
mod json;
mod memory;
mod methods;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;

use etcd_proto::auth_server::AuthServer;
use etcd_proto::cluster_server::ClusterServer;
use etcd_proto::election::election_server::ElectionServer;
use etcd_proto::kv_server::KvServer;
use etcd_proto::lease_server::LeaseServer;
use etcd_proto::lock::lock_server::LockServer;
use etcd_proto::maintenance_server::MaintenanceServer;
use etcd_proto::watch_server::WatchServer;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Request, Response, Version};
use http_body_util::Full;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;

use crate::auth::{AuthService, Login};
use crate::cluster::ClusterService;
use crate::concurrency::{ElectionService, LockService};
use crate::kv::KvService;
use crate::lease::{LeaseService, Leases};
use crate::maintenance::MaintenanceService;
use crate::watch::WatchService;
use crate::{Client, Error, REQUEST_BYTES_MAX, Store};
use answer::Answer;
use health::Health;
use memory::Memory;
use methods::{Kind, Method};

/// Before each gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The largest message in a stream of requests. It has room for two keys of the greatest length, also as JSON.
const STREAMED_BYTES_MAX: usize = 16 << 10;

type Call = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// A generated server, without its type.
struct Route {
    service: &'static str,
    call: Box<dyn Fn(Request<Body>) -> Call + Send + Sync>,
}

fn route<S>(server: S) -> Route
where
    S: tower_service::Service<Request<Body>, Future = Call> + NamedService + Clone + Send + Sync + 'static,
{
    // A generated server is always ready, and its clone is that of one `Arc`.
    Route { service: S::NAME, call: Box::new(move |request| server.clone().call(request)) }
}

/// All services of one node.
pub struct Server {
    store: Arc<dyn Store>,
    routes: Vec<Route>,
    memory: Memory,
    health: Health,
    is_stopping: watch::Sender<bool>,
}

impl Server {
    pub fn new(store: Arc<dyn Store>, leases: Arc<dyn Leases>) -> Server {
        let leases = LeaseService::new(store.clone(), leases);
        let routes = vec![
            route(KvServer::new(KvService::new(store.clone()))),
            route(WatchServer::new(WatchService::new(store.clone())).max_decoding_message_size(STREAMED_BYTES_MAX)),
            route(LeaseServer::new(leases).max_decoding_message_size(STREAMED_BYTES_MAX)),
            route(LockServer::new(LockService::new(store.clone()))),
            route(ElectionServer::new(ElectionService::new(store.clone()))),
            route(ClusterServer::new(ClusterService::new(store.clone()))),
            route(MaintenanceServer::new(MaintenanceService::new(store.clone()))),
            route(AuthServer::new(AuthService::new(store.clone()))),
        ];
        let is_stopping = watch::Sender::new(false);
        Server { store, routes, memory: Memory::default(), health: Health::default(), is_stopping }
    }

    /// Answers a request. If a call fails at its start, the extensions of the response have its [`Status`].
    pub async fn call(&self, request: Request<Body>, sender: Arc<dyn Login>) -> Response<Body> {
        if is_grpc(&request) {
            self.call_grpc(request, sender).await.unwrap_or_else(|error| Status::from(error).into_http())
        } else {
            // In a box, to keep the futures of gRPC calls small.
            Box::pin(self.call_json(request, sender)).await
        }
    }

    /// Ends each stream with [`Error::Stopping`] once it has nothing to send. Other calls go on.
    pub fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    async fn call_grpc(&self, request: Request<Body>, sender: Arc<dyn Login>) -> Result<Response<Body>, Error> {
        let path = request.uri().path();
        let method = Method::at_grpc_path(path).ok_or_else(|| methods::unimplemented(path))?;
        if method.kind == Kind::Bidirectional {
            return self.dispatch(method, request, sender).await;
        }
        let (head, body) = request.into_parts();
        let (message, _room) = self.memory.read(body, PREFIX_BYTES + REQUEST_BYTES_MAX).await?;
        self.dispatch(method, Request::from_parts(head, Body::new(Full::new(message))), sender).await
    }

    /// Passes a gRPC request to its service.
    async fn dispatch(
        &self,
        method: Method,
        mut request: Request<Body>,
        sender: Arc<dyn Login>,
    ) -> Result<Response<Body>, Error> {
        let route = self.routes.iter().find(|route| route.service == method.service);
        let route = route.ok_or_else(|| methods::unimplemented(method.name))?;
        let needs_leader = request.headers().get(HAS_LEADER).is_some_and(|value| value == "true");
        if needs_leader && self.store.node().leader.is_none() {
            return Err(Error::NoLeader);
        }
        if method.service == etcd_proto::auth_server::SERVICE_NAME {
            request.extensions_mut().insert(sender.clone());
        }
        request.extensions_mut().insert::<Arc<dyn Client>>(sender);
        let Ok(response) = (route.call)(request).await;
        let end = method
            .kind
            .is_stream()
            .then(|| answer::end_of_stream(self.is_stopping.subscribe(), needs_leader.then(|| self.store.clone())));
        Ok(response.map(|body| Body::new(Answer { body, kind: method.kind, memory: self.memory.clone(), end })))
    }
}

/// With this metadata a call fails instead of waiting for a leader.
const HAS_LEADER: &str = "hasleader";

pub fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == http::Method::POST
        && request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// The name of the supported method at a gRPC or JSON path, such as `Put`.
pub fn method_name(path: &str) -> Option<&'static str> {
    Some(Method::at_grpc_path(path).or_else(|| Method::at_json_path(path))?.name)
}

/// The answer to a request that may not reach the [`Server`].
pub fn rejection<B>(request: &Request<B>, status: Status) -> Response<Body> {
    if is_grpc(request) { status.into_http() } else { gateway::failure(status, json::error) }
}
