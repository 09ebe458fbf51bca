//! A scripted node of the native protocol: it accepts connections, and the test answers each request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus_api::{ClusterId, EngineName, NodeId};
use kv_api::{Command, Reply, Secret, SessionId};
use kv_client::wire::shared_watches::{WatchCommand, WatchMessage};
use kv_client::wire::{
    ALPN, ClientHello, ClientRequest, ClientResponse, FrameReader, Leader, Purpose, Request, Requests, Response,
    ServerHello, ServerMessage, WatchEvent, WatchRequest, Welcome, append_frame, hello,
};
use kv_client::{Client, ClientBuilder, TlsFiles};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

pub type Stream = tokio_rustls::server::TlsStream<TcpStream>;
type Sender = Arc<tokio::sync::Mutex<WriteHalf<Stream>>>;

/// The time limit for every step.
const TIMEOUT: Duration = Duration::from_secs(20);
pub const CLUSTER: ClusterId = ClusterId(7);

pub async fn within<F: Future>(future: F) -> F::Output {
    timeout(TIMEOUT, future).await.expect("took too long")
}

/// A CA with a client's certificate.
pub struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    ca: CertificateDer<'static>,
}

impl TestCa {
    pub fn new() -> TestCa {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).unwrap();
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("ca.pem"), authority.pem()).unwrap();
        let ca = TestCa { dir, issuer: Issuer::new(params, key), ca: authority.der().clone() };
        let (certificate, key) = ca.sign("client-test.orders.quorate");
        std::fs::write(ca.path().join("client.pem"), certificate).unwrap();
        std::fs::write(ca.path().join("client.key"), key).unwrap();
        ca
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    fn sign(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    /// A builder with these endpoints and certificates.
    pub fn builder(&self, nodes: &[&FakeNode]) -> ClientBuilder {
        let endpoints = nodes.iter().map(|node| node.address.to_string());
        Client::builder().endpoints(endpoints).tls(TlsFiles::in_dir(self.path())).request_timeout(TIMEOUT)
    }

    pub fn node(&self, id: u64) -> FakeNode {
        self.node_named(id, &format!("node-{id}.orders.quorate"))
    }

    /// A node with a certificate for `name`.
    pub fn node_named(&self, id: u64, name: &str) -> FakeNode {
        let (certificate, key) = self.sign(name);
        #[allow(deprecated, reason = "the alternative to ring adds minutes to the first build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.ca.clone()).unwrap();
        let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
            )
            .unwrap();
        config.alpn_protocols = vec![ALPN.to_vec()];
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let (listener, acceptor) = (TcpListener::from_std(socket).unwrap(), Arc::new(config).into());
        let port = Arc::new(Port { listener, acceptor, greeted: Mutex::default(), is_silent: AtomicBool::new(false) });
        FakeNode { id, port, address, leader: Leader::default(), members: Vec::new(), cluster: CLUSTER }
    }
}

/// A client connected to one node, which leads.
pub async fn connected(build: impl FnOnce(ClientBuilder) -> ClientBuilder) -> (TestCa, FakeNode, Client, ClientLink) {
    let ca = TestCa::new();
    let node = ca.node(1).leading();
    let (client, link) = tokio::join!(build(ca.builder(&[&node])).connect(), node.accept());
    (ca, node, client.unwrap(), link)
}

/// A node's port. It performs a TLS handshake only while the test waits for a connection.
struct Port {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    /// The connections that arrived while the test waited for another purpose.
    greeted: Mutex<Vec<(Stream, ClientHello)>>,
    is_silent: AtomicBool,
}

impl Port {
    async fn try_accept(&self) -> std::io::Result<(Stream, ClientHello)> {
        let (socket, _) = self.listener.accept().await?;
        socket.set_nodelay(true)?;
        let mut stream = self.acceptor.accept(socket).await?;
        let hello = read_hello(&mut stream).await?;
        let _ticket: Option<Secret> = read_hello(&mut stream).await?;
        Ok((stream, hello))
    }

    /// Accepts a connection, and reads its hello. Skips the handshakes that the client has abandoned for another node.
    async fn accept(&self, purpose: Purpose) -> (Stream, ClientHello) {
        loop {
            if let Some(found) = self.greeted.lock().extract_if(.., |(_, hello)| hello.purpose == purpose).next() {
                return found;
            }
            let accepted = within(self.try_accept()).await;
            self.greeted.lock().extend(accepted);
        }
    }
}

