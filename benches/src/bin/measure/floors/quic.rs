//! Measures quinn alone: a client, a leader and its followers relay and acknowledge batches, and do nothing else.
//!
//! ```text
//!   client ── batch ──▶ leader ── batch ──▶ each follower
//!          ◀─ response ─       ◀─ acknowledgement ─
//! ```
//!
//! Each batch in flight has a stream of its own, and all parties know the sizes, so nothing is framed or encoded. The
//! leader waits for all its followers.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use quinn::rustls::RootCertStore;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig,
    TokioRuntime, TransportConfig, VarInt,
};
use socket2::SockRef;

use super::{Batch, Caller, Row, SMALL_BYTES, client_runtime, closed_loop, server_runtime};

const SERVER_NAME: &str = "localhost";
/// With the system's default buffers, large batches would lose datagrams.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// With quinn's default, every second datagram would be acknowledged.
const UNACKNOWLEDGED_MAX: u32 = 10;

#[derive(Clone, Copy)]
struct Sizes {
    request_bytes: usize,
    response_bytes: usize,
}

/// Measures batches of puts, which the leader relays to two followers.
pub(super) fn puts(batch: Batch, time: Duration) -> Result<Row, BoxError> {
    let sizes = Sizes { request_bytes: batch.bytes(), response_bytes: batch.operations * SMALL_BYTES };
    measure(batch, sizes, 2, time)
}

/// Measures batches of gets, to which the leader responds by itself.
pub(super) fn gets(batch: Batch, time: Duration) -> Result<Row, BoxError> {
    let sizes = Sizes { request_bytes: batch.operations * SMALL_BYTES, response_bytes: batch.bytes() };
    measure(batch, sizes, 0, time)
}

fn measure(batch: Batch, sizes: Sizes, follower_count: usize, time: Duration) -> Result<Row, BoxError> {
    let (configs, mut runtimes, mut followers) = (Configs::new()?, Vec::new(), Vec::new());
    for _ in 0..follower_count {
        let runtime = server_runtime()?;
        followers.push(runtime.block_on(start(&configs, &[], Sizes { response_bytes: SMALL_BYTES, ..sizes }))?);
        runtimes.push(runtime);
    }
    let leader = server_runtime()?;
    let address = leader.block_on(start(&configs, &followers, sizes))?;
    client_runtime()?.block_on(async {
        let endpoint = configs.endpoint()?;
        let (connection, mut clients) = (endpoint.connect(address, SERVER_NAME)?.await?, Vec::new());
        for _ in 0..batch.in_flight {
            clients.push(Stream::new(connection.open_bi().await?, sizes.request_bytes, sizes.response_bytes));
        }
        closed_loop(clients, batch.operations, time).await
    })
}

/// The settings of every endpoint. All endpoints have the same certificate.
struct Configs {
    server: ServerConfig,
    client: ClientConfig,
}

impl Configs {
    fn new() -> Result<Configs, BoxError> {
        let rcgen::CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
        let mut roots = RootCertStore::empty();
        roots.add(cert.der().clone())?;
        let (mut transport, mut ack_frequency) = (TransportConfig::default(), AckFrequencyConfig::default());
        ack_frequency.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX));
        transport.ack_frequency_config(Some(ack_frequency));
        let transport = Arc::new(transport);
        let mut server = ServerConfig::with_single_cert(vec![cert.der().clone()], signing_key.into())?;
        server.transport_config(transport.clone());
        let mut client = ClientConfig::with_root_certificates(Arc::new(roots))?;
        client.transport_config(transport);
        Ok(Configs { server, client })
    }

    /// Opens an endpoint in the current runtime.
    fn endpoint(&self) -> Result<Endpoint, BoxError> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
        SockRef::from(&socket).set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
        let server = Some(self.server.clone());
        let mut endpoint = Endpoint::new(EndpointConfig::default(), server, socket, Arc::new(TokioRuntime))?;
        endpoint.set_default_client_config(self.client.clone());
        Ok(endpoint)
    }
}

/// Starts a server for one connection in the current runtime, and returns its address.
async fn start(configs: &Configs, followers: &[SocketAddr], sizes: Sizes) -> Result<SocketAddr, BoxError> {
    let (endpoint, mut connections) = (configs.endpoint()?, Vec::new());
    for follower in followers {
        connections.push(endpoint.connect(*follower, SERVER_NAME)?.await?);
    }
    let address = endpoint.local_addr()?;
    tokio::spawn(serve(endpoint, connections, sizes));
    Ok(address)
}

async fn serve(endpoint: Endpoint, followers: Vec<Connection>, sizes: Sizes) -> Result<(), BoxError> {
    let incoming = endpoint.accept().await.ok_or("the endpoint is closed")?;
    let connection = incoming.await?;
    loop {
        let client = Stream::new(connection.accept_bi().await?, sizes.response_bytes, sizes.request_bytes);
        let mut streams = Vec::new();
        for follower in &followers {
            streams.push(Stream::new(follower.open_bi().await?, sizes.request_bytes, SMALL_BYTES));
        }
        tokio::spawn(relay(client, streams));
    }
}

async fn relay(mut client: Stream, mut followers: Vec<Stream>) -> Result<(), BoxError> {
    loop {
        client.receive().await?;
        for follower in &mut followers {
            follower.send().await?;
        }
        for follower in &mut followers {
            follower.receive().await?;
        }
        client.send().await?;
    }
}

/// One end of a stream, whose messages have a fixed size in each direction.
struct Stream {
    sender: SendStream,
    receiver: RecvStream,
    sent: Bytes,
    received: Vec<u8>,
}

impl Stream {
    fn new((sender, receiver): (SendStream, RecvStream), sent_bytes: usize, received_bytes: usize) -> Stream {
        Stream { sender, receiver, sent: Bytes::from(vec![7_u8; sent_bytes]), received: vec![0; received_bytes] }
    }

    async fn send(&mut self) -> Result<(), BoxError> {
        Ok(self.sender.write_chunk(self.sent.clone()).await?)
    }

    async fn receive(&mut self) -> Result<(), BoxError> {
        Ok(self.receiver.read_exact(&mut self.received).await?)
    }
}

impl Caller for Stream {
    async fn call(&mut self) -> Result<(), BoxError> {
        self.send().await?;
        self.receive().await
    }
}
