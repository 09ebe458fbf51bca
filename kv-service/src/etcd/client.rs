//! What a client of etcd's API may do, and its writes.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_api::admin::Admin;
use etcd_api::{Client, Error};
use kv_machine::mvcc::LeaseCommand::{Expire, Grant, Renew, Revoke};
use kv_machine::{Command, mvcc};

use super::errors;
use super::proposer::Answer;
use super::store::EtcdStore;
use crate::auth::{ATTEMPTS_MAX, AuditLine, AuthError, Need, Permissions, Principal};

pub(crate) struct EtcdClient {
    pub(super) store: Arc<EtcdStore>,
    pub(super) principal: Arc<Principal>,
}

impl EtcdClient {
    fn check_permissions(&self, permissions: &Permissions, command: &mvcc::Command) -> Result<(), AuthError> {
        match command {
            mvcc::Command::Op(op) => permissions.check(Need::Op(op)),
            // A user without roles passes this too. `check_lease_keys` has the rest.
            mvcc::Command::Lease(Grant { .. } | Renew { .. } | Revoke { .. }) => {
                permissions.check(Need::Op(&mvcc::Op::Txn(mvcc::Txn::default())))
            }
            mvcc::Command::Compact { .. } | mvcc::Command::Lease(Expire { .. }) | mvcc::Command::Publish { .. } => {
                permissions.check(Need::CLUSTER_ADMIN)
            }
        }
    }

    async fn submit(&self, command: &mvcc::Command) -> Result<mvcc::Reply, Error> {
        let service = &self.store.service;
        let is_renewal = matches!(command, mvcc::Command::Lease(mvcc::LeaseCommand::Renew { .. }));
        let proposer = if is_renewal { &self.store.renewals } else { &self.store.proposer };
        for _ in 0..ATTEMPTS_MAX {
            let check = |permissions: &Permissions| self.check_permissions(permissions, command);
            let permissions = service.permissions_for(&self.principal, &check).await.map_err(errors::of_auth)?;
            check(&permissions).map_err(errors::of_auth)?;
            self.check_lease_keys(command).await?;
            self.store.wait_until_enabled().await?;
            let command = Command::Mvcc(Box::new(command.clone()));
            service.check_space(&command).map_err(|_| Error::NoSpace)?;
            // Check this before batching, so that a put does not fail the deletes and renewals in its batch.
            if command.may_create_key() && service.kv.index_bytes() > service.index_bytes_max {
                return Err(Error::NoSpace);
            }
            match proposer.write(command, permissions.state, service.request_timeout).await {
                Answer::Done(outcome) => return outcome,
                Answer::UsersChanged => {}
            }
        }
        Err(errors::of_auth(AuthError::Changing))
    }

    /// Compacts the history. That takes history away from all users, so it counts as administration.
    async fn compact(&self, revision: i64) -> Result<mvcc::Reply, Error> {
        let users = self.store.service.kv.auth();
        let mut line = AuditLine::new(&self.principal, &users, format!("compact to revision {revision}"));
        let outcome = self.submit(&mvcc::Command::Compact { revision }).await;
        if matches!(outcome, Ok(_) | Err(Error::Rejected(_) | Error::Unknown(_))) {
            line.let_in(&self.principal, &users);
        }
        line.set_outcome(if outcome.is_ok() { 200 } else { 400 });
        outcome
    }
}

#[async_trait]
impl Client for EtcdClient {
    async fn authorize(&self, need: etcd_api::Need<'_>) -> Result<(), Error> {
        let need = match need {
            etcd_api::Need::User => Need::User,
            etcd_api::Need::Read(keys) => Need::Range(keys),
            etcd_api::Need::Op(op) => Need::Op(op),
        };
        self.store.service.authorize(&self.principal, need).await.map_err(errors::of_auth)
    }

    fn admin(&self) -> Result<&dyn Admin, Error> {
        Ok(self)
    }

    async fn write(&self, command: mvcc::Command) -> Result<mvcc::Reply, Error> {
        match &command {
            mvcc::Command::Compact { revision } => return Box::pin(self.compact(*revision)).await,
            mvcc::Command::Op(op) => op.check(&self.store.service.limits)?,
            mvcc::Command::Lease(_) | mvcc::Command::Publish { .. } => {}
        }
        self.submit(&command).await
    }
}
