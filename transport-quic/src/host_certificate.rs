//! Host certificates: certificates of nodes that have no [`CertificateName`](crate::CertificateName), as other
//! authorities issue them. Such a certificate proves a host instead of a node id, so several nodes can share it.

use std::net::IpAddr;

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use x509_parser::parse_x509_certificate;

use crate::cert_info::hosts_of;

/// The reason why a certificate without a node's name is not a node's host certificate. Its text continues a sentence
/// about the certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum HostCertificateError {
    /// The certificate is only for clients, or only for servers.
    #[error("its extended key usages do not include both serverAuth and clientAuth")]
    Usage,
    /// The certificate has at most a common name, which TLS does not compare with hosts.
    #[error("it has no DNS name or IP address among its subject alternative names")]
    NoHosts,
    /// The certificate is for other hosts.
    #[error("its subject alternative names do not include the host of the node's address")]
    OtherHost,
}

/// A certificate that names hosts, and is usable by both servers and clients.
pub(crate) struct HostCertificate<'a> {
    der: &'a CertificateDer<'a>,
    /// Never empty.
    pub(crate) hosts: Vec<String>,
}

impl<'a> HostCertificate<'a> {
    /// Checks the form of a certificate, without verifying the certificate.
    pub(crate) fn parse(der: &'a CertificateDer<'a>) -> Result<HostCertificate<'a>, HostCertificateError> {
        let (_, certificate) = parse_x509_certificate(der).map_err(|_| HostCertificateError::NoHosts)?;
        match certificate.extended_key_usage() {
            // Without the extension, a certificate has every usage (RFC 5280 §4.2.1.12).
            Ok(None) => {}
            Ok(Some(usages)) if usages.value.server_auth && usages.value.client_auth => {}
            _ => return Err(HostCertificateError::Usage),
        }
        let hosts = hosts_of(&certificate);
        if hosts.is_empty() { Err(HostCertificateError::NoHosts) } else { Ok(HostCertificate { der, hosts }) }
    }

    /// Returns whether the certificate is valid for the host of `address`, which is `host:port`.
    pub(crate) fn covers(&self, address: &str) -> bool {
        let (Ok(certificate), Ok(host)) =
            (ParsedCertificate::try_from(self.der), ServerName::try_from(host_of(address)))
        else {
            return false;
        };
        verify_server_name(&certificate, &host).is_ok()
    }
}

/// Returns the host of `host:port`. An IPv6 address loses its brackets and its zone.
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// Returns whether the host of `address` is `ip`, or resolves to it.
pub(crate) async fn is_at(address: &str, ip: IpAddr) -> bool {
    let found = tokio::net::lookup_host(address).await;
    found.is_ok_and(|mut found| found.any(|found| found.ip().to_canonical() == ip.to_canonical()))
}