async fn read_hello<T: serde::de::DeserializeOwned>(stream: &mut Stream) -> std::io::Result<T> {
    let mut prefix = [0; hello::PREFIX_BYTES];
    stream.read_exact(&mut prefix).await?;
    let mut body = vec![0; hello::body_bytes(prefix).unwrap()];
    stream.read_exact(&mut body).await?;
    Ok(hello::decode(&body).unwrap())
}

pub struct FakeNode {
    id: u64,
    port: Arc<Port>,
    pub address: SocketAddr,
    /// The leader that it reports.
    pub leader: Leader,
    pub members: Vec<String>,
    pub cluster: ClusterId,
}

impl FakeNode {
    /// Reports itself as the leader.
    pub fn leading(mut self) -> FakeNode {
        self.leader = self.as_leader();
        self
    }

    pub fn as_leader(&self) -> Leader {
        Leader { node: Some(NodeId(self.id)), address: Some(self.address.to_string()) }
    }

    /// Returns the encoded welcome, without a ticket.
    pub fn welcome(&self) -> Vec<u8> {
        let welcome = ServerHello::Welcome(Welcome {
            node: NodeId(self.id),
            cluster: self.cluster,
            engine: EngineName::new("any"),
            leader: self.leader.clone(),
            members: self.members.clone(),
            window: 100,
        });
        [hello::encode(&welcome).unwrap(), hello::encode(&None::<Secret>).unwrap()].concat()
    }

    /// Accepts a connection for requests, and reads its hello without responding.
    pub async fn accept_raw(&self) -> (Stream, ClientHello) {
        self.port.accept(Purpose::Requests).await
    }

    /// Makes the node ignore probes, as if it were paused.
    pub fn fall_silent(&self) {
        self.port.is_silent.store(true, Ordering::Relaxed);
    }

    /// Accepts a connection whose handshake may fail.
    pub async fn try_accept(&self) -> Result<(), String> {
        self.port.try_accept().await.map(drop).map_err(|error| error.to_string())
    }

    /// Accepts a connection and exchanges hellos.
    pub async fn accept(&self) -> ClientLink {
        let (mut stream, welcome) = (self.accept_raw().await.0, self.welcome());
        write(&mut stream, &welcome).await;
        let ((receive, send), (arrived, requests)) = (tokio::io::split(stream), mpsc::unbounded_channel());
        let (send, mut reader) = (Arc::new(tokio::sync::Mutex::new(send)), JoinSet::new());
        reader.spawn(read_requests(self.port.clone(), receive, send.clone(), arrived));
        ClientLink { watches: self.watches(), send, requests, _reader: reader, sessions: 0 }
    }

    pub fn watches(&self) -> Watches {
        let (started, starts) = mpsc::unbounded_channel();
        let (port, welcome) = (self.port.clone(), self.welcome());
        Watches { port, welcome, started, starts: starts.into(), readers: Mutex::default() }
    }
}

/// Writes to a client, which may have left.
pub async fn write(stream: &mut (impl AsyncWriteExt + Unpin), bytes: &[u8]) {
    let _ = within(stream.write_all(bytes)).await;
    let _ = within(stream.flush()).await;
}

pub fn frame_of(message: &impl serde::Serialize) -> Vec<u8> {
    let mut frame = Vec::new();
    append_frame(message, &mut frame).unwrap();
    frame
}

/// Returns the next message, or `None` if the client has disconnected.
async fn read<T: serde::de::DeserializeOwned>(
    stream: &mut (impl AsyncReadExt + Unpin),
    frames: &mut FrameReader,
) -> Option<T> {
    while !frames.has_frame() {
        stream.read_buf(frames.space()).await.ok().filter(|bytes| *bytes > 0)?;
    }
    frames.next_message().unwrap()
}

/// Passes on the requests, and responds to probes.
async fn read_requests(
    port: Arc<Port>,
    mut receive: ReadHalf<Stream>,
    send: Sender,
    arrived: mpsc::UnboundedSender<ClientRequest>,
) {
    let mut frames = FrameReader::new();
    while let Some(Requests { requests, .. }) = read(&mut receive, &mut frames).await {
        if requests.is_empty() && !port.is_silent.load(Ordering::Relaxed) {
            write(&mut *send.lock().await, &frame_of(&ServerMessage::Alive)).await;
        }
        requests.into_iter().for_each(|request| drop(arrived.send(request)));
    }
}

/// The node's side of a connection. Dropping it closes the connection, and the connections of its watches.
pub struct ClientLink {
    watches: Watches,
    send: Sender,
    requests: mpsc::UnboundedReceiver<ClientRequest>,
    _reader: JoinSet<()>,
    /// The number of sessions that it has opened.
    sessions: u128,
}

