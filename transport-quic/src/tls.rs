//! A node's certificates, and the TLS configurations of dialers and acceptors.
//!
//! ```text
//!   ca.pem     trusted CA ────┐
//!   node.pem   certificate ───┼──▶ NodeTls ──▶ dialer: TLS 1.3, verifies the peer's certificate with the CA
//!   node.key   private key ───┘           └──▶ acceptor: TLS 1.3, verifies a certificate with the same CA
//! ```
//!
//! TLS itself accepts a client without a certificate, because the client may have a password or a token. A peer without
//! a certificate is rejected right after the TLS handshake.
//!
//! Session resumption and early data are disabled: a resumed session could outlive a change of certificates, and early
//! data can be replayed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use consensus_api::NodeId;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use crate::cert_info::{CertificateInfo, expires_unix_s};
use crate::cert_name::{CertificateName, CertificateNameError};
use crate::error::TransportError;
use crate::host_certificate::{HostCertificate, host_of};
use crate::node_files::NodeFiles;
use crate::peer_tls::{ChainVerifier, OnlyAsNode};

/// The ALPN protocol of peers.
pub(crate) const PEER_ALPN: &[u8] = b"quorate-peer/1";
pub(crate) const CA_FILE: &str = "ca.pem";
pub(crate) const NODE_FILE: &str = "node.pem";
pub(crate) const KEY_FILE: &str = "node.key";
pub(crate) const CLIENT_FILE: &str = "client.pem";
pub(crate) const CLIENT_KEY_FILE: &str = "client.key";

/// The contents of a node's [files](NodeFiles).
#[derive(Clone, PartialEq, Eq)]
pub struct NodePem {
    /// The contents of `ca.pem`: one or more trusted authorities.
    pub ca: Vec<u8>,
    /// The contents of `node.pem`: the node's certificate, followed by any intermediate certificates.
    pub certificate: Vec<u8>,
    /// The contents of `node.key`: the private key.
    pub key: Vec<u8>,
}

impl NodePem {
    /// Reads the three files from `dir`. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn read(dir: &Path) -> Result<NodePem, TransportError> {
        let NodeFiles { ca, certificate, key } = NodeFiles::in_dir(dir);
        Ok(NodePem { ca: read(&ca)?, certificate: read(&certificate)?, key: read(&key)? })
    }
}

/// A node's parsed certificate chain, private key and trusted authorities.
#[derive(Clone)]
pub struct NodeTls {
    roots: Arc<RootCertStore>,
    /// Never empty.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: Arc<PrivateKeyDer<'static>>,
    /// `None` in a host certificate.
    name: Option<CertificateName>,
    hosts: Vec<String>,
    /// The node's advertised address, once it is known.
    pub(crate) address: Option<String>,
    /// Whether every host certificate counts as a node's, because anyone can use the authority.
    pub(crate) trusts_every_host: bool,
    expires_unix_s: u64,
    pem: NodePem,
}

impl NodeTls {
    /// Reads the node's [files](NodeFiles) from `dir`. The error names the file that is missing or unusable.
    pub fn from_dir(dir: &Path) -> Result<NodeTls, TransportError> {
        NodeTls::from_pem(dir, NodePem::read(dir)?)
    }

    /// Parses the contents of the three files. `dir` is only used in error messages.
    pub fn from_pem(dir: &Path, pem: NodePem) -> Result<NodeTls, TransportError> {
        let NodePem { ca, certificate: node, key } = &pem;
        let mut roots = RootCertStore::empty();
        let unusable = |file: fn(NodeFiles) -> PathBuf, expected, reason: String| TransportError::Content {
            path: file(NodeFiles::in_dir(dir)),
            expected,
            reason,
        };
        let authorities = certificates(ca).map_err(|reason| unusable(|files| files.ca, "certificate", reason))?;
        for certificate in &authorities {
            let reason = "it is not an X.509 certificate";
            roots.add(certificate.clone()).map_err(|_| unusable(|files| files.ca, "CA certificate", reason.into()))?;
        }
        let chain = certificates(node).map_err(|reason| unusable(|files| files.certificate, "certificate", reason))?;
        let (name, hosts) =
            names_of(&chain[0]).map_err(|reason| unusable(|files| files.certificate, "node certificate", reason))?;
        let key = input::pem::private_key(key)
            .map_err(|error| unusable(|files| files.key, "private key", error.to_string()))?;
        let (roots, key, expires_unix_s) =
            (Arc::new(roots), Arc::new(key), verified_until_unix_s(&chain, &authorities));
        Ok(NodeTls { roots, chain, key, name, hosts, address: None, trusts_every_host: false, expires_unix_s, pem })
    }

