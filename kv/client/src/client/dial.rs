//! Connects to a node: name lookup, TCP, TLS, hellos.
//!
//! The handshakes with several nodes, and with several addresses of one name, are staggered, and the first that succeeds
//! wins (Happy Eyeballs, RFC 8305). So a dead node delays a connection only briefly. Only the winner gets a hello, which
//! may cost it the hashing of a password.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::ClusterId;
use kv_api::Secret;
use parking_lot::Mutex;
use runtime::net::TcpStream;
use runtime::time::{Instant, timeout};
use rustls::{AlertDescription, CertificateError};
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::distances::round_trip_by_kernel;
use crate::Credentials;
use crate::resolver::Resolver;
use crate::staggered;
use crate::tls::{ClientTls, OLD_TLS, OTHER_HOST, lacks_tls13};
use crate::wire::{
    ALPN, ClientHello, Failure, HelloError, HelloRejection, Purpose, RECORD_BYTES_MAX, ServerHello, Welcome, hello,
};

/// The bounds of the time limit for each of name lookup, TCP, TLS and hellos. It is a quarter of the request timeout.
const STEP_TIMEOUT_MIN: Duration = Duration::from_millis(1500);
const STEP_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The time between attempts at different nodes.
const NODE_DELAY: Duration = Duration::from_millis(50);

/// When the handshakes with a load balancer begin, as long as none has ended.
const BALANCER_DELAYS_MS: [u64; 5] = [0, 150, 300, 600, 1200];
/// The minimum time limit for hellos with credentials: the node may hash a password, and ask the leader.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type Stream = tokio_rustls::client::TlsStream<TcpStream>;

/// Why a connection failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0}")]
    Unreachable(String),
    /// A server has responded, but TLS has failed.
    #[error("{0}")]
    Tls(String),
    /// The node cannot accept the client now.
    #[error("{}", .0.message)]
    Unavailable(Failure),
    #[error(transparent)]
    Hello(HelloError),
}

impl DialError {
    /// Returns whether a retry cannot succeed.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, DialError::Hello(HelloError::Version { .. } | HelloError::Rejected(_)))
    }

    /// Returns whether a node has refused the credentials. Other rejections may come from a node of another cluster.
    pub(super) fn is_denial(&self) -> bool {
        matches!(self, DialError::Hello(HelloError::Rejected(HelloRejection::Unauthenticated { .. })))
    }
}

/// An IP address of a node, and the host under which the client has found it.
#[derive(Clone, Debug)]
struct Target {
    socket: SocketAddr,
    /// A node's certificate must be valid for this host, unless it names the node.
    host: ServerName<'static>,
}

impl Target {
    /// Creates the target for `socket`, to which `address` has resolved.
    fn new(address: &str, socket: SocketAddr) -> Target {
        let name = address.rsplit_once(':').and_then(|(host, _)| ServerName::try_from(host.to_owned()).ok());
        Target { socket, host: name.unwrap_or_else(|| socket.ip().into()) }
    }
}

/// A connection after its TLS handshake.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) stream: Stream,
    /// The duration of the TLS handshake. That of TCP's would be too short behind a proxy.
    pub(super) round_trip: Duration,
    /// The round trip of TCP's handshake. A node behind a proxy counts as near.
    pub(super) distance: Duration,
}

/// A connection whose hellos were exchanged.
pub(super) type Dialed = (Connected, Welcome);

/// Opens connections.
#[derive(Debug)]
pub(super) struct Dialer {
    tls: ClientTls,
    credentials: Option<Credentials>,
    step_timeout: Duration,
    resolver: Resolver,
    /// The last password ticket that a node has issued.
    ticket: Mutex<Option<Secret>>,
    /// The members that the last node has named. Any other address may be a load balancer.
    members: Mutex<Option<Vec<String>>>,
}

impl Dialer {
    pub(super) fn new(tls: ClientTls, credentials: Option<Credentials>, request_timeout: Duration) -> Dialer {
        Dialer {
            tls,
            credentials,
            step_timeout: (request_timeout / 4).clamp(STEP_TIMEOUT_MIN, STEP_TIMEOUT_MAX),
            resolver: Resolver::default(),
            ticket: Mutex::default(),
            members: Mutex::default(),
        }
    }

    /// Opens a connection for requests or for many watches to one of these nodes, each `host:port`. Returns the outcome with the address of
    /// the node whose handshake succeeded, or else of a node that failed.
    pub(super) async fn dial(
        &self,
        addresses: &[String],
        cluster: Option<ClusterId>,
        purpose: Purpose,
    ) -> (String, Result<Dialed, DialError>) {
        let mut config = self.tls.config(ALPN).await;
        config.max_fragment_size = Some(RECORD_BYTES_MAX);
        let connector = TlsConnector::from(Arc::new(config));
        let attempts = addresses.iter().map(|address| self.resolve_and_connect(&connector, address)).collect();
        let (position, connected) = first_success(attempts, NODE_DELAY).await;
        let address = addresses.get(position).cloned().unwrap_or_default();
        let outcome = async { self.greet(&address, connected?, cluster, purpose).await }.await;
        (address, outcome)
    }

    /// Resolves `host:port`, and completes a handshake with one of its addresses.
    async fn resolve_and_connect(&self, connector: &TlsConnector, address: &str) -> Result<Connected, DialError> {
        let targets = self.step(address, self.resolver.resolve(address)).await?;
        let targets = targets.into_iter().map(|socket| Target::new(address, socket));
        let attempts = targets.map(|target| self.connect_hedged(connector, address, target)).collect();
        first_success(attempts, staggered::ADDRESS_DELAY).await.1
    }

