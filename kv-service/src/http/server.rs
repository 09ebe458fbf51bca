//! The HTTP/1.1 server. The port of etcd's API shares its accept loop and its limits.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::connections::{Connection, Connections};
use super::tls::{Stream, TlsPolicy};
use super::web_pages::HostNames;
use crate::caller::Caller;
use crate::certificates::Certificates;
use crate::error::ServiceError;
use crate::file_limit;

/// The maximum number of connections, if the limit of open files allows them. Further connections evict idle
/// connections.
const CONNECTIONS_MAX: usize = 4096;
/// The time limit for the first byte of a connection and its TLS handshake.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The time limit for a request's head, and for an idle connection. Clients usually close idle connections earlier. If
/// the node closed first, it could race with a write that was just sent, whose outcome would be unknown.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(120);
/// A client that reads nothing of its response for this long is disconnected.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(30);
/// The maximum size of a request's head: three percent-encoded keys of maximum length, and headers. A longer head gets
/// 431, and a longer path 414.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long requests in progress may take once the server stops.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The delay after a failed accept, for example without free file descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// A connection after its TLS handshake.
pub(crate) struct Accepted {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) caller: Caller,
    pub(crate) counted: Arc<Connection>,
    /// Changes when the server stops.
    pub(crate) stopped: watch::Receiver<()>,
}

/// Serves a connection until it ends.
pub(crate) type Handler = Arc<dyn Fn(Accepted) -> BoxFuture<'static, ()> + Send + Sync>;

/// The limits that all TCP ports of a node share.
#[derive(Clone, Debug)]
struct Limits {
    /// One permit for each socket that is served.
    slots: Arc<Semaphore>,
    connections: Arc<Connections>,
}

impl Limits {
    fn new(per_address_max: Option<usize>) -> Limits {
        let connections_max = file_limit::connections_max().min(CONNECTIONS_MAX);
        // One slot is for the connection that evicts another.
        let connections = Connections::new(connections_max - 1, per_address_max.unwrap_or(connections_max / 2));
        Limits { slots: Arc::new(Semaphore::new(connections_max)), connections }
    }
}

#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    address: SocketAddr,
    names: HostNames,
    limits: Limits,
    tls: TlsPolicy,
}

impl HttpServer {
    /// Binds the port. This comes first at startup, so that a port in use is reported before anything is written.
    pub async fn bind(address: SocketAddr) -> Result<HttpServer, ServiceError> {
        let fail = |source| ServiceError::HttpListen { address, source };
        let listener = TcpListener::bind(address).await.map_err(fail)?;
        let address = listener.local_addr().map_err(|source| ServiceError::HttpListen { address, source })?;
        Ok(HttpServer {
            listener,
            address,
            names: HostNames::new(&[]),
            limits: Limits::new(None),
            tls: TlsPolicy::default(),
        })
    }

    /// Serves HTTPS as well. If `is_required` is set, serves only HTTPS.
    pub fn with_tls(self, certificates: Certificates, is_required: bool) -> HttpServer {
        warn_if_exposed(self.address, is_required);
        HttpServer { tls: TlsPolicy { certificates: Some(certificates), is_required, offers_http2: false }, ..self }
    }

    /// Creates a server on a further port, whose TLS offers HTTP/2. It shares certificates, names and limits with this
    /// server.
    pub(crate) fn with_http2_port(&self, listener: TcpListener, requires_tls: bool) -> std::io::Result<HttpServer> {
        let address = listener.local_addr()?;
        warn_if_exposed(address, requires_tls);
        let tls = TlsPolicy { is_required: requires_tls, offers_http2: true, ..self.tls.clone() };
        Ok(HttpServer { listener, address, names: self.names.clone(), limits: self.limits.clone(), tls })
    }

    pub(crate) fn names(&self) -> &HostNames {
        &self.names
    }

