//! Hostile clients that try to exhaust a node's resources: idle connections, slow senders, slow readers and garbage.
//! Each client reconnects after the node has closed its connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use consensus_api::SeededRandom;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use crate::BoxError;
use crate::cluster::within;

/// Slow readers ask for this key.
pub(crate) const LARGE_KEY: &str = "large";
/// The size of the value of [`LARGE_KEY`], which is the maximum size of a value.
pub(crate) const LARGE_VALUE_BYTES: usize = 1536 << 10;
/// The number of clients of each of the four kinds in a flood. Each asks the node to hold at least one large value.
const FLOOD_CLIENTS: usize = 200;
/// The number of slow clients of each of three kinds.
const SLOW_CLIENTS: usize = 50;
/// The number of source addresses, starting at 127.0.0.2. A node limits the connections of each address, so several
/// addresses are needed to exceed its total limit.
const ADDRESSES: usize = 4;
/// The pause between two bytes of a slow sender, and the average pause before a client reconnects.
const PAUSE: Duration = Duration::from_secs(1);
const DATAGRAM_INTERVAL: Duration = Duration::from_millis(2);
const GARBAGE_CONNECTION_INTERVAL: Duration = Duration::from_millis(20);
const START_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Behavior {
    Idle,
    SlowHead,
    SlowBody,
    SlowReader,
    UnfinishedLargeBody,
    UnreadScan,
    UnreadWatch,
}

/// The ports of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) http: SocketAddr,
    /// The address for peers over UDP, and for native clients over TCP.
    pub(crate) peer: SocketAddr,
}

/// A handle to hostile clients, which run on their own thread until the handle is dropped. It must be dropped within a
/// multi-threaded runtime.
pub(crate) struct HostileClients(Option<Runtime>);

impl HostileClients {
    /// Sends garbage to all nodes, and connects the idle and slow clients to `target`. Returns once each of those
    /// clients has connected.
    pub(crate) async fn start(target: SocketAddr, all: &[Ports], idle: usize) -> Result<HostileClients, BoxError> {
        let slow = [Behavior::SlowHead, Behavior::SlowBody, Behavior::SlowReader].repeat(SLOW_CLIENTS);
        HostileClients::spawn(target, all, [vec![Behavior::Idle; idle], slow].concat()).await
    }

    /// Makes `target` hold as many large values as it is willing to. Returns once every client has connected.
    pub(crate) async fn flood(target: SocketAddr) -> Result<HostileClients, BoxError> {
        let kinds = [Behavior::UnfinishedLargeBody, Behavior::SlowReader, Behavior::UnreadScan, Behavior::UnreadWatch];
        HostileClients::spawn(target, &[], kinds.repeat(FLOOD_CLIENTS)).await
    }

    /// Runs other hostile clients, and does not wait for them to connect.
    pub(crate) fn run(clients: Vec<impl Future<Output = ()> + Send + 'static>) -> io::Result<HostileClients> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        for client in clients {
            runtime.spawn(client);
        }
        Ok(HostileClients(Some(runtime)))
    }

    async fn spawn(target: SocketAddr, all: &[Ports], behaviors: Vec<Behavior>) -> Result<HostileClients, BoxError> {
        let socket = Arc::new(std::net::UdpSocket::bind(source(0))?);
        socket.set_nonblocking(true)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let waiting = Arc::new(AtomicUsize::new(behaviors.len()));
        for (number, behavior) in behaviors.into_iter().enumerate() {
            runtime.spawn(repeat(behavior, number, target, waiting.clone()));
        }
        for ports in all {
            runtime.spawn(send_datagrams(socket.clone(), ports.peer));
            runtime.spawn(send_streams(ports.peer));
            runtime.spawn(send_streams(ports.http));
        }
        let clients = HostileClients(Some(runtime));
        let connected = within(START_LIMIT, async || (waiting.load(Ordering::Relaxed) == 0).then_some(())).await;
        connected.ok_or_else(|| format!("{waiting:?} clients cannot connect; raise 'ulimit -n', or lower --idle"))?;
        Ok(clients)
    }
}

