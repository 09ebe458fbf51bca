//! Login tokens, for clients that send their password only once.
//!
//! ```text
//!   user . fingerprint of the stored password hash : signature . certificate of the signing node
//! ```
//!
//! Every node can verify a token, and no node stores tokens. A new password gets a new salt and therefore a new
//! fingerprint, which invalidates earlier tokens. The token does not contain the salt, so it does not help to guess the
//! password. The signature prevents forgery from a backup, which contains the password hashes but no node's key.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use kv_api::{Credentials, Secret};
use kv_machine::PasswordHash;
use ring::digest::{Context, Digest, SHA256};
use transport_quic::{NodeSignature, NodeTls, TransportError};

use super::{AuditLine, Auth, Caller, Principal, token_name};
use crate::certificates::Certificates;
use crate::error::AuthError;

/// The maximum number of certificates in a token, which bounds the work for a forged token.
const CHAIN_MAX: usize = 4;

/// The reason why a login failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// Authentication is disabled, so the client needs no token.
    #[error("authentication is disabled; send requests without a token")]
    Disabled,
    /// The credentials are wrong, or the node cannot check them now.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The node cannot sign with its private key.
    #[error("this node cannot sign a token ({0}); ask another node")]
    Signing(#[from] TransportError),
}

impl Auth {
    /// Creates a principal from a user's token or a login token. This may verify a signature, so cache the result.
    pub fn principal_with_token(&self, caller: Caller, token: &str) -> Principal {
        Principal::with_any_token(caller, token, &self.certificates)
    }

    /// Exchanges a password for a login token. Without a quorum, the node checks the locally stored users, and reports
    /// a mismatch as [`AuthError::Unconfirmed`].
    ///
    /// # Errors
    /// A [`LoginError`] if authentication is disabled, the password is not accepted, or signing fails.
    pub async fn log_in(&self, caller: Caller, user: &str, password: String) -> Result<Secret, LoginError> {
        let is_current = !self.is_in_use(&self.users()) || self.catch_up().await;
        let state = self.users();
        if !state.is_enabled {
            return Err(if is_current { LoginError::Disabled } else { AuthError::UsersUnknown.into() });
        }
        let principal = Principal::new(caller, Some(Credentials::password(user, password)));
        self.passwords.verify(&principal, &state).await?;
        let stored = state.users.get(user).and_then(|user| user.password);
        let matched = stored.filter(|stored| principal.has_matched(stored));
        if matched.is_none() {
            AuditLine::log_failed_login(&principal, &state);
        }
        match matched {
            Some(stored) => Ok(issue(&self.certificates.current().node, user, &stored)?),
            None if is_current => Err(AuthError::WrongCredentials.into()),
            None => Err(AuthError::Unconfirmed(Box::new(AuthError::WrongCredentials)).into()),
        }
    }
}

pub(super) fn fingerprint(stored: &PasswordHash) -> Digest {
    let mut hash = Context::new(&SHA256);
    hash.update(&stored.salt);
    hash.update(&stored.hash);
    hash.finish()
}

fn issue(tls: &NodeTls, user: &str, stored: &PasswordHash) -> Result<Secret, TransportError> {
    let claim = format!("{}.{}", token_name::encode(user), BASE64.encode(fingerprint(stored)));
    Ok(Secret(format!("{claim}:{}", sign(tls, claim.as_bytes())?)))
}

/// Returns this node's signature and its certificates as text.
pub(super) fn sign(tls: &NodeTls, claim: &[u8]) -> Result<String, TransportError> {
    let NodeSignature { bytes, chain } = tls.sign(claim)?;
    Ok(Vec::from_iter([bytes].into_iter().chain(chain).map(|part| BASE64.encode(part))).join("."))
}

/// Returns the fingerprint in a login token, if a node has signed it.
pub(super) fn verify(certificates: &Certificates, token: &str) -> Option<Vec<u8>> {
    let (claim, proof) = token.split_once(':')?;
    let fingerprint = BASE64.decode(claim.split_once('.')?.1).ok()?;
    is_signed(certificates, claim.as_bytes(), proof).then_some(fingerprint)
}

/// Returns whether `proof` is the result of [`sign`] at a node of this cluster.
pub(super) fn is_signed(certificates: &Certificates, claim: &[u8], proof: &str) -> bool {
    let mut parts = proof.splitn(1 + CHAIN_MAX, '.').map(|part| BASE64.decode(part).ok());
    let Some((bytes, chain)) = parts.next().flatten().zip(parts.collect()) else { return false };
    let members = certificates.member_addresses();
    certificates.current().node.is_signed_by_a_node(claim, &NodeSignature { bytes, chain }, &members)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::num::NonZeroU32;
    use std::path::Path;

    use consensus_api::NodeId;
    use transport_quic::{Authority, CertificateName};

    use super::*;

    #[test]
    fn only_a_node_of_the_cluster_can_issue_a_token() {
        let [ours, foreign] = [(); 2].map(|()| Authority::generate("a", 9).unwrap());
        let tls = |ca: &Authority, name: CertificateName| ca.node_tls(Path::new(""), &name, 9).unwrap();
        let node = |id, cluster| CertificateName::node(NodeId(id), cluster).unwrap();
        let stored = PasswordHash { iterations: NonZeroU32::MIN, salt: [1; 16], hash: [2; 32] };
        let token_of = |ca, name| issue(&tls(ca, name), "ada", &stored).unwrap().0;
        let (verifier, token) = (Certificates::new(tls(&ours, node(1, "a"))).unwrap(), token_of(&ours, node(2, "a")));
        assert_eq!(verify(&verifier, &token).unwrap(), fingerprint(&stored).as_ref());

        let (without_certificate, certificate) = token.rsplit_once('.').unwrap();
        let of_foreign_node = token_of(&foreign, node(2, "a"));
        for forged in [
            token.replacen("ada", "root", 1),
            without_certificate.to_owned(),
            format!("{}.{certificate}", of_foreign_node.rsplit_once('.').unwrap().0),
            of_foreign_node,
            token_of(&ours, node(2, "b")),
            token_of(&ours, CertificateName::client("ada", "a").unwrap()),
        ] {
            assert_eq!(verify(&verifier, &forged), None, "{forged}");
        }
    }
}
