//! The configuration of a transport.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{AgreedOptions, ClusterId, EngineName, Lane, NodeId, SnapshotId, StoreId, WriteQuorum};

use crate::tls::NodeTls;

/// The settings that [`QuicTransport::bind`](crate::QuicTransport::bind) takes.
#[derive(Debug)]
pub struct TransportConfig {
    /// This node's id. It must match the id in the certificate, unless that is a host certificate.
    pub node: NodeId,
    /// This node's store. The membership lists it with the node.
    pub store: StoreId,
    /// The snapshot that the data directory was restored from, if any. Founders of a cluster must agree on it.
    pub restored_from: Option<SnapshotId>,
    /// The write quorum that this node wants for a new cluster. Founders must agree on it.
    pub write_quorum: WriteQuorum,
    /// The engine options that this node wants for a new cluster. Founders must agree on them.
    pub options: AgreedOptions,
    /// This node's cluster; `None` until it was bootstrapped or joined.
    pub cluster: Option<ClusterId>,
    /// The name of this node's engine. Peers with another engine are rejected.
    pub engine: EngineName,
    /// The addresses of other nodes, as `host:port`, which are dialed until there is a membership. Afterwards an
    /// address here overrides a member's listed address, because this node may need a different route than the others.
    /// The override holds only while the member's address and store are as in the first membership; later the address
    /// is tried after the listed address. Nodes that are not members are ignored.
    pub bootstrap_addresses: BTreeMap<NodeId, String>,
    /// The listening address, as `host:port`. Port 0 picks any free port.
    pub listen: String,
    /// The address at which peers reach this node, as `host:port`. `None` advertises the listening address.
    pub advertise: Option<String>,
    /// The address at which this node serves clients, in any format without spaces, of at most
    /// [`SERVICE_ADDRESS_BYTES_MAX`](crate::SERVICE_ADDRESS_BYTES_MAX) bytes. The transport only passes it on to the
    /// peers: see [`QuicTransport::service_address`](crate::QuicTransport::service_address).
    pub service_address: Option<String>,
    /// This node's certificate and key, and the authorities that it trusts.
    pub tls: NodeTls,
    /// The bounds on messages, queues and connections.
    pub limits: TransportLimits,
    /// The timeouts and the reconnect backoff.
    pub timing: LinkTiming,
}

/// The maximum of [`TransportLimits::replication_streams`]. Every node accepts this many, however many it uses itself.
pub const REPLICATION_STREAMS_MAX: usize = 16;

/// The bounds on a transport's messages, queues and flow-control windows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransportLimits {
    /// The maximum size of a message. It must be the same on every node: the connection to a peer that sends a larger
    /// message is closed.
    pub frame_bytes_max: usize,
    /// The size of each peer's queue for each lane that carries commands (replication, requests and catch-up).
    pub command_queue_bytes_max: usize,
    /// The size of each peer's queue for each other lane.
    pub other_queue_bytes_max: usize,
    /// The size of the receive queue of each lane. If it is full, flow control slows the senders down.
    pub inbox_bytes_max: usize,
    /// The number of streams per peer for the replication lane, which take its messages in turn. Clamped to 1 to
    /// [`REPLICATION_STREAMS_MAX`]. With one stream messages arrive in order. With several a lost packet delays only
    /// the messages on its own stream, which helps engines whose entries do not depend on each other.
    pub replication_streams: usize,
    /// The flow-control window of a stream. It should exceed the bandwidth-delay product.
    pub stream_window_bytes: u32,
    /// The requested size of the kernel's socket buffers. Small buffers lose packets under load.
    pub socket_buffer_bytes: usize,
}

impl Default for TransportLimits {
    fn default() -> TransportLimits {
        TransportLimits {
            frame_bytes_max: 8 << 20,
            command_queue_bytes_max: 32 << 20,
            other_queue_bytes_max: 4 << 20,
            inbox_bytes_max: 16 << 20,
            replication_streams: 1,
            stream_window_bytes: 8 << 20,
            socket_buffer_bytes: 4 << 20,
        }
    }
}

impl TransportLimits {
    /// Returns these settings as `change` alters them. Use it in place of a struct expression, since later versions may
    /// add fields.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut TransportLimits)) -> TransportLimits {
        change(&mut self);
        self
    }

    pub(crate) fn streams(&self, lane: Lane) -> usize {
        match lane {
            Lane::Replication => self.replication_streams.clamp(1, REPLICATION_STREAMS_MAX),
            Lane::Control | Lane::Requests | Lane::CatchUp | Lane::Bulk => 1,
        }
    }

    pub(crate) fn queue_bytes_max(&self, lane: Lane) -> usize {
        match lane {
            Lane::Replication | Lane::Requests | Lane::CatchUp => self.command_queue_bytes_max,
            Lane::Control | Lane::Bulk => self.other_queue_bytes_max,
        }
    }
}

/// The timeouts of a transport. They are short because a failover depends on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkTiming {
    /// How long a connection may be idle before a keep-alive packet is sent. Keep it well below `idle_timeout`.
    pub keep_alive_interval: Duration,
    /// How long a connection may receive nothing before it is closed (RFC 9000 §10.1).
    pub idle_timeout: Duration,
    /// The assumed round trip before the first measurement. Determines when a lost first packet is sent again.
    pub initial_rtt: Duration,
    /// The time limit for the TLS handshake, and separately for the exchange of hellos.
    pub handshake_timeout: Duration,
    /// The delay before a peer is dialed again after the first failure.
    pub redial_min: Duration,
    /// The maximum redial delay. The delay doubles with each failure.
    pub redial_max: Duration,
}

impl LinkTiming {
    /// Returns the timing for nodes with this election timeout, which exceeds the round trip of their network. The idle
    /// and handshake timeouts are two election timeouts, but at least their default of 1.5 s, and at most 10 s.
    pub fn for_election_timeout(election_timeout: Duration) -> LinkTiming {
        const TIMEOUT_MAX: Duration = Duration::from_secs(10);
        let default = LinkTiming::default();
        let timeout = election_timeout.saturating_mul(2).clamp(default.idle_timeout, TIMEOUT_MAX);
        LinkTiming { idle_timeout: timeout, handshake_timeout: timeout, ..default }
    }
}

impl Default for LinkTiming {
    fn default() -> LinkTiming {
        LinkTiming {
            keep_alive_interval: Duration::from_millis(150),
            idle_timeout: Duration::from_millis(1500),
            initial_rtt: Duration::from_millis(5),
            handshake_timeout: Duration::from_millis(1500),
            redial_min: Duration::from_millis(20),
            redial_max: Duration::from_millis(500),
        }
    }
}
