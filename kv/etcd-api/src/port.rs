//! The port of `--etcd`: HTTP/2 and HTTP/1.1, with the HTTP server's connection limits and rules for TLS and web pages.

mod authority;
mod batching_socket;
#[cfg(test)]
mod burst_tests;
#[cfg(test)]
mod filter_tests;
mod filtered_socket;
mod frames;
mod metrics;
mod starting;
mod timeout;
pub(crate) mod unsent;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_proto::socket::CoalescingSocket;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Either};
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue, ORIGIN};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, Version};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use kv_core::auth::{Caller, Principal};
use kv_core::fairness::Account;
use kv_core::listener::{
    Accepted, Busy, Connection, CountedBody, HEAD_BYTES_MAX, Handler, HostNames, IDLE_MAX, Listener,
};
use kv_core::metrics::{Interface, Operation};
use kv_core::{BoxError, Service};
use kv_hyper::HyperRuntime;
use parking_lot::Mutex;
use runtime::task::{AbortOnDrop, JoinHandle};
use runtime::time::Instant;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use crate::server::{self, Routed, Server};
use crate::{Client, Error, Store};
use batching_socket::{BatchingSocket, LARGE_BATCHES};
use filtered_socket::FilteredSocket;
use unsent::Unsent;

/// The maximum number of calls on one connection. A client queues further calls.
pub const STREAMS_MAX: u32 = 4096;
/// The maximum number of unread request bytes per connection. Each request has a smaller window, so that it cannot
/// block the other requests.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// A response stream waits while this many of its bytes are unsent.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// A silent HTTP/2 client is pinged after this time, and must respond within the same time.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a closing connection stays open without a call. An idle client may never acknowledge the GOAWAY frame.
const LINGER: Duration = Duration::from_millis(250);

/// The bound port of etcd's API. New connections wait in the kernel's backlog until [`EtcdPort::spawn`] is called.
pub struct EtcdPort {
    listener: Arc<Listener>,
}

impl EtcdPort {
    /// Starts the port's threads, and binds the port. The port shares the certificates, the host names and the
    /// connection limits of `http`. If `requires_tls` is set, it rejects unencrypted connections.
    ///
    /// # Errors
    /// The operating system's error if the address cannot be bound or the threads cannot be started.
    pub async fn bind(address: SocketAddr, requires_tls: bool, http: &Listener) -> io::Result<EtcdPort> {
        Ok(EtcdPort { listener: Arc::new(http.bind_etcd(address, requires_tls).await?) })
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Serves `/livez`, and rejects other requests with `progress`, until the result is dropped. For the first second,
    /// connections wait instead.
    pub fn spawn_while_starting(&self, progress: watch::Receiver<String>) -> AbortOnDrop<()> {
        self.listener.runtime().spawn(starting::serve(self.listener.clone(), progress)).abort_on_drop()
    }

    /// Spawns a task that serves the port until `stop` completes. The task then ends all streams, and waits up to five
    /// seconds for the other calls to finish. Dropping the port after that stops its threads.
    pub fn spawn(&self, service: Arc<Service>, stop: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tracing::info!(address = %self.local_addr(), "etcd's API is on");
        let listener = self.listener.clone();
        listener.runtime().spawn(async move {
            let store = Store::start(service);
            let context = Arc::new(Context { api: Server::new(store.clone()), store, names: listener.names().clone() });
            let shared = context.clone();
            let stop = async {
                stop.await;
                context.api.stop();
            };
            let handler: Handler = Arc::new(move |accepted| Box::pin(serve(shared.clone(), accepted)));
            listener.serve(handler, stop).await;
        })
    }
}

/// What all connections share.
struct Context {
    api: Server,
    store: Arc<Store>,
    names: HostNames,
}

struct ConnectionState {
    context: Arc<Context>,
    caller: Caller,
    counted: Arc<Connection>,
    /// The sender of the last request, or `None` until the first request.
    last_sender: Mutex<Option<KnownSender>>,
    unsent: Unsent,
}

struct KnownSender {
    token: Option<Vec<u8>>,
    sender: Arc<Client>,
}

/// What the task of a call needs of its request.
struct PreparedCall {
    operation: Option<Operation>,
    is_http2: bool,
    deadline: Option<Instant>,
    sender: Arc<Client>,
    request: CheckedRequest,
}

enum CheckedRequest {
    Admitted(Routed, Busy),
    Rejected(Box<(Request<Incoming>, Status)>),
}

fn protocols() -> auto::Builder<HyperRuntime> {
    let mut builder = auto::Builder::new(HyperRuntime);
    builder.http1().timer(HyperRuntime).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(HyperRuntime)
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_MAX)
        // A client may cancel all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    builder
}

async fn serve(context: Arc<Context>, Accepted { stream, caller, counted, mut stopped, .. }: Accepted) {
    let stream = BatchingSocket::new(FilteredSocket::new(stream), &LARGE_BATCHES);
    let state = Arc::new(ConnectionState {
        context,
        caller,
        counted,
        last_sender: Mutex::default(),
        unsent: Unsent::default(),
    });
    let (protocols, shared) = (protocols(), state.clone());
    // Box the future, because hyper and tokio move it several times.
    let service = service_fn(move |request| Box::pin(shared.clone().respond(shared.admit(request))));
    let mut connection = pin!(protocols.serve_connection(TokioIo::new(CoalescingSocket(stream)), service));
    tokio::select! {
        biased;
        outcome = connection.as_mut() => return outcome.unwrap_or_else(|error| tracing::debug!(%error, "connection ended")),
        () = state.unsent.stalled() => return tracing::debug!("the client does not read its responses"),
        _ = stopped.changed() => {}
        () = state.stays_unused() => {}
    }
    connection.as_mut().graceful_shutdown();
    loop {
        let was_idle = state.counted.is_idle();
        if runtime::time::timeout(LINGER, connection.as_mut()).await.is_ok() || (was_idle && state.counted.is_idle()) {
            return;
        }
    }
}