    /// Returns these certificates for a node that advertises `address`, which is `host:port`.
    ///
    /// # Errors
    /// Fails if the certificate is a host certificate that is not valid for the host of `address`.
    pub fn advertising(self, address: &str) -> Result<NodeTls, TransportError> {
        if self.name.is_none() && !HostCertificate::parse(&self.chain[0]).is_ok_and(|host| host.covers(address)) {
            return Err(TransportError::OtherHost { host: host_of(address).to_owned(), found: self.hosts });
        }
        Ok(NodeTls { address: Some(address.to_owned()), ..self })
    }

    /// Returns the name in the node's certificate, or `None` if the certificate is a host certificate.
    pub fn name(&self) -> Option<&CertificateName> {
        self.name.as_ref()
    }

    /// Returns the certificate's other DNS names and IP addresses; see [`CertificateInfo::hosts`].
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Returns when the certificate chain expires, or when the CA that signed it expires if that is earlier.
    pub fn expires_unix_s(&self) -> u64 {
        self.expires_unix_s
    }

    /// Returns the file contents that were parsed, including the private key.
    pub fn pem(&self) -> &NodePem {
        &self.pem
    }

    /// Returns these certificates as the successor of `current` in a running node.
    ///
    /// # Errors
    /// Fails if this certificate has another name, is not valid now or for the node's address, or was not signed by one
    /// of its trusted authorities.
    pub fn replacing(self, current: &NodeTls) -> Result<NodeTls, TransportError> {
        if self.name != current.name {
            let holder = |tls: &NodeTls| tls.name().map_or_else(|| tls.hosts.join(", "), CertificateName::to_string);
            return Err(TransportError::NameChanged { expected: holder(current), found: holder(&self) });
        }
        let verified = self.verifier()?.verify_client_cert(&self.chain[0], &self.chain[1..], UnixTime::now());
        verified.map_err(TransportError::Untrusted)?;
        match &current.address {
            Some(address) => self.advertising(address),
            None => Ok(self),
        }
    }

    /// Returns whether a trusted authority has signed `chain`, even if the chain has expired. A connection must end once this
    /// is false for the certificates that opened it.
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((own, intermediates)) = chain.split_first() else { return false };
        let time = UnixTime::since_unix_epoch(Duration::from_secs(last_second_unix_s(chain)));
        self.verifier().is_ok_and(|verifier| verifier.verify_client_cert(own, intermediates, time).is_ok())
    }

    pub(crate) fn client_config(&self) -> Result<QuicClientConfig, TransportError> {
        self.client_config_for(PEER_ALPN)
    }

    /// Like [`NodeTls::client_config`] with another ALPN protocol.
    pub(crate) fn client_config_for(&self, alpn: &[u8]) -> Result<QuicClientConfig, TransportError> {
        let algorithms = provider().signature_verification_algorithms;
        let verifier = ChainVerifier { roots: Arc::clone(&self.roots), algorithms };
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![alpn.to_vec()];
        config.resumption = Resumption::disabled();
        QuicClientConfig::try_from(config).map_err(|error| rustls::Error::General(error.to_string()).into())
    }

    /// Returns the configuration for incoming connections from the peers of `node`.
    pub(crate) fn server_config(&self, node: NodeId) -> Result<QuicServerConfig, TransportError> {
        let mut config = self.acceptor_config(&[PEER_ALPN])?;
        config.cert_resolver = Arc::new(OnlyAsNode { node, certificate: config.cert_resolver });
        QuicServerConfig::try_from(config).map_err(|error| rustls::Error::General(error.to_string()).into())
    }

    /// Returns the configuration of a TLS server with these ALPN protocols. A client's certificate is optional.
    ///
    /// # Errors
    /// Fails if the key does not belong to the certificate.
    pub fn acceptor_config(&self, protocols: &[&[u8]]) -> Result<ServerConfig, TransportError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(self.verifier()?)
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    pub(crate) fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        builder.allow_unauthenticated().build().map_err(|error| rustls::Error::General(error.to_string()))
    }
}