impl Drop for HostileClients {
    fn drop(&mut self) {
        tokio::task::block_in_place(|| drop(self.0.take()));
    }
}

fn source(number: usize) -> SocketAddr {
    (Ipv4Addr::new(127, 0, 0, 2 + (number % ADDRESSES) as u8), 0).into()
}

pub(crate) async fn connect(number: usize, target: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // Reset connections on close. Otherwise connections in TIME_WAIT would use up the machine's ports.
    rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.set_recv_buffer_size(4096)?;
    socket.bind(source(number))?;
    socket.connect(target).await
}

async fn repeat(behavior: Behavior, number: usize, target: SocketAddr, waiting: Arc<AtomicUsize>) {
    let (mut waiting, mut random) = (Some(waiting), SeededRandom::new(number as u64));
    loop {
        if let Ok(stream) = connect(number, target).await {
            if let Some(waiting) = waiting.take() {
                waiting.fetch_sub(1, Ordering::Relaxed);
            }
            // An error means that the node has closed the connection.
            let _ = behave(behavior, stream).await;
        }
        sleep(PAUSE * random.below(2000) as u32 / 1000).await;
    }
}

async fn behave(behavior: Behavior, mut stream: TcpStream) -> io::Result<()> {
    let start = match behavior {
        Behavior::Idle => return stream.peek(&mut [0]).await.map(drop),
        Behavior::SlowHead => "GET /v1/kv/slow HTTP/1.1\r\nX-Slow: ".to_owned(),
        Behavior::SlowBody => put_head(100_000),
        Behavior::UnfinishedLargeBody => put_head(LARGE_VALUE_BYTES) + &"x".repeat(LARGE_VALUE_BYTES - 1000),
        // The responses are larger than the kernel's buffers.
        Behavior::SlowReader => get(&format!("/v1/kv/{LARGE_KEY}")).repeat(16),
        Behavior::UnreadScan => get(&format!("/v1/kv?prefix={LARGE_KEY}")).repeat(16),
        Behavior::UnreadWatch => get(&format!("/v1/watch?prefix={LARGE_KEY}")),
    };
    stream.write_all(start.as_bytes()).await?;
    loop {
        sleep(PAUSE).await;
        stream.write_all(b"x").await?;
    }
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

fn put_head(body_bytes: usize) -> String {
    format!("PUT /v1/kv/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: {body_bytes}\r\n\r\n")
}

/// Returns random bytes. Half of the time they begin with `prefix`, so that they pass the parser's first check.
fn garbage(random: &mut SeededRandom, prefix: &[u8]) -> Vec<u8> {
    let mut bytes = if random.below(2) == 0 { prefix.to_vec() } else { Vec::new() };
    for _ in 0..=random.below(175) {
        bytes.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    bytes
}

async fn send_datagrams(socket: Arc<std::net::UdpSocket>, target: SocketAddr) -> io::Result<()> {
    let (socket, mut random) = (UdpSocket::from_std(socket.try_clone()?)?, SeededRandom::new(1));
    loop {
        // This is the header of a QUIC Initial packet with a length field of 1,182 bytes (RFC 9000 §17.2.2).
        let header = [&[0xc0, 0, 0, 0, 1, 8][..], &random.next_u64().to_le_bytes(), &[0, 0, 0x44, 0x9e]].concat();
        socket.send_to(&garbage(&mut random, &header), target).await?;
        sleep(DATAGRAM_INTERVAL).await;
    }
}

async fn send_streams(target: SocketAddr) {
    const TLS_RECORD: &[u8] = &[0x16, 3, 1, 0, 64];
    let mut random = SeededRandom::new(2);
    for prefix in [TLS_RECORD, b"GET /"].into_iter().cycle() {
        let mut stream = connect(0, target).await;
        if let Ok(stream) = &mut stream {
            // The node may close the connection at any byte.
            let _ = stream.write_all(&garbage(&mut random, prefix)).await;
        }
        sleep(GARBAGE_CONNECTION_INTERVAL).await;
    }
}
