//! Reads the holder, the hosts and the expiry from a certificate.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::cert_name::CertificateName;

/// The names in a certificate, which a renewal keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The node or client that holds the certificate, and its cluster.
    pub name: CertificateName,
    /// The other DNS names and IP addresses. Browsers and curl compare them with the URL.
    pub hosts: Vec<String>,
}

impl CertificateInfo {
    pub(crate) fn of_certificate(der: &[u8]) -> Result<CertificateInfo, String> {
        let name = CertificateName::of_certificate(der).map_err(|error| error.to_string())?;
        let (_, certificate) = parse_x509_certificate(der).map_err(|error| error.to_string())?;
        let hosts = hosts_of(&certificate).into_iter();
        let holder = name.to_string();
        Ok(CertificateInfo { name, hosts: hosts.filter(|host| *host != holder).collect() })
    }
}

/// Returns the DNS names and IP addresses among a certificate's subject alternative names.
pub(crate) fn hosts_of(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().unwrap_or_default();
    names.iter().flat_map(|extension| &extension.value.general_names).filter_map(host).collect()
}

pub(crate) fn common_name_of(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    Some(certificate.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Returns the last second of a certificate's validity as Unix time, or zero if the certificate cannot be parsed.
pub(crate) fn expires_unix_s(der: &[u8]) -> u64 {
    let end = parse_x509_certificate(der).map_or(0, |(_, certificate)| certificate.validity().not_after.timestamp());
    u64::try_from(end).unwrap_or(0)
}
