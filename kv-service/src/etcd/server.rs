//! The port of `--etcd`: HTTP/2 and HTTP/1.1, with the HTTP server's connection limits and rules for TLS and web pages.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use etcd_api::socket::CoalescingSocket;
use etcd_api::{Error, Login};
use http_body_util::{BodyExt, Either};
use hyper::body::{Frame, Incoming};
use hyper::header::{HeaderValue, ORIGIN};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::body::Body;

use super::authority::AuthorityRepair;
use super::login::{self, Identify};
use super::metrics;
use super::store::EtcdStore;
use super::threads::EtcdThreads;
use super::unsent::Unsent;
use crate::caller::Caller;
use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::http::{Accepted, Answer, Busy, Connection, HEAD_BYTES_MAX, HostNames, HttpServer, IDLE_MAX};
use crate::metrics::{Interface, Observed, Timer};
use crate::service::Service;

/// The maximum number of calls on one connection. A client queues further calls.
const STREAMS_MAX: u32 = 4096;
/// The maximum number of unread request bytes per connection. One request has its own limit, so it cannot block the
/// others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// A stream of responses waits while this much of it is not sent.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// A silent HTTP/2 client gets a ping after this time, and has as long to respond.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a closing connection stays open without a call. An idle client may never acknowledge the GOAWAY frame.
const LINGER: Duration = Duration::from_millis(250);

/// A bound port. Connections wait in its queue until it is served.
pub(crate) struct EtcdServer {
    listener: HttpServer,
    threads: Arc<EtcdThreads>,
}

impl EtcdServer {
    /// Binds the port, if the node has one, and starts its threads.
    pub(crate) async fn bind(config: &NodeConfig, http: &HttpServer) -> Result<Option<EtcdServer>, ServiceError> {
        let Some(address) = config.etcd else { return Ok(None) };
        let threads = EtcdThreads::start(std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN));
        let threads = Arc::new(threads.map_err(ServiceError::io("cannot start the threads of etcd's API"))?);
        let bound = threads
            .first()
            .spawn(tokio::net::TcpListener::bind(address))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let listener = bound.and_then(|listener| http.with_http2_port(listener, config.requires_tls_on(address)));
        let listener = listener.map_err(|source| ServiceError::EtcdListen { address, source })?;
        Ok(Some(EtcdServer { listener, threads }))
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Serves until `stop` completes. Then ends all streams, and lets other calls finish.
    pub(crate) fn spawn(
        self,
        service: Arc<Service>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        tracing::info!(address = %self.local_addr(), "etcd's API is on");
        let EtcdServer { listener, threads } = self;
        threads.first().clone().spawn(async move {
            let store = EtcdStore::start(service.clone());
            let context = Arc::new(Context {
                api: etcd_api::Server::new(store.clone(), store.clone()),
                identify: login::identify(store),
                names: listener.names().clone(),
                observed: service.observed.clone(),
            });
            let shared = context.clone();
            let stop = async {
                stop.await;
                context.api.stop();
            };
            let handler = move |accepted| threads.run(Box::pin(serve(shared.clone(), accepted)));
            listener.serve_with(Arc::new(handler), stop).await;
        })
    }
}

/// What all connections share.
struct Context {
    api: etcd_api::Server,
    identify: Identify,
    names: HostNames,
    observed: Arc<Observed>,
}

struct ConnectionState {
    context: Arc<Context>,
    caller: Caller,
    counted: Arc<Connection>,
    /// `None` until the first request.
    last_sender: Mutex<Option<KnownSender>>,
    unsent: Unsent,
}

struct KnownSender {
    token: Option<Vec<u8>>,
    sender: Arc<dyn Login>,
}

fn protocols() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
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

async fn serve(context: Arc<Context>, Accepted { stream, caller, counted, mut stopped }: Accepted) {
    let stream = AuthorityRepair::new(stream);
    let state = Arc::new(ConnectionState {
        context,
        caller,
        counted,
        last_sender: Mutex::default(),
        unsent: Unsent::default(),
    });
    let (protocols, shared) = (protocols(), state.clone());
    // Box the future, because hyper and tokio move it several times.
    let service = service_fn(move |request| Box::pin(shared.clone().answer(request)));
    let mut connection = pin!(protocols.serve_connection(TokioIo::new(CoalescingSocket(stream)), service));
    tokio::select! {
        biased;
        outcome = connection.as_mut() => return outcome.unwrap_or_else(|error| tracing::debug!(%error, "connection ended")),
        () = state.unsent.stalled() => return tracing::debug!("the client does not read its answers"),
        _ = stopped.changed() => {}
        () = state.stays_unused() => {}
    }
    connection.as_mut().graceful_shutdown();
    loop {
        let was_idle = state.counted.is_idle();
        if tokio::time::timeout(LINGER, connection.as_mut()).await.is_ok() || (was_idle && state.counted.is_idle()) {
            return;
        }
    }
}

impl ConnectionState {
    /// Completes if no first request arrives in time. hyper has no time limit for the preface of HTTP/2.
    async fn stays_unused(&self) {
        tokio::time::sleep(IDLE_MAX).await;
        if self.last_sender.lock().unwrap_or_else(PoisonError::into_inner).is_some() {
            std::future::pending().await
        }
    }

    async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = axum::BoxError>>, Infallible> {
        let Context { api, observed, .. } = &*self.context;
        let timer = metrics::operation(request.uri().path()).map(|it| Timer::start(observed, Interface::Etcd, it));
        let is_http2 = request.version() == Version::HTTP_2;
        let (response, busy) = match self.begin(&mut request) {
            Ok(busy) => {
                let sender = self.sender(login::token_in(request.headers()));
                (api.call(request.map(Body::new), sender).await, busy)
            }
            Err(status) => (etcd_api::rejection(&request, status), None),
        };
        if let Some(timer) = timer {
            timer.stop(metrics::outcome(&response));
        }
        let state = self.clone();
        let track = move |frame: Frame<_>| frame.map_data(|bytes| state.unsent.track(bytes));
        let tracked = |body: Body| if is_http2 { Either::Left(body.map_frame(track)) } else { Either::Right(body) };
        Ok(response.map(|body| Answer::new(tracked(body), busy)))
    }

    /// Rejects the requests of web pages, and those beyond the limits.
    fn begin(&self, request: &mut Request<Incoming>) -> Result<Option<Busy>, Status> {
        // gRPC clients name any host. A browser adds `Origin` to every POST.
        if !etcd_api::is_grpc(request) || request.headers().contains_key(ORIGIN) {
            self.context.names.check(request).map_err(|error| Status::permission_denied(error.message))?;
        }
        self.counted.begin_request(request.uri().path() == "/health").map_err(|_| Error::Busy.into())
    }

    fn sender(&self, header: Option<&HeaderValue>) -> Arc<dyn Login> {
        let token = header.map(HeaderValue::as_bytes);
        let mut last = self.last_sender.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|last| !is_same_token(last.token.as_deref(), token));
        let identify = || KnownSender {
            token: token.map(Vec::from),
            sender: (self.context.identify)(self.caller.clone(), header),
        };
        last.get_or_insert_with(identify).sender.clone()
    }
}

/// Compares tokens without stopping at the first difference: behind a proxy, several users share a connection.
fn is_same_token(known: Option<&[u8]>, sent: Option<&[u8]>) -> bool {
    let (Some(known), Some(sent)) = (known, sent) else { return known == sent };
    known.len() == sent.len() && known.iter().zip(sent).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
}
