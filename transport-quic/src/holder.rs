//! Decides who holds a certificate that TLS has verified.
//!
//! | the certificate                                          | as a peer                   | as a client      |
//! | -------------------------------------------------------- | --------------------------- | ---------------- |
//! | has a [`CertificateName`] of this cluster                | only the node that it names | the named holder |
//! | has a name of another cluster, or several names          | rejected                    | ignored          |
//! | is a host certificate for this node's or a member's host | any node at its hosts       | a node           |
//! | is a host certificate for other hosts only               | see below                   | its common name  |
//! | is any other certificate                                 | rejected                    | its common name  |
//!
//! An authority may also sign for hosts that have nothing to do with the cluster, so a host certificate alone does not
//! make a node. But a node with an outdated membership must accept a leader that has joined since. A node's name or a
//! shared wildcard identifies such a leader. If each host has its own certificate, nothing does, so such a node accepts
//! an unknown host if the connection comes from that host, as etcd does.

use std::net::IpAddr;

use consensus_api::NodeId;
use rustls_pki_types::CertificateDer;

use crate::cert_info::common_name_of;
use crate::cert_name::{CertificateName, CertificateNameError, CertificateRole};
use crate::dev_certs::is_loopback;
use crate::handshake_rejection::HandshakeRejection;
use crate::host_certificate::{HostCertificate, HostCertificateError, is_at};
use crate::tls::NodeTls;

/// The holder of a verified certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateHolder {
    /// The node or client of this cluster that the certificate names.
    Named(CertificateName),
    /// A node with a host certificate. The text is the certificate's first host.
    Host(String),
    /// A client whose certificate has no [`CertificateName`], with the certificate's common name if it has one.
    Other(Option<String>),
}

impl CertificateHolder {
    /// Returns whether the holder is a node.
    pub fn is_node(&self) -> bool {
        match self {
            CertificateHolder::Named(name) => matches!(name.role(), CertificateRole::Node(_)),
            CertificateHolder::Host(_) => true,
            CertificateHolder::Other(_) => false,
        }
    }
}

impl From<CertificateName> for CertificateHolder {
    fn from(name: CertificateName) -> CertificateHolder {
        CertificateHolder::Named(name)
    }
}

impl NodeTls {
    /// Returns the holder of a verified certificate, or `None` if the certificate names another cluster or several
    /// holders. `members` are the [addresses of the other members](crate::QuicTransport::member_addresses).
    pub fn holder_of(&self, der: &CertificateDer<'_>, members: &[String]) -> Option<CertificateHolder> {
        match CertificateName::of_certificate(der) {
            Ok(name) => self.is_own_cluster(&name).then_some(CertificateHolder::Named(name)),
            Err(CertificateNameError::NoName) => Some(match HostCertificate::parse(der) {
                Ok(mut host) if self.is_cluster_host(&host, members) => CertificateHolder::Host(host.hosts.remove(0)),
                _ => CertificateHolder::Other(common_name_of(der)),
            }),
            Err(_) => None,
        }
    }

    /// Checks that a verified certificate is the certificate of `node`, which has one of these `addresses`. Returns the
    /// certificate if it is a host certificate.
    pub(crate) fn check_peer<'a>(
        &self,
        der: &'a CertificateDer<'a>,
        node: NodeId,
        addresses: &[String],
    ) -> Result<Option<HostCertificate<'a>>, HandshakeRejection> {
        match CertificateName::of_certificate(der) {
            Ok(name) if self.is_own_cluster(&name) && *name.role() == CertificateRole::Node(node) => Ok(None),
            Err(CertificateNameError::NoName) => {
                let host = HostCertificate::parse(der).map_err(HandshakeRejection::NoHostCertificate)?;
                let is_covered = addresses.iter().any(|address| host.covers(address));
                let other_host = HandshakeRejection::NoHostCertificate(HostCertificateError::OtherHost);
                if is_covered { Ok(Some(host)) } else { Err(other_host) }
            }
            name => Err(HandshakeRejection::WrongCertificate { claimed: node, certificate: name.ok() }),
        }
    }

    /// Checks that a peer with this host certificate may belong to the cluster. The peer advertises `address`, and has
    /// dialed from `source`.
    pub(crate) async fn check_peer_host(
        &self,
        host: &HostCertificate<'_>,
        address: &str,
        source: IpAddr,
        members: &[String],
    ) -> Result<(), HandshakeRejection> {
        let is_per_host = self.name().is_none() && !self.hosts().iter().any(|host| host.starts_with("*."));
        let is_accepted = self.is_cluster_host(host, members) || (is_per_host && is_at(address, source).await);
        if is_accepted { Ok(()) } else { Err(HandshakeRejection::UnknownHost) }
    }

    /// Returns whether the name is of this node's cluster. A node with a host certificate does not know its cluster's
    /// name, and accepts every name that its authority has signed.
    pub(crate) fn is_own_cluster(&self, name: &CertificateName) -> bool {
        self.name().is_none_or(|own| own.cluster() == name.cluster())
    }

    fn is_cluster_host(&self, host: &HostCertificate<'_>, members: &[String]) -> bool {
        // Most certificates include loopback, so it does not count as the address of a tunnel to another machine.
        let is_local = self.address.as_deref().is_none_or(is_loopback);
        let members = members.iter().filter(|address| is_local || !is_loopback(address));
        self.trusts_every_host || self.address.iter().chain(members).any(|address| host.covers(address))
    }
}