impl ClientLink {
    pub async fn next(&mut self) -> ClientRequest {
        self.next_or_closed().await.expect("the connection goes on")
    }

    /// The next request; `None` if the client has disconnected.
    pub async fn next_or_closed(&mut self) -> Option<ClientRequest> {
        within(self.requests.recv()).await
    }

    /// The next request, after granting any opening or renewal of a session.
    pub async fn next_after_session(&mut self) -> ClientRequest {
        loop {
            let request = self.next().await;
            match request.request {
                Request::Write(kv_api::Request { command: Command::OpenSession { ttl_ms, .. }, .. }) => {
                    self.sessions += 1;
                    let session = SessionId(self.sessions);
                    self.respond(request.id, Response::Reply(Reply::SessionOpened { session, ttl_ms })).await;
                }
                Request::Write(kv_api::Request { command: Command::KeepAlive { .. }, .. }) => {
                    self.respond(request.id, Response::Reply(Reply::KeptAlive { ttl_ms: 60_000, next_number: 1 }))
                        .await;
                }
                _ => return request,
            }
        }
    }

    pub async fn respond(&mut self, id: u64, response: Response) {
        self.send(&ServerMessage::Responses(vec![ClientResponse { id, response }])).await;
    }

    pub async fn send(&mut self, message: &ServerMessage) {
        self.send_bytes(frame_of(message)).await;
    }

    pub async fn send_bytes(&mut self, bytes: Vec<u8>) {
        write(&mut *self.send.lock().await, &bytes).await;
    }

    /// Closes the connection.
    pub fn close(self) {}

    /// Accepts a watch at the node of this link.
    pub async fn watch(&self) -> (WatchRequest, WatchStream) {
        self.watches.next().await
    }
}

type Start = (WatchRequest, WatchStream);

/// The node's side of the connections for watches. Dropping it closes them.
pub struct Watches {
    port: Arc<Port>,
    welcome: Vec<u8>,
    started: mpsc::UnboundedSender<Start>,
    starts: tokio::sync::Mutex<mpsc::UnboundedReceiver<Start>>,
    readers: Mutex<JoinSet<()>>,
}

impl Watches {
    /// Returns the next watch that the client starts, on an open connection or on a new connection.
    pub async fn next(&self) -> Start {
        let mut starts = self.starts.lock().await;
        loop {
            let (mut stream, _) = tokio::select! {
                start = starts.recv() => return start.unwrap(),
                accepted = self.port.accept(Purpose::Watch) => accepted,
            };
            write(&mut stream, &self.welcome).await;
            self.readers.lock().spawn(read_watch_commands(self.port.clone(), stream, self.started.clone()));
        }
    }
}

/// Passes on the watches that start, and responds to probes.
async fn read_watch_commands(port: Arc<Port>, stream: Stream, started: mpsc::UnboundedSender<Start>) {
    let ((mut receive, send), mut frames) = (tokio::io::split(stream), FrameReader::new());
    let (send, mut running) = (Arc::new(tokio::sync::Mutex::new(send)), BTreeMap::new());
    while let Some(command) = read(&mut receive, &mut frames).await {
        match command {
            WatchCommand::Start { id, request } => {
                let (end, ended) = oneshot::channel();
                running.insert(id, end);
                drop(started.send((request, WatchStream { id, send: Arc::downgrade(&send), ended })));
            }
            WatchCommand::Cancel(id) => drop(running.remove(&id)),
            WatchCommand::Probe if !port.is_silent.load(Ordering::Relaxed) => {
                write(&mut *send.lock().await, &frame_of(&WatchMessage::Alive)).await;
            }
            WatchCommand::Probe | WatchCommand::Consumed { .. } => {}
        }
    }
}

/// The node's side of one watch.
pub struct WatchStream {
    id: u64,
    send: Weak<tokio::sync::Mutex<WriteHalf<Stream>>>,
    ended: oneshot::Receiver<()>,
}

impl WatchStream {
    pub async fn send(&mut self, event: &WatchEvent) {
        let Some(send) = self.send.upgrade() else { return };
        write(&mut *send.lock().await, &[frame_of(&WatchMessage::Event(self.id)), frame_of(event)].concat()).await;
    }

    /// Waits until the client cancels the watch, or closes its connection.
    pub async fn ended(self) {
        within(self.ended).await.unwrap_err();
    }
}
