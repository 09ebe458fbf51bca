//! Signatures by a node's key, which every node of its cluster can verify.

use rustls_pki_types::{CertificateDer, UnixTime};

use crate::error::TransportError;
use crate::tls::{NodeTls, provider};

/// The prefix of each signed message. The data that TLS signs begins with spaces (RFC 8446 §4.4.3), so neither kind of
/// signature can pass for the other.
const CONTEXT: &[u8] = b"quorate node signature\0";

/// A node's signature of a message, with the certificates needed to verify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSignature {
    /// The signature, in the encoding of the key's signature scheme.
    pub bytes: Vec<u8>,
    /// The node's certificate and any intermediate certificates, as DER.
    pub chain: Vec<Vec<u8>>,
}

impl NodeTls {
    /// Signs a message with this node's key.
    ///
    /// # Errors
    /// Fails if the key cannot sign.
    pub fn sign(&self, message: &[u8]) -> Result<NodeSignature, TransportError> {
        let provider = provider();
        let key = provider.key_provider.load_private_key(self.key.clone_key())?;
        let signer = key.choose_scheme(&provider.signature_verification_algorithms.supported_schemes());
        let signer = signer.ok_or_else(|| rustls::Error::General("the key has no signature scheme".into()))?;
        let bytes = signer.sign(&[CONTEXT, message].concat())?;
        Ok(NodeSignature { bytes, chain: self.chain.iter().map(|der| der.to_vec()).collect() })
    }

    /// Returns whether a node of this cluster has signed the message, and its certificate is currently trusted.
    /// `members` are the addresses that [`NodeTls::holder_of`] needs.
    pub fn is_signed_by_a_node(&self, message: &[u8], signature: &NodeSignature, members: &[String]) -> bool {
        let chain: Vec<_> = signature.chain.iter().map(|der| CertificateDer::from_slice(der)).collect();
        let (Some((first, rest)), Ok(verifier)) = (chain.split_first(), self.verifier()) else { return false };
        verifier.verify_client_cert(first, rest, UnixTime::now()).is_ok()
            && self.holder_of(first, members).is_some_and(|holder| holder.is_node())
            && has_signed(first, &[CONTEXT, message].concat(), &signature.bytes)
    }
}

fn has_signed(certificate: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let key = &certificate.public_key().subject_public_key.data;
    // Each kind of key has its own length or encoding, which the algorithms of the other kinds reject.
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}
