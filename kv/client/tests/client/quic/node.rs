//! A scripted node over QUIC: it accepts connections, and the test answers each request.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{ClusterId, EngineName, NodeId};
use kv_api::{Command, Reply, SessionId};
use kv_client::wire::{
    ALPN, ClientHello, ClientRequest, ClientResponse, FrameReader, Leader, Request, Requests, Response, ServerHello,
    ServerMessage, WatchEvent, WatchRequest, Welcome, append_frame, hello,
};
use kv_client::{Client, ClientBuilder, TlsFiles};
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connection, Endpoint, RecvStream, SendStream, ServerConfig};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::time::timeout;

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
    pub fn builder(&self, nodes: &[&FakeQuicNode]) -> ClientBuilder {
        let endpoints = nodes.iter().map(|node| node.address.to_string());
        Client::builder().endpoints(endpoints).tls(TlsFiles::in_dir(self.path())).request_timeout(TIMEOUT)
    }

    pub fn node(&self, id: u64) -> FakeQuicNode {
        self.node_named(id, &format!("node-{id}.orders.quorate"))
    }

    /// A node with a certificate for `name`.
    pub fn node_named(&self, id: u64, name: &str) -> FakeQuicNode {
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
        let config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(config).unwrap()));
        let endpoint = Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
        let address = endpoint.local_addr().unwrap();
        FakeQuicNode { id, endpoint, address, leader: Leader::default(), members: Vec::new(), cluster: CLUSTER }
    }
}

/// A client connected to one node, which leads.
pub async fn connected(
    build: impl FnOnce(ClientBuilder) -> ClientBuilder,
) -> (TestCa, FakeQuicNode, Client, ClientLink) {
    let ca = TestCa::new();
    let node = ca.node(1).leading();
    let (client, link) = tokio::join!(build(ca.builder(&[&node])).connect(), node.accept());
    (ca, node, client.unwrap(), link)
}

pub struct FakeQuicNode {
    id: u64,
    endpoint: Endpoint,
    pub address: SocketAddr,
    /// The leader that it reports.
    pub leader: Leader,
    pub members: Vec<String>,
    pub cluster: ClusterId,
}

impl FakeQuicNode {
    /// Reports itself as the leader.
    pub fn leading(mut self) -> FakeQuicNode {
        self.leader = self.as_leader();
        self
    }

    pub fn as_leader(&self) -> Leader {
        Leader { node: Some(NodeId(self.id)), address: Some(self.address.to_string()) }
    }

    pub fn welcome(&self) -> ServerHello {
        ServerHello::Welcome(Welcome {
            node: NodeId(self.id),
            cluster: self.cluster,
            engine: EngineName::new("any"),
            leader: self.leader.clone(),
            members: self.members.clone(),
            window: 100,
        })
    }

    /// Accepts a connection without a hello. Skips the handshakes that the client has abandoned for another node.
    pub async fn accept_raw(&self) -> Connection {
        loop {
            if let Ok(connection) = within(async { self.endpoint.accept().await.expect("open").await }).await {
                return connection;
            }
        }
    }

    /// Makes the node silent, as if it were killed: its packets no longer come from its address.
    pub fn fall_silent(&self) {
        // The client discards packets from another address. Rebinding twice closes the first socket.
        for _ in 0..2 {
            self.endpoint.rebind(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        }
    }

    /// Accepts a connection whose handshake may fail.
    pub async fn try_accept(&self) -> Result<(), String> {
        let connecting = self.endpoint.accept().await.expect("open");
        connecting.await.map(drop).map_err(|error| error.to_string())
    }

    /// Accepts a connection and exchanges hellos.
    pub async fn accept(&self) -> ClientLink {
        let connection = self.accept_raw().await;
        let (mut send, mut receive) = within(connection.accept_bi()).await.unwrap();
        read_hello(&mut receive).await;
        within(send.write_all(&hello::encode(&self.welcome()).unwrap())).await.unwrap();
        ClientLink { connection, send, receive, frames: FrameReader::new(), waiting: Vec::new(), sessions: 0 }
    }
}

/// The node's side of a connection.
pub struct ClientLink {
    pub connection: Connection,
    send: SendStream,
    receive: RecvStream,
    frames: FrameReader,
    waiting: Vec<ClientRequest>,
    /// The number of sessions that it has opened.
    sessions: u128,
}

impl ClientLink {
    pub async fn next(&mut self) -> ClientRequest {
        while self.waiting.is_empty() {
            if let Some(Requests { requests, .. }) = self.frames.next_message().unwrap() {
                self.waiting = requests;
                continue;
            }
            let chunk = within(self.receive.read_chunk(usize::MAX, true)).await.unwrap().expect("the stream goes on");
            self.frames.push(&chunk.bytes);
        }
        self.waiting.remove(0)
    }

    /// The next request; `None` if the client has disconnected.
    pub async fn next_or_closed(&mut self) -> Option<ClientRequest> {
        let connection = self.connection.clone();
        tokio::select! {
            biased;
            _ = connection.closed() => None,
            request = self.next() => Some(request),
        }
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
        let mut frame = Vec::new();
        append_frame(message, &mut frame).unwrap();
        self.send_bytes(frame).await;
    }

    pub async fn send_bytes(&mut self, bytes: Vec<u8>) {
        within(self.send.write_chunk(Bytes::from(bytes))).await.unwrap();
    }

    /// Closes the connection.
    pub fn close(self) {
        self.connection.close(0_u8.into(), b"cut");
    }

    pub async fn watch(&self) -> (WatchRequest, WatchStream) {
        let (send, mut receive) = within(self.connection.accept_bi()).await.unwrap();
        let bytes = within(receive.read_to_end(1 << 20)).await.unwrap();
        let mut frames = FrameReader::new();
        frames.push(&bytes);
        (frames.next_message().unwrap().unwrap(), WatchStream { send })
    }
}

pub struct WatchStream {
    send: SendStream,
}

impl WatchStream {
    pub async fn send(&mut self, event: &WatchEvent) {
        let mut frame = Vec::new();
        append_frame(event, &mut frame).unwrap();
        within(self.send.write_chunk(Bytes::from(frame))).await.unwrap();
    }
}

pub(crate) async fn read_hello(stream: &mut quinn::RecvStream) -> ClientHello {
    let mut prefix = [0; hello::PREFIX_BYTES];
    within(stream.read_exact(&mut prefix)).await.unwrap();
    let mut body = vec![0; hello::body_bytes(prefix).unwrap()];
    within(stream.read_exact(&mut body)).await.unwrap();
    hello::decode(&body).unwrap()
}
