//! Connects to a node: name lookup, QUIC handshake, hellos.
//!
//! The handshakes with several nodes, and with several addresses of one name, are staggered, and the first that succeeds
//! wins (Happy Eyeballs, RFC 8305). So a dead node delays a connection only briefly. Only the winner gets a hello, which
//! may cost it the hashing of a password.

use std::fmt::Display;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::ClusterId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig, IdleTimeout,
    MtuDiscoveryConfig, RecvStream, SendStream, TransportConfig, VarInt,
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::Credentials;
use crate::tls::ClientTls;
use crate::wire::{ALPN, ClientHello, HelloError, HelloRejection, ServerHello, Welcome, hello};

/// The bounds of the time limit for each of name lookup, handshake and hellos. It is a quarter of the request timeout.
const STEP_TIMEOUT_MIN: Duration = Duration::from_millis(1500);
const STEP_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The time after which a new handshake starts beside an outstanding one. QUIC doubles the delay between the
/// repetitions of a packet, so the old handshake would be late to notice that a node is back.
const REPEAT_INTERVAL: Duration = Duration::from_millis(1500);
/// The time between attempts at different nodes.
const NODE_DELAY: Duration = Duration::from_millis(50);
/// The time between attempts at the addresses of one name: the recommended minimum of RFC 8305 §5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of addresses to try for one name.
const ATTEMPTS_MAX: usize = 16;
/// The minimum time limit for hellos with credentials: the node may hash a password, and ask the leader.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a closed client waits until the nodes have been told.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// A connection is closed if it receives nothing for the time limit of a step, but at least for this long. The node's
/// idle timeout applies if it is shorter.
const IDLE_TIMEOUT_MIN: Duration = Duration::from_millis(2500);
/// The assumed round trip time until one is measured.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// How long a node may delay an acknowledgement. The client waits this much longer before it sends a lost request again
/// (RFC 9002 §6.2.1). QUIC's default is 25 ms.
const ACK_DELAY_MAX: Duration = Duration::from_millis(2);
/// A packet counts as lost once a later packet is acknowledged and this many round trips have passed. The number of
/// packets that have overtaken it does not count: with QUIC's default of three, reordering is taken for congestion.
const LOSS_ROUND_TRIPS: f32 = 1.5;
/// The flow control window of each stream: twice what a node sends without an acknowledgement. The connection has no
/// window of its own, because watches that nobody reads would use it up and block the responses. The node's limit on
/// streams bounds the total.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The amount of data that may be sent before the first acknowledgement. With QUIC's default of about ten packets, the
/// first large value of a connection needs several round trips.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
/// The requested size of the kernel's socket buffers. Small buffers drop packets under load.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// The maximum UDP payload that the client sends, if the node and the path allow it. quinn passes up to ten datagrams
/// to the kernel in one call, which may have 65,507 bytes. Received datagrams keep quinn's limit, because every
/// client's receive buffers grow with that limit.
const SENT_DATAGRAM_BYTES_MAX: u16 = 6500;

/// Why a connection failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DialError {
    #[error("{0}")]
    Unreachable(String),
    #[error(transparent)]
    Hello(HelloError),
}

impl DialError {
    /// Returns whether a retry cannot succeed.
    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, DialError::Hello(HelloError::Version { .. } | HelloError::Rejected(_)))
    }
}

/// A connection whose hellos were exchanged.
#[derive(Debug)]
pub(crate) struct Dialed {
    pub(crate) connection: Connection,
    pub(crate) send: SendStream,
    pub(crate) receive: RecvStream,
    pub(crate) welcome: Welcome,
}

/// Opens connections. It has one socket for IPv4 and one for IPv6, opened on first use.
#[derive(Debug)]
pub(crate) struct Dialer {
    tls: ClientTls,
    credentials: Option<Credentials>,
    step_timeout: Duration,
    transport: Arc<TransportConfig>,
    endpoints: Mutex<[Option<Endpoint>; 2]>,
}

