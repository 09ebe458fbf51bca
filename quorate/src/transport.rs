//! The transports between nodes, and the certificates with which nodes identify each other on QUIC.

pub use consensus_api::{Incoming, Lane, Transport};
pub use memory::{MemoryNetwork, MemoryTransport};
#[cfg(feature = "quic")]
pub use transport_quic::{
    Authority, CertificateName, CertificateRole, NodePem, NodeTls, QuicTransport, TransportError, TransportLimits,
};

pub use crate::node::Network;
