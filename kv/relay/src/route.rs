//! A route: the port that one node dials to reach another, and one socket per client towards the target.
//!
//! ```text
//!   client ──▶ port ──▶ link to_target ──▶ a socket for this client ──▶ target
//!          ◀──      ◀── link to_client ◀──                          ◀──
//! ```
//!
//! Each source address is a client with its own socket, so that the target's responses can be returned to the right
//! client. There are at most [`CLIENTS_MAX`] clients; a new client replaces the client that has been silent the
//! longest.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::time::Instant;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::task::{AbortHandle, JoinSet};

use crate::forwarder::{Destination, Forwarder};

pub(crate) const CLIENTS_MAX: usize = 64;
const PACKET_BYTES_MAX: usize = 65_535;
/// The requested size of the kernel's buffers, so that the relay itself loses no packets.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

pub(crate) fn open_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    // The kernel may grant less.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

#[derive(Debug)]
struct Client {
    destination: Destination,
    last_active: Instant,
    reader: AbortHandle,
}

/// Forwards packets between the clients of a port and a target.
#[derive(Debug)]
pub(crate) struct Route {
    port: Arc<UdpSocket>,
    target: SocketAddr,
    to_target: Arc<Forwarder>,
    to_client: Arc<Forwarder>,
    clients: HashMap<SocketAddr, Client>,
    readers: JoinSet<()>,
}

impl Route {
    pub(crate) fn new(
        port: UdpSocket,
        target: SocketAddr,
        to_target: Arc<Forwarder>,
        to_client: Arc<Forwarder>,
    ) -> Route {
        let (clients, readers) = (HashMap::new(), JoinSet::new());
        Route { port: Arc::new(port), target, to_target, to_client, clients, readers }
    }

    /// Forwards packets forever. While `is_blocked` is set, drops the packets that clients send.
    pub(crate) async fn run(mut self, is_blocked: Arc<AtomicBool>) {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            // An error reports that an earlier packet was not deliverable. Nothing was received.
            let Ok((len, from)) = self.port.recv_from(&mut packet).await else { continue };
            if is_blocked.load(Ordering::Relaxed) {
                continue;
            }
            match self.destination_of(from).await {
                Ok(destination) => self.to_target.forward(&packet[..len], &destination).await,
                Err(error) => tracing::warn!(%from, target = %self.target, %error, "cannot open a socket for a client"),
            }
        }
    }

    /// Returns the destination for this client's packets. Opens a socket for a new client.
    async fn destination_of(&mut self, from: SocketAddr) -> io::Result<Destination> {
        if let Some(client) = self.clients.get_mut(&from) {
            client.last_active = Instant::now();
            return Ok(client.destination.clone());
        }
        if self.clients.len() >= CLIENTS_MAX {
            self.evict();
        }
        let any: SocketAddr = match self.target {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = open_socket(any)?;
        socket.connect(self.target).await?;
        let socket = Arc::new(socket);
        let client = Destination { socket: self.port.clone(), to: Some(from) };
        let reader = self.readers.spawn(read_responses(socket.clone(), client, self.to_client.clone()));
        let destination = Destination { socket, to: None };
        self.clients.insert(from, Client { destination: destination.clone(), last_active: Instant::now(), reader });
        tracing::debug!(%from, target = %self.target, "new client");
        Ok(destination)
    }

    fn evict(&mut self) {
        let oldest = self.clients.iter().min_by_key(|(_, client)| client.last_active).map(|(from, _)| *from);
        if let Some(client) = oldest.and_then(|from| self.clients.remove(&from)) {
            client.reader.abort();
        }
        // Drops the results of aborted readers.
        while self.readers.try_join_next().is_some() {}
    }
}

/// Forwards the target's responses to the client.
async fn read_responses(socket: Arc<UdpSocket>, client: Destination, to_client: Arc<Forwarder>) {
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        // An error only reports that an earlier packet was undeliverable: the target may not be listening yet.
        if let Ok(len) = socket.recv(&mut packet).await {
            to_client.forward(&packet[..len], &client).await;
        }
    }
}
