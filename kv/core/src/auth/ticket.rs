//! Password tickets, with which a client connects to another node without a new hash of its password.
//!
//! A hash takes a tenth of a second or more, and after a failover all clients connect at once. So the node that has
//! checked a password signs it together with the fingerprint of its stored hash. The ticket holds only the signature. A
//! new password has a new fingerprint, which voids the earlier tickets. An invalid ticket counts as no ticket.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_api::{Credentials, Secret};
use kv_machine::PasswordHash;

use super::{Auth, Caller, Principal, login};
use crate::certificates::Certificates;

/// The ticket that a client has sent.
pub(super) struct Ticket {
    proof: Secret,
    certificates: Certificates,
    /// Whether the ticket is empty, or has failed a check.
    is_void: AtomicBool,
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").finish_non_exhaustive()
    }
}

impl Ticket {
    pub(super) fn proves(&self, stored: &PasswordHash, password: &Secret) -> bool {
        let is_valid = login::is_signed(&self.certificates, &claim(stored, password), &self.proof.0);
        self.is_void.store(!is_valid, Ordering::Relaxed);
        is_valid
    }
}

/// The claim of a login token has no colon, so neither signature can pass for the other.
fn claim(stored: &PasswordHash, password: &Secret) -> Vec<u8> {
    [b"password-ticket:", login::fingerprint(stored).as_ref(), password.0.as_bytes()].concat()
}

impl Principal {
    /// Returns whether the client has sent an empty ticket, or a ticket that has turned out to be invalid.
    pub fn needs_ticket(&self) -> bool {
        self.ticket.as_ref().is_some_and(|ticket| ticket.is_void.load(Ordering::Relaxed))
    }
}

impl Auth {
    /// Works like [`Principal::new`], for a client that may have sent a password ticket.
    pub fn principal_with_ticket(
        &self,
        caller: Caller,
        credentials: Option<Credentials>,
        ticket: Option<Secret>,
    ) -> Principal {
        let mut principal = Principal::new(caller, credentials);
        principal.ticket = ticket.map(|proof| Ticket {
            is_void: proof.0.is_empty().into(),
            proof,
            certificates: self.certificates.clone(),
        });
        principal
    }

    /// Returns a new ticket, or `None` unless the principal's password has matched its user's current hash.
    pub fn issue_ticket(&self, principal: &Principal) -> Option<Secret> {
        let Credentials::Password { user, password } = principal.credentials()? else { return None };
        let stored = self.users().users.get(user)?.password.filter(|stored| principal.has_matched(stored))?;
        login::sign(&self.certificates.current().node, &claim(&stored, password)).ok().map(Secret)
    }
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
    fn a_ticket_proves_one_password_for_one_hash_if_a_node_has_signed_it() {
        let ca = Authority::generate("a", 9).unwrap();
        let tls = |name| ca.node_tls(Path::new(""), &name, 9).unwrap();
        let node = |id| CertificateName::node(NodeId(id), "a").unwrap();
        let stored = PasswordHash { iterations: NonZeroU32::MIN, salt: [1; 16], hash: [2; 32] };
        let right = Secret("right".into());
        let ticket_of = |signer| Ticket {
            proof: Secret(login::sign(&tls(signer), &claim(&stored, &right)).unwrap()),
            certificates: Certificates::new(tls(node(1))).unwrap(),
            is_void: false.into(),
        };
        assert!(ticket_of(node(2)).proves(&stored, &right));
        assert!(!ticket_of(node(2)).proves(&stored, &Secret("wrong".into())));
        assert!(!ticket_of(node(2)).proves(&PasswordHash { salt: [3; 16], ..stored }, &right));
        assert!(!ticket_of(CertificateName::client("ada", "a").unwrap()).proves(&stored, &right));
    }
}