impl Dialer {
    pub(crate) fn new(tls: ClientTls, credentials: Option<Credentials>, request_timeout: Duration) -> Dialer {
        let step_timeout = (request_timeout / 4).clamp(STEP_TIMEOUT_MIN, STEP_TIMEOUT_MAX);
        let mut cubic = CubicConfig::default();
        cubic.initial_window(INITIAL_WINDOW_BYTES);
        let mut ack_frequency = AckFrequencyConfig::default();
        ack_frequency.max_ack_delay(Some(ACK_DELAY_MAX)).reordering_threshold(1_u8.into());
        let mut mtu_discovery = MtuDiscoveryConfig::default();
        mtu_discovery.upper_bound(SENT_DATAGRAM_BYTES_MAX);
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(0_u8.into())
            .max_concurrent_uni_streams(0_u8.into())
            .stream_receive_window(STREAM_WINDOW_BYTES.into())
            .receive_window(VarInt::MAX)
            .keep_alive_interval(Some(KEEP_ALIVE))
            .max_idle_timeout(IdleTimeout::try_from(step_timeout.max(IDLE_TIMEOUT_MIN)).ok())
            .initial_rtt(INITIAL_RTT)
            .packet_threshold(u32::MAX)
            .time_threshold(LOSS_ROUND_TRIPS)
            .ack_frequency_config(Some(ack_frequency))
            .congestion_controller_factory(Arc::new(cubic))
            .mtu_discovery_config(Some(mtu_discovery))
            .datagram_receive_buffer_size(None);
        Dialer { tls, credentials, step_timeout, transport: Arc::new(transport), endpoints: Mutex::default() }
    }

    /// Connects to one of these nodes, each `host:port`, and exchanges hellos. Returns the outcome with the address of
    /// the node whose handshake succeeded, or else of the node that failed first.
    pub(crate) async fn dial(
        &self,
        addresses: &[String],
        cluster: Option<ClusterId>,
    ) -> (String, Result<Dialed, DialError>) {
        let mut attempts = FuturesUnordered::new();
        for (turn, address) in (0..).zip(addresses) {
            attempts.push(async move {
                delay(NODE_DELAY * turn).await;
                (address.clone(), self.connect(address).await)
            });
        }
        let mut failure = None;
        while let Some((address, outcome)) = attempts.next().await {
            match outcome {
                Ok(connection) => {
                    drop(attempts);
                    let outcome = self.greet(&address, &connection, cluster).await;
                    return (address, outcome);
                }
                Err(error) => failure = failure.or(Some((address, Err(error)))),
            }
        }
        failure.unwrap_or_else(|| (String::new(), Err(DialError::Unreachable("there are no endpoints".to_owned()))))
    }

    /// Resolves `host:port`, and completes a handshake with one of its addresses.
    async fn connect(&self, address: &str) -> Result<Connection, DialError> {
        let resolving = timeout(self.step_timeout, tokio::net::lookup_host(address));
        let found = resolving.await.map_err(|_| late(address))?.map_err(|error| failed(address, error))?;
        let targets: Vec<SocketAddr> = found.take(ATTEMPTS_MAX).collect();
        if let Some(connection) = self.connect_to_any(&targets).await.map_err(|error| failed(address, error))? {
            return Ok(connection);
        }
        let is_tcp = timeout(STEP_TIMEOUT_MIN, TcpStream::connect(&targets[..])).await.is_ok_and(|tcp| tcp.is_ok());
        let wrong_port =
            format!("{address} is a TCP port, such as a node's HTTP port: use its QUIC port, by default 1000 lower");
        Err(if is_tcp { DialError::Unreachable(wrong_port) } else { late(address) })
    }

    async fn greet(
        &self,
        address: &str,
        connection: &Connection,
        cluster: Option<ClusterId>,
    ) -> Result<Dialed, DialError> {
        let hello = ClientHello { cluster, credentials: self.credentials.clone() };
        let limit = if hello.credentials.is_some() { self.step_timeout.max(LOGIN_TIMEOUT) } else { self.step_timeout };
        let exchanged = timeout(limit, exchange_hellos(connection, &hello)).await.map_err(|_| late(address))?;
        exchanged.map_err(|error| match error {
            // The node's close reason says more than the lost stream.
            HelloError::Lost { reason } => {
                failed(address, connection.close_reason().map_or(reason, |reason| describe(&reason)))
            }
            error => DialError::Hello(error),
        })
    }

