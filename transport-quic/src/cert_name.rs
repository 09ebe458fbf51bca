//! The name in a certificate: one DNS name among its subject alternative names.
//!
//! ```text
//!   node-3.orders.quorate        node 3 of the cluster named "orders"
//!   client-ada.orders.quorate    the client "ada" of the same cluster
//! ```
//!
//! Both sides of a connection read this name from the other's verified certificate.

use std::fmt;
use std::str::FromStr;

use consensus_api::NodeId;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use x509_parser::extensions::GeneralName;

use crate::error::TransportError;

const SUFFIX: &str = ".quorate";
/// The maximum length of a DNS label (RFC 1035 §2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// The holder of a certificate within its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateRole {
    /// A node, named `node-<id>`. It may connect as a peer or as a client.
    Node(NodeId),
    /// A client, named `client-<name>`. It cannot connect as a peer.
    Client(String),
}

/// The identity that a certificate proves, written as a DNS name such as `node-3.orders.quorate`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateName {
    role: CertificateRole,
    cluster: String,
}

/// The reason why a certificate does not identify its holder. Its text continues a sentence about the certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateNameError {
    /// The certificate cannot be parsed.
    #[error("it is not an X.509 certificate")]
    Unreadable,
    /// None of the certificate's names has the required format.
    #[error("it contains no name of the form node-<id>.<cluster>{SUFFIX}")]
    NoName,
    /// The certificate has at least these two names in the required format.
    #[error("it contains both {0} and {1}")]
    SeveralNames(CertificateName, CertificateName),
}

impl CertificateName {
    /// Creates the name of a node.
    ///
    /// # Errors
    /// Fails if `cluster` is not a lower-case DNS label.
    pub fn node(node: NodeId, cluster: &str) -> Result<CertificateName, TransportError> {
        check_label(cluster)?;
        Ok(CertificateName { role: CertificateRole::Node(node), cluster: cluster.to_owned() })
    }

    /// Creates the name of a client.
    ///
    /// # Errors
    /// Fails if `client-<name>` or `cluster` is not a lower-case DNS label.
    pub fn client(name: &str, cluster: &str) -> Result<CertificateName, TransportError> {
        check_label(&format!("client-{name}"))?;
        check_label(cluster)?;
        Ok(CertificateName { role: CertificateRole::Client(name.to_owned()), cluster: cluster.to_owned() })
    }

    /// Reads the name from a DER certificate, without verifying the certificate.
    ///
    /// # Errors
    /// Fails unless the certificate parses and contains exactly one name in this format; with several, its holder would
    /// be ambiguous.
    pub fn of_certificate(der: &[u8]) -> Result<CertificateName, CertificateNameError> {
        let (_, certificate) =
            x509_parser::parse_x509_certificate(der).map_err(|_| CertificateNameError::Unreadable)?;
        let names = certificate.subject_alternative_name().map_err(|_| CertificateNameError::Unreadable)?;
        let mut valid_names =
            names.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
                GeneralName::DNSName(name) => name.parse::<CertificateName>().ok(),
                _ => None,
            });
        match (valid_names.next(), valid_names.next()) {
            (Some(name), None) => Ok(name),
            (None, _) => Err(CertificateNameError::NoName),
            (Some(first), Some(second)) => Err(CertificateNameError::SeveralNames(first, second)),
        }
    }

    /// Returns which node or client holds the certificate.
    pub fn role(&self) -> &CertificateRole {
        &self.role
    }

    /// Returns the cluster's name, a DNS label.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.role {
            CertificateRole::Node(node) => write!(f, "node-{node}.{}{SUFFIX}", self.cluster),
            CertificateRole::Client(name) => write!(f, "client-{name}.{}{SUFFIX}", self.cluster),
        }
    }
}

/// Encodes the name as text. Decoding validates the text, because a peer's name may be logged.
impl Serialize for CertificateName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for CertificateName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CertificateName, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(|_| Error::custom("invalid certificate name"))
    }
}

impl FromStr for CertificateName {
    type Err = TransportError;

    fn from_str(text: &str) -> Result<CertificateName, TransportError> {
        let invalid = |reason| TransportError::Name { name: text.to_owned(), reason };
        let rest = text.strip_suffix(SUFFIX).ok_or(invalid("it does not end in .quorate"))?;
        let (owner, cluster) = rest.split_once('.').ok_or(invalid("it contains no cluster name"))?;
        if let Some(id) = owner.strip_prefix("node-") {
            let id: u64 = id.parse().map_err(|_| invalid("the node id is not a number"))?;
            if id == 0 || owner != format!("node-{id}") {
                return Err(invalid("the node id must be positive, without leading zeros"));
            }
            return CertificateName::node(NodeId(id), cluster);
        }
        let client = owner.strip_prefix("client-").ok_or(invalid("it starts with neither node- nor client-"))?;
        CertificateName::client(client, cluster)
    }
}

/// Checks a DNS label. Only lower case is allowed, because DNS names are case-insensitive and these names are compared
/// exactly.
fn check_label(label: &str) -> Result<(), TransportError> {
    let invalid = |reason| Err(TransportError::Name { name: label.to_owned(), reason });
    if label.is_empty() || label.len() > LABEL_BYTES_MAX {
        return invalid("it must have 1 to 63 characters");
    }
    if !label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') {
        return invalid("only a-z, 0-9 and - are allowed");
    }
    if label.starts_with('-') || label.ends_with('-') {
        return invalid("it must not begin or end with -");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn names_are_parsed_and_printed() {
        for text in ["node-3.orders.quorate", "client-ada.dev.quorate"] {
            assert_eq!(text.parse::<CertificateName>().expect("a name").to_string(), text);
        }
    }

    #[test]
    fn malformed_names_are_rejected() {
        for text in
            ["node-0.a.quorate", "node-03.a.quorate", "node-+3.a.quorate", "node-3.quorate", "node-3.a.b.quorate"]
        {
            assert!(text.parse::<CertificateName>().is_err(), "{text} was accepted");
        }
        assert!("peer-3.a.quorate".parse::<CertificateName>().is_err());
        assert!(CertificateName::node(NodeId(1), "Orders").is_err());
    }
}