    /// Accepts requests for these host names. IP addresses, names without a dot and this machine's name are always
    /// accepted.
    pub fn with_names(self, names: &[String]) -> HttpServer {
        HttpServer { names: HostNames::new(names), ..self }
    }

    /// Limits the connections from one IP address. `None` means half of all connections.
    pub fn with_address_limit(self, per_address_max: Option<usize>) -> HttpServer {
        HttpServer { limits: Limits::new(per_address_max), ..self }
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` completes. Then accepts no connections, waits up to `STOP_GRACE` for requests in progress,
    /// and returns. The port stays bound and can be served again.
    pub async fn serve(&self, router: Router, stop: impl Future<Output = ()>) {
        let router = router.layer(Extension(self.names.clone()));
        self.serve_with(Arc::new(move |accepted| Box::pin(serve_http1(router.clone(), accepted))), stop).await;
    }

    /// As [`HttpServer::serve`], for any protocol.
    pub(crate) async fn serve_with(&self, handler: Handler, stop: impl Future<Output = ()>) {
        let Limits { slots, connections } = &self.limits;
        // A client that finds the listener's queue full waits for a second. If this fails, the queue stays shorter.
        let _ = rustix::net::listen(&self.listener, CONNECTIONS_MAX as i32);
        let stopping = watch::Sender::new(());
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                biased;
                () = &mut stop => break,
                (stream, from, slot) = accept(&self.listener, slots) => {
                    let counted = connections.add(from.ip().to_canonical());
                    let serving = serve_connection(stream, counted.clone(), handler.clone(), self.tls.clone(), stopping.subscribe());
                    tokio::spawn(until_evicted(Box::pin(serving), counted, slot));
                }
            }
        }
        stopping.send_replace(());
        // Each connection has a receiver.
        if tokio::time::timeout(STOP_GRACE, stopping.closed()).await.is_err() {
            tracing::warn!("connections closed with requests in progress");
        }
    }
}

fn warn_if_exposed(address: SocketAddr, requires_tls: bool) {
    if !requires_tls && !address.ip().is_loopback() {
        tracing::warn!(%address, "--insecure: other machines can use HTTP without encryption");
    }
}

/// Serves a connection, and returns its slot once its socket is closed.
async fn until_evicted(serving: impl Future<Output = ()>, counted: Arc<Connection>, _slot: OwnedSemaphorePermit) {
    tokio::select! {
        () = serving => {}
        () = counted.evicted() => tracing::debug!("idle connection evicted"),
    }
}

/// Accepts the next connection, and waits until the limit allows it. In the other order, a quiet port would keep the last
/// slot from a busy one.
async fn accept(listener: &TcpListener, slots: &Arc<Semaphore>) -> (TcpStream, SocketAddr, OwnedSemaphorePermit) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // The semaphore is never closed.
                let Ok(slot) = slots.clone().acquire_owned().await else { continue };
                return (stream, from, slot);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_DELAY).await;
            }
        }
    }
}

async fn serve_connection(
    stream: TcpStream,
    counted: Arc<Connection>,
    handler: Handler,
    tls: TlsPolicy,
    mut stopped: watch::Receiver<()>,
) {
    // Send small responses at once. An error means that the connection is gone.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, STALL_MAX.as_millis() as u32);
    let accepted = tokio::select! {
        accepted = tokio::time::timeout(SILENCE_MAX, tls.accept(stream)) => accepted.ok().flatten(),
        _ = stopped.changed() => None,
    };
    let Some((stream, caller)) = accepted else { return };
    handler(Accepted { stream, caller, counted, stopped }).await;
}

async fn serve_http1(router: Router, Accepted { stream, caller, counted, mut stopped }: Accepted) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        counted.call(&router, request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    // An error means that the server was dropped.
    let ended = tokio::select! {
        outcome = connection.as_mut() => Some(outcome),
        _ = stopped.changed() => None,
    };
    let outcome = match ended {
        Some(outcome) => outcome,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "connection ended");
    }
}
