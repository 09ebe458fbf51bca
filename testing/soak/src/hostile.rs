//! Hostile clients that try to exhaust a node's resources: idle connections, slow senders, slow readers and garbage.
//! Each connects again after the node has closed its connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use consensus_api::random::SeededRandom;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use crate::BoxError;
use crate::cluster::within;

/// Slow readers ask for this key.
pub(crate) const LARGE_KEY: &str = "large";
/// The number of slow clients of each of three kinds.
const SLOW_CLIENTS: usize = 50;
/// The number of source addresses, starting at 127.0.0.2. Together they may exceed a node's total limit.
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
}

/// The ports of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) http: SocketAddr,
    pub(crate) quic: SocketAddr,
}

/// The hostile clients run on their own thread until this value is dropped, which needs a multi-threaded runtime.
pub(crate) struct HostileClients(Option<Runtime>);

impl HostileClients {
    /// Sends garbage to all nodes, and everything else to `target`. Returns once every client has connected.
    pub(crate) async fn start(target: SocketAddr, all: &[Ports], idle: usize) -> Result<HostileClients, BoxError> {
        let socket = Arc::new(std::net::UdpSocket::bind(source(0))?);
        socket.set_nonblocking(true)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let slow = [Behavior::SlowHead, Behavior::SlowBody, Behavior::SlowReader].repeat(SLOW_CLIENTS);
        let behaviors = [vec![Behavior::Idle; idle], slow].concat();
        let waiting = Arc::new(AtomicUsize::new(behaviors.len()));
        for (number, behavior) in behaviors.into_iter().enumerate() {
            runtime.spawn(repeat(behavior, number, target, waiting.clone()));
        }
        for ports in all {
            runtime.spawn(send_datagrams(socket.clone(), ports.quic));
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

async fn connect(number: usize, target: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // Otherwise closed connections would use up the machine's ports.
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
        Behavior::SlowBody => {
            "PUT /v1/kv/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n\r\n".to_owned()
        }
        // The responses are larger than the kernel's buffers.
        Behavior::SlowReader => format!("GET /v1/kv/{LARGE_KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n").repeat(16),
    };
    stream.write_all(start.as_bytes()).await?;
    loop {
        sleep(PAUSE).await;
        stream.write_all(b"x").await?;
    }
}

/// Random bytes. Half of the time they begin with `prefix`, to get past the first check.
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
        // The header of an Initial packet of 1,182 bytes (RFC 9000 §17.2.2).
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
