//! Reads of leases, and who may use one.

use std::collections::BTreeSet;

use async_trait::async_trait;
use consensus_api::Data;
use etcd_api::{Error, Leases};
use kv_machine::UserRole;
use kv_machine::mvcc::{Command, LeaseCommand, LeaseId, LeaseInfo, Op};

use super::client::EtcdClient;
use super::errors;
use super::store::EtcdStore;
use crate::auth::{AuthError, Need, Permissions};

#[async_trait]
impl Leases for EtcdStore {
    async fn lease(&self, id: LeaseId, with_keys: bool) -> Result<Option<LeaseInfo>, Error> {
        let engine = self.service.log.status().engine;
        let (expiry, mut lease) = self.read_leases(move |kv| (kv.lease_expiry(), kv.lease(id, with_keys))).await?;
        // The new leader's first `Expire` is still to come. In Raft, a follower's ballot names its vote, not its leader.
        if let (Some(expiry), Some(lease)) = (expiry, &mut lease)
            && (expiry.leader.round < engine.ballot.round || engine.leader.is_some_and(|id| id != expiry.leader.node))
        {
            lease.remaining_ms = 1000 * lease.granted_s;
        }
        Ok(lease)
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        self.read_leases(|kv| kv.leases()).await
    }
}

impl EtcdClient {
    /// Checks the permissions for the leases of a command. To renew or revoke a lease, or to attach a key to it, a user
    /// needs the write role on all its keys. This covers the keys that were attached before the call, but not keys
    /// attached while the command is in flight. Each of these calls, and a grant, needs that role on some key, or a
    /// reader could use up all leases.
    pub(super) async fn check_lease_keys(&self, command: &Command) -> Result<(), Error> {
        let mut leases = BTreeSet::new();
        match command {
            Command::Op(op) => collect_leases(op, &mut leases),
            Command::Lease(LeaseCommand::Renew { lease } | LeaseCommand::Revoke { lease }) => leases.extend([*lease]),
            Command::Lease(LeaseCommand::Grant { .. }) => return Box::pin(self.check_keys_of(leases)).await,
            _ => {}
        }
        // Box this future, to keep the futures of other writes small.
        if leases.is_empty() { Ok(()) } else { Box::pin(self.check_keys_of(leases)).await }
    }

    async fn check_keys_of(&self, leases: BTreeSet<LeaseId>) -> Result<(), Error> {
        // For any other user, this catches up with the leader.
        let permissions = self.store.service.permissions_for(&self.principal, &check_writes_all).await;
        let permissions = permissions.map_err(errors::of_auth)?;
        let prefixes = match check_writes_all(&permissions) {
            Err(AuthError::MissingRole(_)) => writable_prefixes(&permissions),
            outcome => return outcome.map_err(errors::of_auth),
        };
        if prefixes.is_empty() {
            return Err(Error::PermissionDenied);
        }
        if leases.is_empty() {
            return Ok(());
        }
        let is_denied =
            self.store.read_leases(move |kv| leases.iter().any(|id| kv.lease_has_key_outside(*id, &prefixes)));
        if is_denied.await? { Err(Error::PermissionDenied) } else { Ok(()) }
    }
}

fn collect_leases(op: &Op, leases: &mut BTreeSet<LeaseId>) {
    match op {
        Op::Put(put) => leases.extend(put.lease),
        Op::Txn(txn) => txn.then.iter().chain(&txn.otherwise).for_each(|op| collect_leases(op, leases)),
        Op::Range(_) | Op::DeleteRange(_) => {}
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
