//! The parts of TLS that are specific to connections between peers.
//!
//! Nodes may share a certificate, so a certificate cannot tell a dialer whether it has reached the right node. Instead
//! the dialer puts the node's id in the server name, and every other node refuses the handshake. An address that now
//! belongs to another node thus fails like an unreachable address, and does not disturb the connections of that node.

use std::sync::Arc;

use consensus_api::NodeId;
use quinn::Connection;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Returns the server name with which a dialer asks for `node`.
pub(crate) fn server_name(node: NodeId) -> String {
    format!("node-{node}.quorate")
}

/// Returns the certificate that the other side of the connection has presented.
pub(crate) fn certificate_of(connection: &Connection) -> Option<CertificateDer<'static>> {
    chain_of(connection).into_iter().next()
}

/// Returns that certificate and its intermediate certificates, or nothing.
pub(crate) fn chain_of(connection: &Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|chain| chain.downcast().ok()).map(|chain| *chain).unwrap_or_default()
}

/// Presents the node's certificate only to dialers that ask for this node.
#[derive(Debug)]
pub(crate) struct OnlyAsNode {
    pub(crate) node: NodeId,
    pub(crate) certificate: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for OnlyAsNode {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Only the first label counts, so that a build that appends the cluster's name learns the required version.
        let is_asked_for = hello.server_name()?.starts_with(&format!("node-{}.", self.node));
        if is_asked_for { self.certificate.resolve(hello) } else { None }
    }
}

/// Verifies a server's certificate chain, but no name. The dialer must check the certificate's holder before it uses
/// the connection.
#[derive(Debug)]
pub(crate) struct ChainVerifier {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, self.algorithms.all)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
