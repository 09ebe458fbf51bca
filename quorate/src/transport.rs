//! The QUIC transport between nodes, and the certificates with which they identify each other.

pub use transport_quic::{
    Authority, CertificateName, CertificateRole, NodePem, NodeTls, QuicTransport, TransportError, TransportLimits,
};
