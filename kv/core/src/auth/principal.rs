//! A client's credentials, and the user that they authenticate.

use std::net::IpAddr;
use std::sync::Arc;

use consensus_api::NodeId;
use kv_api::{Credentials, Secret, ShownName};
use kv_machine::{AuthState, PasswordHash, User};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use transport_quic::{CertificateHolder, CertificateRole};

use super::login;
use super::ticket::Ticket;
use super::token_name::{self, user_in};
use crate::auth::Caller;
use crate::certificates::Certificates;
use crate::error::AuthError;

/// A client certificate with this name has the admin role, whatever the roles of a user with this name are.
pub const ADMIN: &str = "admin";

/// A client and its credentials. The credentials are checked again for each decision, so a revocation also applies to
/// open connections.
#[derive(Debug)]
pub struct Principal {
    caller: Caller,
    credentials: Option<Credentials>,
    /// The stored hash that the password has matched.
    matched: Mutex<Option<PasswordHash>>,
    /// The fingerprint from a login token with a valid signature.
    fingerprint: Option<Vec<u8>>,
    pub(super) ticket: Option<Ticket>,
}

/// An authenticated identity.
#[derive(Clone, Debug)]
pub(super) enum Subject {
    /// The client has a node's certificate or the [`ADMIN`] certificate.
    BuiltInAdmin,
    User(Arc<User>),
}

impl Principal {
    /// Creates a principal without verifying its credentials. If there are credentials, they take precedence over the
    /// client's certificate.
    pub fn new(caller: Caller, credentials: Option<Credentials>) -> Principal {
        Principal { caller, credentials, matched: Mutex::default(), fingerprint: None, ticket: None }
    }

    /// Creates a principal from a user's token or a login token. The signature of a login token is verified here.
    pub(super) fn with_any_token(caller: Caller, token: &str, certificates: &Certificates) -> Principal {
        Principal {
            fingerprint: login::verify(certificates, token),
            ..Principal::new(caller, Some(Credentials::token(token)))
        }
    }

    /// Returns what the connection has established about the client.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the client's IP address.
    pub fn address(&self) -> IpAddr {
        self.caller.address
    }

    /// Returns the password or token that the client has sent, if any.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    fn certified_role(&self) -> Option<&CertificateRole> {
        match &self.caller.certificate {
            Some(CertificateHolder::Named(name)) => Some(name.role()),
            _ => None,
        }
    }

    fn has_certificate(&self) -> bool {
        self.caller.certificate.is_some()
    }

    /// Returns the user that the certificate names. A common name never gives the built-in admin role.
    fn certified_user(&self) -> Option<&String> {
        match (self.certified_role(), &self.caller.certificate) {
            (Some(CertificateRole::Client(name)), _) | (_, Some(CertificateHolder::Other(Some(name)))) => Some(name),
            _ => None,
        }
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.credentials.is_none() && !self.has_certificate()
    }

    /// Returns whether the client may do everything while authentication is disabled. Plain HTTP is trusted, because a
    /// node serves it only on loopback or with `--insecure`.
    pub(super) fn is_trusted(&self) -> bool {
        !self.caller.is_encrypted || self.has_certificate()
    }

    /// Returns the node whose certificate authenticates the client, unless credentials override the certificate.
    pub(super) fn node(&self) -> Option<NodeId> {
        match (&self.credentials, self.certified_role()) {
            (None, Some(CertificateRole::Node(node))) => Some(*node),
            _ => None,
        }
    }

    pub(super) fn is_built_in_admin(&self) -> bool {
        let is_node = self.caller.certificate.as_ref().is_some_and(CertificateHolder::is_node);
        let is_admin = matches!(self.certified_role(), Some(CertificateRole::Client(name)) if name == ADMIN);
        self.credentials.is_none() && (is_node || is_admin)
    }

    pub(super) fn has_matched(&self, stored: &PasswordHash) -> bool {
        *self.matched.lock() == Some(*stored)
    }

    pub(super) fn set_matched(&self, stored: PasswordHash) {
        *self.matched.lock() = Some(stored);
    }

    /// Returns the authenticated identity. A password counts only after it has matched the user's current hash.
    pub(super) fn subject(&self, state: &AuthState) -> Result<Subject, AuthError> {
        let proven = match (&self.credentials, self.certified_user()) {
            _ if self.is_built_in_admin() => return Ok(Subject::BuiltInAdmin),
            (Some(Credentials::Password { user, .. }), _) => {
                state.users.get(user).filter(|user| user.password.is_some_and(|stored| self.has_matched(&stored)))
            }
            (Some(Credentials::Token(token)), _) if self.fingerprint.is_some() => {
                let is_signed = |stored| self.fingerprint.as_deref() == Some(login::fingerprint(&stored).as_ref());
                state.users.get(&*user_in(token)).filter(|user| user.password.is_some_and(is_signed))
            }
            (Some(Credentials::Token(token)), _) => {
                // The timing of the comparison only leaks information about hashes, which do not reveal a token.
                let hash = token_hash(token);
                state.users.get(&*user_in(token)).filter(|user| user.tokens.values().any(|known| *known == hash))
            }
            (None, Some(name)) => {
                Some(state.users.get(name).ok_or_else(|| AuthError::UnknownCertificate { name: name.clone() })?)
            }
            (None, None) => return Err(AuthError::Anonymous),
        };
        proven.cloned().map(Subject::User).ok_or(AuthError::WrongCredentials)
    }

    /// Describes the claimed identity for the audit log. An unknown user name is omitted, because it may be a password
    /// that was typed in the wrong field.
    pub fn describe(&self, state: &AuthState) -> String {
        let (kind, name) = match (&self.credentials, self.certified_role()) {
            (Some(Credentials::Password { user, .. }), _) => ("password", user.into()),
            (Some(Credentials::Token(token)), _) => ("token", user_in(token)),
            (None, Some(CertificateRole::Client(name))) => return format!("certificate:{name}"),
            (None, Some(CertificateRole::Node(node))) => return format!("node:{node}"),
            (None, None) => match &self.caller.certificate {
                Some(CertificateHolder::Host(host)) => return format!("node:{host}"),
                Some(CertificateHolder::Other(Some(name))) => ("common-name", name.into()),
                _ => return "anonymous".to_owned(),
            },
        };
        if state.users.contains_key(&*name) { format!("{kind}:{}", ShownName(&name)) } else { format!("{kind}:?") }
    }
}

/// Creates a token from the user's name, a dot, and 256 bits from a cryptographic generator.
pub(super) fn new_token(user: &str) -> Secret {
    let user = token_name::encode(user);
    Secret(format!("{user}.{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()))
}

/// Hashes a token. A token is too long to guess, so its hash needs neither salt nor iterations.
pub(super) fn token_hash(token: &Secret) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token.0.as_bytes()).as_ref());
    hash
}