    /// Returns the first connection to one of a node's addresses, or `None` if no address responds in time.
    async fn connect_to_any(&self, targets: &[SocketAddr]) -> Result<Option<Connection>, String> {
        let tls = QuicClientConfig::try_from(self.tls.config(ALPN).await).map_err(|error| error.to_string())?;
        let mut config = ClientConfig::new(Arc::new(tls));
        config.transport_config(self.transport.clone());
        let mut attempts = FuturesUnordered::new();
        for start in (0..).map(|round| REPEAT_INTERVAL * round).take_while(|start| *start < self.step_timeout) {
            for (turn, target) in (0..).zip(targets) {
                attempts.push(self.connect_after(start + ATTEMPT_DELAY * turn, config.clone(), *target));
            }
        }
        let deadline = Instant::now() + self.step_timeout;
        let mut errors = Vec::new();
        while errors.len() < targets.len()
            && let Ok(Some(outcome)) = timeout_at(deadline, attempts.next()).await
        {
            match outcome {
                Ok(Some(_)) => return outcome,
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        errors.pop().map_or(Ok(None), Err)
    }

    async fn connect_after(
        &self,
        start: Duration,
        config: ClientConfig,
        target: SocketAddr,
    ) -> Result<Option<Connection>, String> {
        delay(start).await;
        let endpoint = self.endpoint(target).map_err(|error| error.to_string())?;
        // The server name here is a placeholder: the verifier in `tls` checks the name in the certificate.
        let connecting = endpoint.connect_with(config, target, "node.quorate").map_err(|error| error.to_string())?;
        match connecting.await {
            Err(ConnectionError::TimedOut) => Ok(None),
            outcome => outcome.map(Some).map_err(|error| describe(&error)),
        }
    }

    fn endpoint(&self, target: SocketAddr) -> io::Result<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        let slot = &mut endpoints[usize::from(target.is_ipv6())];
        if let Some(endpoint) = slot {
            return Ok(endpoint.clone());
        }
        let runtime = quinn::default_runtime().ok_or_else(|| io::Error::other("there is no tokio runtime"))?;
        let endpoint = Endpoint::new(EndpointConfig::default(), None, socket(target.is_ipv6())?, runtime)?;
        Ok(slot.insert(endpoint).clone())
    }

    /// Waits until the nodes have been told that the connections are closed.
    pub(crate) async fn flush(&self) {
        let endpoints = self.endpoints.lock().clone();
        for endpoint in endpoints.into_iter().flatten() {
            // A node that misses the close drops the connection after its idle timeout.
            let _ = timeout(FLUSH_TIMEOUT, endpoint.wait_idle()).await;
        }
    }
}

/// Sleeps, unless the duration is zero: even that sleep would last until the timer's next millisecond.
async fn delay(duration: Duration) {
    if !duration.is_zero() {
        sleep(duration).await;
    }
}

fn late(address: &str) -> DialError {
    DialError::Unreachable(format!("{address} did not respond"))
}

fn failed(address: &str, error: impl Display) -> DialError {
    DialError::Unreachable(format!("{address}: {error}"))
}

/// Describes why a connection ended. TLS errors are described by their codes (RFC 9001 §4.8), because their messages
/// contain certificate dumps.
fn describe(error: &ConnectionError) -> String {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        other => return other.to_string(),
    };
    match u64::from(code) {
        0x12d => "a certificate has expired (TLS alert 45)".to_owned(),
        alert @ 0x100..0x200 => {
            let alert = alert - 0x100;
            format!("the node and this client do not have certificates from the same cluster (TLS alert {alert})")
        }
        _ => code.to_string(),
    }
}

async fn exchange_hellos(connection: &Connection, ours: &ClientHello) -> Result<Dialed, HelloError> {
    let lost = |error: quinn::ConnectionError| HelloError::Lost { reason: error.to_string() };
    let (mut send, mut receive) = connection.open_bi().await.map_err(lost)?;
    send.write_all(&hello::encode(ours)?).await.map_err(HelloError::lost)?;
    match read_hello(&mut receive).await? {
        ServerHello::Rejected(rejected) => Err(HelloError::Rejected(rejected)),
        ServerHello::Welcome(welcome) => match ours.cluster {
            Some(client) if client != welcome.cluster => {
                Err(HelloError::Rejected(HelloRejection::OtherCluster { node: welcome.cluster, client }))
            }
            _ => Ok(Dialed { connection: connection.clone(), send, receive, welcome }),
        },
    }
}

fn socket(is_ipv6: bool) -> io::Result<UdpSocket> {
    let (domain, local): (Domain, SocketAddr) = if is_ipv6 {
        (Domain::IPV6, (Ipv6Addr::UNSPECIFIED, 0).into())
    } else {
        (Domain::IPV4, (Ipv4Addr::UNSPECIFIED, 0).into())
    };
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    // The kernel caps the size at its limits.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.bind(&local.into())?;
    Ok(socket.into())
}

async fn read_hello(stream: &mut quinn::RecvStream) -> Result<ServerHello, HelloError> {
    let mut prefix = [0; hello::PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.map_err(HelloError::lost)?;
    let mut body = vec![0; hello::body_bytes(prefix)?];
    stream.read_exact(&mut body).await.map_err(HelloError::lost)?;
    hello::decode(&body)
}
