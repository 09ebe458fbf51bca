//! Serves a node's TCP ports: the accept loop, TLS, the threads, and the limits on connections.

mod anonymous;
mod anonymous_memory;
mod connections;
mod metered;
mod threads;
mod tls;
mod web_pages;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use runtime::net::{Incoming, TcpListener};
use runtime::task::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::auth::{Api, Caller};
use crate::certificates::Certificates;
use crate::memory::MemoryBudget;
use connections::Connections;
use threads::PortThreads;
use tls::{Opened, TlsPolicy};

pub use anonymous::ANONYMOUS_REQUESTS_MAX;
pub use anonymous_memory::AnonymousMemory;
pub use connections::{Busy, Connection, CountedBody, OWN_REQUESTS, SHARED_REQUESTS_MAX, busy_max};
pub(crate) use metered::ETCD_PORT_BYTES;
use metered::Metered;
pub use threads::threads_per_port;
pub use tls::{Stream, close_with};
pub use web_pages::{HostNames, single_header};

/// The maximum number of connections to the HTTP port and etcd's port together, if the file descriptor limit allows
/// that many. Further connections evict idle connections.
pub const HTTP_CONNECTIONS_MAX: usize = 4096;
/// The same limit for the native protocol, whose connections need less memory.
pub const NATIVE_CONNECTIONS_MAX: usize = 16_384;
/// A connection of the native protocol has no idle timeout. After this time without traffic, the kernel checks that its
/// client still exists.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The kernel accepts no more data for a client while this many bytes are unsent. Otherwise it would take
/// megabytes, and a client that reads slowly could not be told from a client that does not read.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The time limit for the first byte of a connection and its TLS handshake.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The time limit for a request's head, and for an idle connection. It is long, so that the client usually closes an
/// idle connection first. If the node closed first, the close could race with a new write, whose outcome would then be
/// unknown to the client.
pub const IDLE_MAX: Duration = Duration::from_secs(120);
/// A client that reads nothing of its response for this long is disconnected.
pub const STALL_MAX: Duration = Duration::from_secs(30);
/// The maximum size of a request's head in bytes. Three percent-encoded keys of maximum length and the headers fit into
/// it. A longer head gets status 431, and a longer path 414.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long requests in progress may take once the server stops.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The delay after a failed accept, for example without free file descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// A connection after its TLS handshake.
pub struct Accepted {
    /// The connection's byte stream, which is already decrypted if the client uses TLS.
    pub stream: Box<dyn Stream>,
    /// The client's address and certificate.
    pub caller: Caller,
    /// The protocol that TLS has negotiated. It is empty if there is none.
    pub alpn: Vec<u8>,
    /// The connection's entry in the connection limits. Register each request with [`Connection::begin_request`].
    pub counted: Arc<Connection>,
    /// A receiver that is notified when the server stops. The server waits up to five seconds for it to be dropped.
    pub stopped: watch::Receiver<()>,
}

/// A function that serves an accepted connection until the connection closes.
pub type Handler = Arc<dyn Fn(Accepted) -> BoxFuture<'static, ()> + Send + Sync>;

/// The limits of one port, or of several ports together.
#[derive(Clone, Debug)]
struct Limits {
    /// One permit for each socket that is served.
    slots: Arc<Semaphore>,
    connections: Arc<Connections>,
    anonymous: AnonymousMemory,
}

impl Limits {
    fn new(config: &ListenerConfig, connections_max: usize) -> Limits {
        let connections_max = config.files_max.clamp(1, connections_max);
        // Keep one slot free for a new connection, which then evicts an idle connection.
        let connections = Connections::new(connections_max - 1, config.per_address_max.unwrap_or(connections_max / 2));
        Limits {
            slots: Arc::new(Semaphore::new(connections_max)),
            connections,
            anonymous: AnonymousMemory::new(MemoryBudget::default()),
        }
    }
}

/// The settings of a port that has its own limits.
pub struct ListenerConfig {
    /// The address to bind. Port 0 selects a free port.
    pub address: SocketAddr,
    /// The number of file descriptors available for connections. HTTP uses at most 4,096, and the native protocol
    /// 16,384.
    pub files_max: usize,
    /// The maximum number of connections from one IP address. `None` means half of all connections.
    pub per_address_max: Option<usize>,
}

