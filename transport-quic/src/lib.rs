//! A [`Transport`](consensus_api::Transport) over QUIC with mutual TLS.
//!
//! ```no_run
//! use consensus_api::{ClusterId, EngineName, Lane, NodeId, StoreId, Transport};
//! use transport_quic::{LinkTiming, QuicTransport, TransportConfig, TransportLimits, dev_certs};
//!
//! # async fn example() -> Result<(), transport_quic::TransportError> {
//! let transport = QuicTransport::bind(TransportConfig {
//!     node: NodeId(1),
//!     store: StoreId(11),
//!     restored_from: None,
//!     write_quorum: Default::default(),
//!     options: Default::default(),
//!     cluster: Some(ClusterId(7)),
//!     engine: EngineName::new("fixed"),
//!     bootstrap_addresses: [(NodeId(2), "127.0.0.1:7002".to_owned())].into(),
//!     listen: "127.0.0.1:7001".to_owned(),
//!     advertise: None,
//!     service_address: None,
//!     tls: dev_certs::node_tls(NodeId(1), None)?,
//!     limits: TransportLimits::default(),
//!     timing: LinkTiming::default(),
//! })
//! .await?;
//! transport.send(NodeId(2), Lane::Control, "hello".into());
//! let mut batch = Vec::new();
//! transport.receive(&mut batch).await;
//! # Ok(())
//! # }
//! ```
//!
//! ```text
//!   send ──▶ peer table ──▶ peer: lanes ══ one stream per lane ══▶ incoming ──▶ inbox ──▶ receive
//!                             │                                       │
//!                             └── dials, sends hello ◀──────────▶ checks hello against the peer policy
//! ```
//!
//! Each node dials every other node. It sends on the connections that it dialed and receives on the connections that it
//! accepted. A certificate proves the node id and the cluster's name ([`CertificateName`]), or else the node's host
//! ([`CertificateHolder`]). A hello contains the node's engine, cluster, store and boot count; if a node rejects the
//! hello, both nodes report the reason ([`HandshakeRejection`]). Until a node belongs to a cluster it exchanges no
//! messages. The founders learn each other's stores from the hellos ([`QuicTransport::founders`]).
//!
//! A failure of a peer is never an error of the transport: messages are lost, and [`QuicTransport::rejections`] reports
//! known reasons.

#![warn(missing_docs)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_macros))]

mod address_limit;
#[allow(clippy::disallowed_methods)] // Called by commands.
mod ca;
mod cert_info;
mod cert_name;
#[cfg(target_os = "linux")]
mod closed_ports;
mod cluster_version;
mod config;
mod counters;
mod crash_hints;
mod datagram_size;
#[allow(clippy::disallowed_methods)] // Called before the start.
pub mod dev_certs;
mod endpoint;
mod error;
mod frame;
mod handshake;
mod handshake_rejection;
mod hello;
mod holder;
mod host_certificate;
mod inbox;
mod incoming;
mod link;
#[allow(clippy::disallowed_methods)] // Files are read before the start, or on a thread that may wait.
mod node_files;
mod peer_tls;
mod peers;
mod rejections;
mod runtime;
mod signature;
#[cfg(feature = "testing")]
pub mod testing;
#[allow(clippy::disallowed_methods)] // Files are read before the start, or on a thread that may wait.
mod tls;
mod transport;
mod zone;

#[cfg(test)]
mod tests;

pub use ca::{Authority, CA_VALID_DAYS};
pub use cert_info::CertificateInfo;
pub use cert_name::{CertificateName, CertificateNameError, CertificateRole};
pub use cluster_version::CLUSTER_VERSION;
pub use config::{LinkTiming, REPLICATION_STREAMS_MAX, TransportConfig, TransportLimits};
pub use counters::{LaneCounts, TransportCounts, WireCounts};
pub use error::TransportError;
pub use frame::PROTOCOL_VERSION;
pub use handshake_rejection::HandshakeRejection;
pub use hello::SERVICE_ADDRESS_BYTES_MAX;
pub use holder::CertificateHolder;
pub use host_certificate::HostCertificateError;
pub use incoming::{CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX};
pub use node_files::NodeFiles;
pub use peers::context::Founder;
pub use rejections::{Rejection, RejectionCause};
pub use signature::NodeSignature;
pub use tls::{NodePem, NodeTls};
pub use transport::{PeerStatus, QuicTransport};
pub use zone::with_numeric_zone;