impl ConnectionState {
    /// Completes if no first request arrives in time. hyper has no time limit for the preface of HTTP/2.
    async fn stays_unused(&self) {
        runtime::time::sleep(IDLE_MAX).await;
        if self.last_sender.lock().is_some() {
            std::future::pending().await
        }
    }

    /// Does all work that needs the request's head. It runs in the connection's task, which has just parsed the head.
    fn admit(&self, mut request: Request<Incoming>) -> PreparedCall {
        let operation = metrics::operation(request.uri().path());
        let is_http2 = request.version() == Version::HTTP_2;
        let deadline = timeout::deadline(request.headers());
        let sender = self.sender(token_in(request.headers()));
        let request = match self.begin(&mut request, &sender) {
            Ok(busy) => CheckedRequest::Admitted(Routed::from(request.map(Body::new)), busy),
            Err(status) => CheckedRequest::Rejected(Box::new((request, status))),
        };
        PreparedCall { operation, is_http2, deadline, sender, request }
    }

    async fn respond(
        self: Arc<Self>,
        PreparedCall { operation, is_http2, deadline, sender, request }: PreparedCall,
    ) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = BoxError>>, Infallible> {
        let Context { api, store, .. } = &*self.context;
        let timer = operation.map(|it| store.service.metrics().start_timer(Interface::Etcd, it));
        let (response, busy) = match request {
            CheckedRequest::Admitted(request, busy) => {
                (kv_core::deadline::scope(deadline, pin!(api.call(request, sender))).await, busy)
            }
            CheckedRequest::Rejected(rejected) => {
                let (request, status) = *rejected;
                (server::rejection(&request, status), self.counted.begin_anonymous_request())
            }
        };
        if let Some(timer) = timer {
            timer.stop(metrics::outcome(&response));
        }
        if !is_http2 {
            return Ok(response.map(|body| Either::Right(CountedBody::new(body, Some(busy)))));
        }
        // HTTP/2 drops the body once it has buffered the last part, so each part keeps the request counted too.
        let (state, busy) = (self.clone(), Arc::new(busy));
        let track = move |frame: Frame<Bytes>| frame.map_data(|bytes| state.unsent.track(bytes, busy.clone()));
        Ok(response.map(|body| Either::Left(body.map_frame(track))))
    }

    /// Rejects requests from foreign web pages and requests beyond the limits. Counts any other request as in progress.
    fn begin(&self, request: &mut Request<Incoming>, sender: &Client) -> Result<Busy, Status> {
        // gRPC clients may send any host name, so skip the check for them. A browser cannot pass as a gRPC client,
        // because it adds `Origin` to every POST.
        if !server::is_grpc(request) || request.headers().contains_key(ORIGIN) {
            self.context.names.check(request).map_err(|error| Status::permission_denied(error.to_string()))?;
        }
        let account = if is_health_check(request) { Account::Anonymous } else { sender.account() };
        self.counted.begin_request(account).map_err(|_| Error::Busy.into())
    }

    fn sender(&self, header: Option<&HeaderValue>) -> Arc<Client> {
        let token = header.map(HeaderValue::as_bytes);
        let mut last = self.last_sender.lock();
        last.take_if(|last| !is_same_token(last.token.as_deref(), token));
        let identify = || KnownSender { token: token.map(Vec::from), sender: self.identify(header) };
        last.get_or_insert_with(identify).sender.clone()
    }

    /// Identifies the sender of the requests with this token. It may verify a signature, so the connection caches the
    /// result.
    fn identify(&self, token: Option<&HeaderValue>) -> Arc<Client> {
        let (store, caller) = (self.context.store.clone(), self.caller.clone());
        // An invalid header counts as a wrong token. If it were ignored, the request would run with the permissions of
        // the client's certificate.
        let principal = match token.map(|token| token.to_str().unwrap_or_default()) {
            Some(token) => {
                store.service.auth().principal_with_token(caller, token.strip_prefix("Bearer ").unwrap_or(token))
            }
            None => Principal::new(caller, None),
        };
        Arc::new(Client { store, principal })
    }
}

/// Returns whether the request is exempt from the limits for users. A request with a body is not exempt, because the
/// node would wait for that body.
fn is_health_check(request: &Request<impl hyper::body::Body>) -> bool {
    server::is_monitoring_path(request.uri().path()) && request.body().is_end_stream()
}

/// Finds the token in the headers. gRPC clients use the first header name, and JSON clients one of the others.
fn token_in(headers: &HeaderMap) -> Option<&HeaderValue> {
    static NAMES: [HeaderName; 3] =
        [HeaderName::from_static("token"), AUTHORIZATION, HeaderName::from_static("grpc-metadata-token")];
    NAMES.iter().find_map(|name| headers.get(name))
}

/// Compares tokens in constant time, because several users may share a connection through a proxy.
fn is_same_token(known: Option<&[u8]>, sent: Option<&[u8]>) -> bool {
    let (Some(known), Some(sent)) = (known, sent) else { return known == sent };
    known.len() == sent.len() && known.iter().zip(sent).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_health_check_without_a_body_is_exempt_from_the_limits() {
        for (path, body, is_exempt) in [
            ("/health", "", true),
            ("/readyz/non_learner", "", true),
            ("/metrics", "", true),
            ("/health", "x", false),
            ("/version", "", false),
        ] {
            let request = Request::get(path).body(body.to_owned());
            assert!(request.is_ok_and(|request| is_health_check(&request) == is_exempt), "{path} {body}");
        }
    }
}