/// A bound TCP port. New connections wait in the kernel's backlog until [`Listener::serve`] is called.
#[derive(Debug)]
pub struct Listener {
    listener: TcpListener,
    address: SocketAddr,
    names: HostNames,
    limits: Limits,
    tls: TlsPolicy,
    /// The port's own threads, or `None` if it is served on the caller's runtime.
    threads: Option<PortThreads>,
}

impl Listener {
    /// Binds a port on the current runtime. The port serves only plain HTTP until [`Listener::with_tls`] is called.
    ///
    /// # Errors
    /// The operating system's error if the address cannot be bound.
    pub async fn bind(config: ListenerConfig) -> io::Result<Listener> {
        Listener::open(config.address, Limits::new(&config, HTTP_CONNECTIONS_MAX), TlsPolicy::default(), None).await
    }

    /// Binds the port of the native protocol, which always requires TLS, and starts its threads.
    ///
    /// # Errors
    /// The operating system's error if the address cannot be bound or the threads cannot be started.
    pub async fn bind_native(config: ListenerConfig, certificates: Certificates) -> io::Result<Listener> {
        let tls = TlsPolicy { certificates: Some(certificates), is_required: true, api: Api::Native };
        // The given number of clients may be connected, and a quarter of the connections stays free for handshakes.
        let per_address_max = config.per_address_max.map(|clients| (clients * 4).div_ceil(3));
        let config = ListenerConfig { per_address_max, ..config };
        let threads = PortThreads::start("native", threads_per_port())?;
        Listener::open(config.address, Limits::new(&config, NATIVE_CONNECTIONS_MAX), tls, Some(threads)).await
    }

    /// Binds the port of etcd's API, which also offers HTTP/2 during the TLS handshake, and starts its threads. The new
    /// listener shares this listener's certificates, host names and limits.
    ///
    /// # Errors
    /// The operating system's error if the address cannot be bound or the threads cannot be started.
    pub async fn bind_etcd(&self, address: SocketAddr, requires_tls: bool) -> io::Result<Listener> {
        let tls = TlsPolicy { is_required: requires_tls, api: Api::Etcd, ..self.tls.clone() };
        let threads = PortThreads::start("etcd", threads_per_port())?;
        let listener = Listener::open(address, self.limits.clone(), tls, Some(threads)).await?;
        warn_if_exposed(listener.address, requires_tls);
        Ok(Listener { names: self.names.clone(), ..listener })
    }

    async fn open(
        address: SocketAddr,
        limits: Limits,
        tls: TlsPolicy,
        threads: Option<PortThreads>,
    ) -> io::Result<Listener> {
        let listener = match &threads {
            Some(threads) => threads.first().spawn(TcpListener::bind(address)).await??,
            None => TcpListener::bind(address).await?,
        };
        Ok(Listener { address: listener.local_addr()?, listener, names: HostNames::new(&[]), limits, tls, threads })
    }

    /// Returns the runtime on which to call [`Listener::serve`]: the port's first thread, or else the current runtime.
    pub fn runtime(&self) -> Handle {
        self.threads.as_ref().map_or_else(Handle::current, |threads| threads.first().clone())
    }

    /// Enables TLS on the port. If `is_required` is set, plain HTTP is rejected.
    pub fn with_tls(self, certificates: Certificates, is_required: bool) -> Listener {
        warn_if_exposed(self.address, is_required);
        Listener { tls: TlsPolicy { certificates: Some(certificates), is_required, api: Api::Http }, ..self }
    }

    /// Sets the memory for connections that have not proven a user. By default the port has a budget of its own.
    pub fn with_budget(mut self, budget: &AnonymousMemory) -> Listener {
        self.limits.anonymous = budget.clone();
        self
    }

    /// Accepts requests for these host names. IP addresses, names without a dot and this machine's name are always
    /// accepted.
    pub fn with_names(self, names: &[String]) -> Listener {
        Listener { names: HostNames::new(names), ..self }
    }

