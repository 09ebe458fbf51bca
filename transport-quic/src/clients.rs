//! Checks and limits client connections, and passes them to the service, which defines their protocol.
//!
//! ```text
//!   TLS, client ALPN ──▶ ClientListener: no certificate, or this cluster's? below the limit? is the service ready?
//!                             │ yes ──▶ ClientConnections ──▶ the service
//!                             └ no ───▶ closed with a ClientCloseCode
//! ```
//!
//! A node may connect as a client too. A client cannot connect as a peer, because its certificate contains no node id.

use std::net::SocketAddr;

use parking_lot::Mutex;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use tokio::sync::mpsc;

use crate::address_limit::{AddressLimit, LimitReached, Permit};
use crate::cert_name::CertificateName;
use crate::config::TransportLimits;
use crate::counters::Counters;
use crate::endpoint;
use crate::tls::PEER_ALPN;

/// The maximum number of accepted connections that wait for the service.
const BACKLOG: usize = 64;

/// The error code with which this crate closes a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum ClientCloseCode {
    /// The client's certificate belongs to another cluster, or contains no valid name.
    OtherCluster = 0x101,
    /// Too many clients are connected or connecting, in total or from this address.
    Full = 0x102,
    /// This node does not serve clients, or not yet.
    NotServing = 0x103,
}

/// Returns whether the connection uses the clients' protocol.
pub(crate) fn is_client(connection: &Connection) -> bool {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    // There always is a protocol: both sides require one.
    data.and_then(|data| data.protocol).is_some_and(|protocol| protocol != PEER_ALPN)
}

#[derive(Debug)]
pub(crate) struct ClientListener {
    limit: AddressLimit<Connection>,
    service: Mutex<Option<mpsc::Sender<ClientConnection>>>,
}

impl ClientListener {
    pub(crate) fn new(clients_max: usize, per_address_max: usize) -> ClientListener {
        ClientListener { limit: AddressLimit::new(clients_max, per_address_max), service: Mutex::new(None) }
    }

    /// Passes clients to the returned receiver from now on.
    pub(crate) fn open(&self) -> ClientConnections {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        *self.service.lock() = Some(sender);
        ClientConnections { receiver }
    }

    /// Rejects clients from now on.
    pub(crate) fn close(&self) {
        *self.service.lock() = None;
    }

    /// Passes the connection to the service, or closes it and returns the reason.
    pub(crate) fn accept(
        &self,
        cluster_name: &str,
        limits: &TransportLimits,
        counters: &Counters,
        connection: &Connection,
        certificate: Option<Result<CertificateName, String>>,
    ) -> Result<(), String> {
        let reject = |code: ClientCloseCode, reason: String| {
            if matches!(code, ClientCloseCode::Full) {
                counters.limited_connection();
            }
            connection.close(VarInt::from_u32(code as u32), reason.as_bytes());
            Err(reason)
        };
        let name = match certificate {
            None => None,
            Some(Ok(name)) if name.cluster() == cluster_name => Some(name),
            Some(Ok(name)) => {
                let reason = format!(
                    "the certificate of {name} does not belong to cluster \"{cluster_name}\"; use one of that cluster"
                );
                return reject(ClientCloseCode::OtherCluster, reason);
            }
            Some(Err(reason)) => {
                return reject(ClientCloseCode::OtherCluster, format!("invalid certificate: {reason}"));
            }
        };
        // A client without a certificate has proven nothing yet, so it may not evict another client.
        if name.is_none() && self.limit.is_full() {
            return reject(ClientCloseCode::Full, LimitReached::Total.to_string());
        }
        let (permit, evicted) = match self.limit.add(connection.remote_address().ip(), connection.clone()) {
            Ok(added) => added,
            Err(limit) => return reject(ClientCloseCode::Full, limit.to_string()),
        };
        if let Some(evicted) = evicted {
            counters.limited_connection();
            evicted.close(VarInt::from_u32(ClientCloseCode::Full as u32), LimitReached::Address.to_string().as_bytes());
        }
        endpoint::apply_client_limits(connection, limits);
        let window_bytes = limits.client_window_bytes;
        let accepted = ClientConnection { connection: connection.clone(), name, window_bytes, _permit: permit };
        match self.service.lock().as_ref().map(|service| service.try_send(accepted)) {
            Some(Ok(())) => Ok(()),
            Some(Err(mpsc::error::TrySendError::Full(_))) => reject(
                ClientCloseCode::Full,
                "too many clients are connecting; try another node or retry later".to_owned(),
            ),
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => {
                reject(ClientCloseCode::NotServing, "this node does not serve clients now; try another node".to_owned())
            }
        }
    }
}

/// The queue of accepted client connections, returned by [`QuicTransport::clients`](crate::QuicTransport::clients).
#[derive(Debug)]
pub struct ClientConnections {
    receiver: mpsc::Receiver<ClientConnection>,
}

impl ClientConnections {
    /// Waits for the next client. Returns `None` once the transport is closed. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<ClientConnection> {
        self.receiver.recv().await
    }
}

/// The connection of a client. Dropping it and its streams closes it.
#[derive(Debug)]
pub struct ClientConnection {
    connection: Connection,
    name: Option<CertificateName>,
    window_bytes: u32,
    _permit: Permit<Connection>,
}

impl ClientConnection {
    /// Returns the name in the certificate, which belongs to a client or to a node that connects as a client. Returns
    /// `None` if there is no certificate: any host can connect that way, so the service must authenticate the client.
    pub fn name(&self) -> Option<&CertificateName> {
        self.name.as_ref()
    }

    /// Raises the receive window to its configured size. Call this once the client is authenticated; until then the
    /// node buffers only a few KiB of its unread data.
    pub fn enlarge_window(&self) {
        self.connection.set_receive_window(VarInt::from_u32(self.window_bytes));
    }

    /// Returns the client's current UDP address, which can change if the connection migrates.
    pub fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Waits for the next bidirectional stream that the client opens. This method is cancel-safe.
    ///
    /// # Errors
    /// Fails with the reason once the connection is closed.
    pub async fn accept_stream(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        self.connection.accept_bi().await
    }

    /// Closes the connection. The client receives this code and reason.
    pub fn close(&self, code: u32, reason: &str) {
        self.connection.close(VarInt::from_u32(code), reason.as_bytes());
    }

    /// Waits until the connection is closed, and returns the reason.
    pub async fn closed(&self) -> ConnectionError {
        self.connection.closed().await
    }
}