    async fn connect_hedged(
        &self,
        connector: &TlsConnector,
        address: &str,
        target: Target,
    ) -> Result<Connected, DialError> {
        let is_balancer = self.members.lock().as_ref().is_some_and(|members| members.iter().all(|it| it != address));
        if !is_balancer {
            return self.connect(connector, address, target).await;
        }
        staggered::hedge(&BALANCER_DELAYS_MS, || self.connect(connector, address, target.clone())).await
    }

    async fn connect(&self, connector: &TlsConnector, address: &str, target: Target) -> Result<Connected, DialError> {
        let dialed_at = Instant::now();
        let socket = self.step(address, TcpStream::connect(target.socket)).await?;
        let (began, by_kernel) = (Instant::now(), round_trip_by_kernel(&socket));
        let stream = self.step(address, connector.connect(target.host, socket)).await?;
        let round_trip = began.elapsed();
        Ok(Connected { stream, round_trip, distance: by_kernel.unwrap_or(round_trip.min(began - dialed_at)) })
    }

    async fn step<T>(&self, address: &str, step: impl Future<Output = io::Result<T>>) -> Result<T, DialError> {
        timeout(self.step_timeout, step).await.map_err(|_| late(address))?.map_err(|error| failed(address, &error))
    }

    /// Sends the hello, and reads the node's hello.
    async fn greet(
        &self,
        address: &str,
        mut connected: Connected,
        cluster: Option<ClusterId>,
        purpose: Purpose,
    ) -> Result<Dialed, DialError> {
        let ours = ClientHello { cluster, credentials: self.credentials.clone(), purpose };
        let limit = if ours.credentials.is_some() { self.step_timeout.max(LOGIN_TIMEOUT) } else { self.step_timeout };
        let mut bytes = hello::encode(&ours).map_err(DialError::Hello)?;
        bytes.extend(hello::encode(&*self.ticket.lock()).map_err(DialError::Hello)?);
        let exchanged = timeout(limit, self.exchange_hellos(address, &mut connected.stream, &bytes)).await;
        let rejection = match exchanged.map_err(|_| late(address))?? {
            ServerHello::Welcome(welcome) => match cluster.filter(|client| *client != welcome.cluster) {
                Some(client) => HelloRejection::OtherCluster { node: welcome.cluster, client },
                None => {
                    *self.members.lock() = Some(welcome.members.clone());
                    return Ok((connected, welcome));
                }
            },
            ServerHello::Rejected(rejection) => rejection,
            ServerHello::Unavailable(Failure { code, message }) => {
                return Err(DialError::Unavailable(Failure { code, message: format!("{address}: {message}") }));
            }
        };
        Err(DialError::Hello(HelloError::Rejected(rejection)))
    }

    async fn exchange_hellos(&self, address: &str, stream: &mut Stream, ours: &[u8]) -> Result<ServerHello, DialError> {
        let lost = |error| failed(address, &error);
        stream.write_all(ours).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        let theirs = read_hello(address, stream).await?;
        if matches!(theirs, ServerHello::Welcome(_)) {
            let ticket = read_hello(address, stream).await?;
            *self.ticket.lock() = ticket;
        }
        Ok(theirs)
    }
}

/// Returns the first rejection, or else the first failure of TLS, or else the first failure.
pub(super) fn most_telling<T: Default>(failures: impl IntoIterator<Item = (T, DialError)>) -> (T, DialError) {
    let failure =
        failures.into_iter().min_by_key(|(_, error)| (!error.is_permanent(), !matches!(error, DialError::Tls(_))));
    failure.unwrap_or_else(|| (T::default(), DialError::Unreachable("there is no address".to_owned())))
}

/// Returns the first success with its position, or else the [most telling](most_telling) failure.
async fn first_success(
    attempts: Vec<impl Future<Output = Result<Connected, DialError>>>,
    delay: Duration,
) -> (usize, Result<Connected, DialError>) {
    let failures = match staggered::first_success(attempts, delay).await {
        Ok((position, connected)) => return (position, Ok(connected)),
        Err(failures) => failures,
    };
    let (position, error) = most_telling(failures);
    (position, Err(error))
}

async fn read_hello<T: DeserializeOwned>(address: &str, stream: &mut Stream) -> Result<T, DialError> {
    let lost = |error| failed(address, &error);
    let mut prefix = [0; hello::PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.map_err(lost)?;
    let mut body = vec![0; hello::body_bytes(prefix).map_err(DialError::Hello)?];
    stream.read_exact(&mut body).await.map_err(lost)?;
    hello::decode(&body).map_err(DialError::Hello)
}

fn late(address: &str) -> DialError {
    DialError::Unreachable(format!("{address} did not respond"))
}

/// Describes why a connection failed. TLS errors get messages of their own, because theirs contain certificate dumps.
fn failed(address: &str, error: &io::Error) -> DialError {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    let tls = |reason: &dyn Display| DialError::Tls(format!("{address}: {reason}"));
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(error) if lacks_tls13(error) => tls(&OLD_TLS),
        Some(AlertReceived(AlertDescription::NoApplicationProtocol) | InvalidMessage(_)) => DialError::Tls(format!(
            "{address} serves another protocol, such as HTTP: use the node's port for peers, by default 1000 lower"
        )),
        Some(
            AlertReceived(AlertDescription::CertificateExpired)
            | InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }),
        ) => tls(&"a certificate has expired"),
        Some(InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => tls(&OTHER_HOST),
        Some(AlertReceived(_) | InvalidCertificate(_)) => {
            tls(&"the node and this client do not have certificates from the same cluster")
        }
        Some(other) => tls(other),
        None => DialError::Unreachable(format!("{address}: {}", describe(error))),
    }
}

/// Describes why an open connection has ended.
pub(super) fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the node closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