    /// Returns the host names that the listener accepts in requests.
    pub fn names(&self) -> &HostNames {
        &self.names
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves connections until `stop` completes. Then stops accepting, waits up to five seconds for requests in
    /// progress, and returns. The port stays bound and can be served again.
    pub async fn serve(&self, handler: Handler, stop: impl Future<Output = ()>) {
        let Limits { slots, connections, anonymous } = &self.limits;
        // Enlarge the backlog, because a client that finds it full retries only after a second. A failure just leaves
        // the backlog shorter.
        let _ = self.listener.configure(|socket| Ok(rustix::net::listen(socket, HTTP_CONNECTIONS_MAX as i32)?));
        let stopping = watch::Sender::new(());
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                biased;
                () = &mut stop => break,
                (stream, from, slot) = accept(&self.listener, slots) => {
                    let counted = connections.add(from.ip().to_canonical());
                    counted.charge_to(anonymous);
                    let serving = serve_connection(stream, counted.clone(), handler.clone(), self.tls.clone(), stopping.subscribe());
                    let runtime = self.threads.as_ref().map_or_else(Handle::current, |threads| threads.next().clone());
                    runtime.spawn(until_evicted(Box::pin(serving), counted, slot));
                }
            }
        }
        stopping.send_replace(());
        // Each connection holds a receiver, so `closed` completes when all connections are closed.
        if runtime::time::timeout(STOP_GRACE, stopping.closed()).await.is_err() {
            tracing::warn!("connections closed with requests in progress");
        }
    }
}

fn warn_if_exposed(address: SocketAddr, requires_tls: bool) {
    if !requires_tls && !address.ip().is_loopback() {
        tracing::warn!(%address, "--insecure: other machines can use HTTP without encryption");
    }
}

/// Serves a connection until it closes or is evicted, and then releases its slot.
async fn until_evicted(serving: impl Future<Output = ()>, counted: Arc<Connection>, _slot: OwnedSemaphorePermit) {
    tokio::select! {
        biased;
        () = counted.evicted() => tracing::debug!("connection evicted"),
        () = serving => {}
    }
    // A request may outlive its connection, and must not keep the other connections from reading.
    counted.release_memory();
}

/// Accepts the next connection, and then waits for a free slot. If it took the slot first, an idle port could hold the
/// last slot while a busy port needs it.
async fn accept(listener: &TcpListener, slots: &Arc<Semaphore>) -> (Incoming, SocketAddr, OwnedSemaphorePermit) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // The semaphore is never closed.
                let Ok(slot) = slots.clone().acquire_owned().await else { continue };
                return (stream, from, slot);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                runtime::time::sleep(ACCEPT_DELAY).await;
            }
        }
    }
}

/// Sets the options of a socket. An error means that the connection is gone.
fn configure(stream: &tokio::net::TcpStream, api: Api) -> io::Result<()> {
    let socket = socket2::SockRef::from(stream);
    // Send small responses at once.
    socket.set_tcp_nodelay(true)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(STALL_MAX))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    if api == Api::Native {
        socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
    }
    Ok(())
}

async fn serve_connection(
    stream: Incoming,
    counted: Arc<Connection>,
    handler: Handler,
    tls: TlsPolicy,
    mut stopped: watch::Receiver<()>,
) {
    // The thread that serves the connection also polls its socket.
    let Ok(stream) = stream.register() else { return };
    let _ = stream.configure(|socket| configure(socket, tls.api));
    let stream = Metered::new(stream, counted.clone(), tls.api == Api::Etcd);
    let accepted = tokio::select! {
        biased;
        accepted = runtime::time::timeout(SILENCE_MAX, tls.accept(stream)) => accepted.ok().flatten(),
        _ = stopped.changed() => None,
    };
    let Some(Opened { stream, caller, alpn, distrust }) = accepted else { return };
    tokio::select! {
        biased;
        Some(()) = OptionFuture::from(distrust) => tracing::debug!("connection closed: its authority is no longer trusted"),
        () = handler(Accepted { stream, caller, alpn, counted, stopped }) => {}
    }
}
