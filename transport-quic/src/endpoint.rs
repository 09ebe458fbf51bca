//! Opens the UDP socket and the QUIC endpoint, with all settings that differ from quinn's defaults.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Lane, NodeId};
use quinn::congestion::CubicConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TransportConfig,
    VarInt,
};
use quinn_proto::RandomConnectionIdGenerator;
use socket2::{Domain, Protocol, Socket, Type};
use tracing::debug;

use crate::config::{LinkTiming, REPLICATION_STREAMS_MAX, TransportLimits};
use crate::datagram_size;
use crate::error::TransportError;
use crate::runtime::{self, QuicRuntime};
use crate::tls::NodeTls;

/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 256;
/// The length of a connection id, all of which is random.
const CONNECTION_ID_BYTES: usize = 8;
/// The amount of data that may be sent before the first acknowledgement.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
/// The maximum amount of unread data on a connection that is not authenticated yet.
const HELLO_WINDOW_BYTES: u32 = 16 << 10;
/// How many packets may arrive without an acknowledgement. Peers respond on another connection, so each acknowledgement
/// needs its own datagram. Its delay stays bounded, and a gap between packets is reported at once.
const UNACKNOWLEDGED_MAX: u32 = 10;
/// How long the other side may delay an acknowledgement. The sender waits this long before it sends a lost last packet
/// again (RFC 9002 §6.2.1), and for each congestion window of at most [`UNACKNOWLEDGED_MAX`] packets, which is usual on
/// a lossy link. QUIC's default is 25 ms. A shorter delay costs more datagrams while the load is low.
const ACK_DELAY_MAX: Duration = Duration::from_millis(2);
/// A packet counts as lost once a later packet is acknowledged and this many round trips have passed. The number of
/// packets that have overtaken it does not count: with QUIC's default of three (RFC 9002 §6.1.1), reordering is taken
/// for congestion, and quinn never undoes the reduction of the window.
const LOSS_ROUND_TRIPS: f32 = 1.5;
/// The maximum number of streams for the lanes of a peer.
const STREAMS_MAX: u32 = (Lane::ALL.len() - 1 + REPLICATION_STREAMS_MAX) as u32;

/// Opens the endpoint. Also returns the configuration for outgoing connections, and the socket.
pub(crate) async fn open(
    listen: &str,
    node: NodeId,
    tls: &NodeTls,
    limits: &TransportLimits,
    timing: &LinkTiming,
) -> Result<(Endpoint, ClientConfig, Arc<runtime::Socket>), TransportError> {
    let address = resolve(listen).await?;
    let bind_error = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => TransportError::AddressInUse { address: listen.to_owned() },
        _ => TransportError::Bind { address: listen.to_owned(), source },
    };
    let (server, client) = configs(node, tls, limits, timing)?;
    let socket = open_socket(address, limits.socket_buffer_bytes).and_then(runtime::Socket::new).map_err(bind_error)?;
    let endpoint =
        Endpoint::new_with_abstract_socket(endpoint_config(), Some(server), socket.clone(), Arc::new(QuicRuntime));
    let endpoint = endpoint.map_err(bind_error)?;
    Ok((endpoint, client, socket))
}

/// Returns the settings that all connections of the endpoint share.
pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = datagram_size::endpoint_config();
    // quinn's default ids have only 24 random bits, and quinn does not check that the id in a Retry packet is unused.
    // If another connection has that id, it receives the dialer's packets, and the dial gets no response. With 256 open
    // connections, that would happen to one in 13,000 dials; see `findings/quinn-retry-reuses-connection-id.sh`.
    config.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(CONNECTION_ID_BYTES)));
    config
}

/// Returns the configurations for incoming and for outgoing connections.
pub(crate) fn configs(
    node: NodeId,
    tls: &NodeTls,
    limits: &TransportLimits,
    timing: &LinkTiming,
) -> Result<(ServerConfig, ClientConfig), TransportError> {
    let mut accepting = transport_config(limits, timing);
    // The other side is known only after the handshake. So every connection starts with a small window, which
    // [`apply_peer_limits`] enlarges.
    accepting.receive_window(VarInt::from_u32(HELLO_WINDOW_BYTES));
    let mut server = ServerConfig::with_crypto(Arc::new(tls.server_config(node)?));
    server.transport_config(Arc::new(accepting)).max_incoming(BACKLOG);
    let mut client = ClientConfig::new(Arc::new(tls.client_config()?));
    client.transport_config(Arc::new(transport_config(limits, timing)));
    Ok((server, client))
}

async fn resolve(listen: &str) -> Result<SocketAddr, TransportError> {
    let invalid = |reason: String| TransportError::Address { address: listen.to_owned(), reason };
    let mut found = tokio::net::lookup_host(listen).await.map_err(|error| invalid(error.to_string()))?;
    found.next().ok_or_else(|| invalid("it resolves to no address".to_owned()))
}

fn open_socket(address: SocketAddr, buffer_bytes: usize) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // The kernel may grant less, which only reduces performance.
    let _ = socket.set_recv_buffer_size(buffer_bytes);
    let _ = socket.set_send_buffer_size(buffer_bytes);
    socket.bind(&address.into())?;
    debug!(receive = socket.recv_buffer_size().ok(), send = socket.send_buffer_size().ok(), "socket buffer bytes");
    Ok(socket.into())
}

/// Returns a connection window that covers all streams of all lanes. If it were smaller, a full stream that is not read
/// could block the other streams.
fn lanes_window(limits: &TransportLimits) -> VarInt {
    VarInt::from_u32(limits.stream_window_bytes.saturating_mul(STREAMS_MAX + 1).min(1 << 30))
}

/// Applies a peer's limits to an accepted connection.
pub(crate) fn apply_peer_limits(connection: &Connection, limits: &TransportLimits) {
    connection.set_receive_window(lanes_window(limits));
}

fn transport_config(limits: &TransportLimits, timing: &LinkTiming) -> TransportConfig {
    let streams: usize = Lane::ALL.iter().map(|lane| limits.streams(*lane)).sum();
    let window = limits.stream_window_bytes;
    let mut cubic = CubicConfig::default();
    cubic.initial_window(INITIAL_WINDOW_BYTES);
    let mut ack_frequency = AckFrequencyConfig::default();
    ack_frequency
        .ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX))
        .max_ack_delay(Some(ACK_DELAY_MAX))
        .reordering_threshold(VarInt::from_u32(1));
    let mut config = TransportConfig::default();
    config
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .stream_receive_window(VarInt::from_u32(window))
        .receive_window(lanes_window(limits))
        .send_window(u64::from(window) * (streams as u64 + 1))
        .keep_alive_interval(Some(timing.keep_alive_interval))
        .max_idle_timeout(IdleTimeout::try_from(timing.idle_timeout).ok())
        .initial_rtt(timing.initial_rtt)
        .packet_threshold(u32::MAX)
        .time_threshold(LOSS_ROUND_TRIPS)
        .mtu_discovery_config(Some(datagram_size::discovery_config()))
        .ack_frequency_config(Some(ack_frequency))
        .congestion_controller_factory(Arc::new(cubic))
        .datagram_receive_buffer_size(None);
    config
}
