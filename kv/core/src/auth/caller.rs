//! What a connection proves about the sender of a request.

use std::net::IpAddr;

use transport_quic::CertificateHolder;

/// The API that a port serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Api {
    /// The HTTP API, over HTTP/1.1.
    #[default]
    Http,
    /// etcd's API, over HTTP/2 or HTTP/1.1.
    Etcd,
    /// The native protocol.
    Native,
}

/// The client of a connection. The HTTP server puts this value in the extensions of each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The client's address. An IPv4-mapped IPv6 address is converted to IPv4.
    pub address: IpAddr,
    /// The client's port, which tells the connections of one address apart.
    pub port: u16,
    /// The API of the port that has accepted the connection.
    pub api: Api,
    /// The holder of the client's certificate, if TLS has verified a certificate that names no other cluster.
    pub certificate: Option<CertificateHolder>,
    /// Whether the connection uses TLS. Plain HTTP is served only on loopback or with `--insecure`.
    pub is_encrypted: bool,
}