impl CertificateInfo {
    /// Reads `node.pem` in `dir`, or else `client.pem`. Returns `None` if neither exists. Blocks on the disk.
    pub fn in_dir(dir: &Path) -> Result<Option<CertificateInfo>, TransportError> {
        let Some(path) = [NODE_FILE, CLIENT_FILE].into_iter().map(|file| dir.join(file)).find(|path| path.exists())
        else {
            return Ok(None);
        };
        let info = certificates(&read(&path)?).and_then(|chain| CertificateInfo::of_certificate(&chain[0]));
        info.map(Some).map_err(|reason| TransportError::Content { path, expected: "certificate", reason })
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omits the key.
        f.debug_struct("NodeTls").field("name", &self.name).field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// Returns the name and the hosts in a node's certificate, or the reason why no node can use the certificate.
fn names_of(der: &CertificateDer<'_>) -> Result<(Option<CertificateName>, Vec<String>), String> {
    if CertificateName::of_certificate(der) == Err(CertificateNameError::NoName) {
        return HostCertificate::parse(der).map(|host| (None, host.hosts)).map_err(|error| error.to_string());
    }
    CertificateInfo::of_certificate(der).map(|info| (Some(info.name), info.hosts))
}

/// Returns the last second at which `chain` and an authority that verifies it are both valid. While an authority is
/// being replaced, the other authority is trusted too, but does not extend the chain. If no authority verifies the
/// chain, the authority that expires first counts.
fn verified_until_unix_s(chain: &[CertificateDer<'static>], authorities: &[CertificateDer<'static>]) -> u64 {
    let chain_unix_s = last_second_unix_s(chain);
    // Verify at the chain's last second, so that the result does not depend on the clock.
    let time = UnixTime::since_unix_epoch(Duration::from_secs(chain_unix_s));
    let signers = authorities.iter().filter(|authority| verifies(authority, chain, time));
    let first_unix_s = authorities.iter().map(|der| expires_unix_s(der)).min().unwrap_or(0);
    signers.map(|der| expires_unix_s(der)).max().unwrap_or(first_unix_s).min(chain_unix_s)
}

fn last_second_unix_s(chain: &[CertificateDer<'_>]) -> u64 {
    chain.iter().map(|der| expires_unix_s(der)).min().unwrap_or(0)
}

/// Returns whether `authority` alone verifies `chain`. Names cannot tell, because a cluster's authorities share a name.
fn verifies(authority: &CertificateDer<'static>, chain: &[CertificateDer<'static>], time: UnixTime) -> bool {
    let mut roots = RootCertStore::empty();
    let (Ok(()), Some((own, intermediates))) = (roots.add(authority.clone()), chain.split_first()) else {
        return false;
    };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    verifier.is_ok_and(|verifier| verifier.verify_client_cert(own, intermediates, time).is_ok())
}

/// Returns the crypto provider. It is named explicitly, because another crate may set the process-wide default.
#[allow(deprecated, reason = "the alternative to ring adds minutes to the first build")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns all certificates in a PEM file, at least one, or the reason why the file is unusable.
pub(crate) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    input::pem::certificates(pem).map_err(|error| error.to_string())
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TransportError> {
    fs::read(path).map_err(|source: io::Error| TransportError::File {
        action: "cannot read",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ca::Authority;

    #[test]
    fn the_expiry_is_that_of_the_signing_authority_while_two_are_trusted() {
        let name: CertificateName = "node-1.test.quorate".parse().unwrap();
        let (old, new) = (Authority::generate("test", 10).unwrap(), Authority::generate("test", 100).unwrap());
        let signed_by = |authority: &Authority| authority.node_tls(Path::new(""), &name, 825).unwrap().pem().clone();
        let both = [signed_by(&old).ca, signed_by(&new).ca].concat();
        for authority in [&old, &new] {
            let tls = NodeTls::from_pem(Path::new(""), NodePem { ca: both.clone(), ..signed_by(authority) }).unwrap();
            assert_eq!(tls.expires_unix_s(), authority.expires_unix_s());
        }
        assert!(0 < old.expires_unix_s() && old.expires_unix_s() < new.expires_unix_s());
    }

    #[test]
    fn a_bundle_without_a_line_break_between_its_authorities_has_both() {
        let (name, dir) = ("node-1.test.quorate".parse().unwrap(), tempfile::tempdir().unwrap());
        let authorities = [10, 100].map(|days| Authority::generate("test", days).unwrap());
        let [old, new] = authorities.each_ref().map(|it| it.node_tls(dir.path(), &name, 5).unwrap().pem().clone());
        let ca = [old.ca.trim_ascii_end(), &new.ca].concat();
        assert_eq!(NodeTls::from_pem(dir.path(), NodePem { ca: ca.clone(), ..old }).unwrap().roots.len(), 2);
        authorities[1].save(dir.path()).unwrap();
        fs::write(dir.path().join(CA_FILE), ca).unwrap();
        assert_eq!(Authority::load(dir.path()).unwrap().expires_unix_s(), authorities[1].expires_unix_s());
    }
}
