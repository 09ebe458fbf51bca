//! Checks a user's permission to use a lease.

use std::collections::BTreeSet;

use consensus_api::Data;
use kv_api::UserRole;
use kv_api::mvcc::{Command, LeaseCommand, LeaseId};

use super::Writer;
use super::admission::for_each_put;
use crate::auth::{Need, Permissions, Principal};
use crate::error::{AuthError, Error};

impl Writer {
    /// Checks the permissions for the leases of a command. To renew or revoke a lease, or to attach a key to it, a user
    /// needs the write role on all of the lease's keys. The check covers keys that were attached before the call, but
    /// not keys attached while the command is in flight. These commands and grants also need the write role on at least
    /// one prefix, or a read-only user could use up all leases.
    pub(super) async fn check_lease_keys(&self, principal: &Principal, command: &Command) -> Result<(), Error> {
        let mut leases = BTreeSet::new();
        match command {
            Command::Op(op) => for_each_put(op, &mut |put| leases.extend(put.lease)),
            Command::Lease(LeaseCommand::Renew { lease } | LeaseCommand::Revoke { lease }) => leases.extend([*lease]),
            Command::Lease(LeaseCommand::Grant { .. }) => return Box::pin(self.check_keys_of(principal, leases)).await,
            _ => {}
        }
        // Box this future, to keep the futures of other writes small.
        if leases.is_empty() { Ok(()) } else { Box::pin(self.check_keys_of(principal, leases)).await }
    }

    async fn check_keys_of(&self, principal: &Principal, leases: BTreeSet<LeaseId>) -> Result<(), Error> {
        // Unless the user may write all keys, this catches up with the leader, so the lease's keys below are current.
        let permissions = self.auth.permissions_for(principal, &check_writes_all).await?;
        let prefixes = match check_writes_all(&permissions) {
            Err(AuthError::MissingRole(_)) => writable_prefixes(&permissions),
            outcome => return Ok(outcome?),
        };
        if prefixes.is_empty() {
            return Err(AuthError::RangeNotWritable.into());
        }
        if leases.is_empty() {
            return Ok(());
        }
        let is_denied = self.reader.state(move |kv| leases.iter().any(|id| kv.lease_has_key_outside(*id, &prefixes)));
        if is_denied.await? { Err(AuthError::RangeNotWritable.into()) } else { Ok(()) }
    }
}

fn check_writes_all(permissions: &Permissions) -> Result<(), AuthError> {
    match permissions.check(Need::CLUSTER_ADMIN) {
        Err(AuthError::MissingRole(_)) if writable_prefixes(permissions).contains(&Data::default()) => Ok(()),
        outcome => outcome,
    }
}

fn writable_prefixes(permissions: &Permissions) -> Vec<Data> {
    let grants = permissions.grants().into_iter();
    grants.filter(|grant| grant.covers(UserRole::Write, &grant.prefix)).map(|grant| grant.prefix).collect()
}
