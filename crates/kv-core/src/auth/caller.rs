//! What a connection proves about the sender of a request.

use std::net::IpAddr;

use transport_quic::CertificateName;

/// The other end of a connection. The HTTP server puts it in the extensions of each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The sender's address. It is never an IPv4 address that is mapped to IPv6.
    pub address: IpAddr,
    /// The name in its certificate, if TLS has verified one and it belongs to this cluster.
    pub certificate: Option<CertificateName>,
    /// Whether the connection uses TLS. Plain HTTP is served only on loopback or with `--insecure`.
    pub is_encrypted: bool,
}
