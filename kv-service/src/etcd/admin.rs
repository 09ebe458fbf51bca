//! Administration through etcd's API, with the permissions and audit lines of the HTTP API.

use async_trait::async_trait;
use consensus_api::membership_change::new_voters;
use consensus_api::{NodeId, Rejection, RequestError};
use etcd_api::admin::{Admin, AdminError, Backup, KeysHash, MemberChange, MemberInfo, NodeStatus};
use etcd_api::{Error, Store};
use kv_client::protocol::ErrorCode;
use tokio::time::Instant;

use super::client::EtcdClient;
use super::{errors, members};
use crate::auth::{AuditLine, Need};
use crate::backup;
use crate::http::ApiError;
use crate::service::SubmitError;

impl EtcdClient {
    /// Runs `work` if the client is an admin, and writes the audit line in any case.
    async fn audited<R>(
        &self,
        action: &str,
        work: impl Future<Output = Result<R, AdminError>>,
    ) -> Result<R, AdminError> {
        let service = &self.store.service;
        let mut line = AuditLine::new(&self.principal, &service.kv.auth(), format!("etcd {action}"));
        if let Err(denial) = service.authorize(&self.principal, Need::CLUSTER_ADMIN).await {
            line.set_outcome(denial.code().status());
            return Err(errors::of_auth(denial).into());
        }
        line.let_in(&self.principal, &service.kv.auth());
        let outcome = work.await;
        line.set_outcome(outcome.as_ref().map_or_else(|error| audit_code(error).status(), |_| 200));
        outcome
    }

    /// Why this node rejects puts, with the remedy.
    fn lack_of_space(&self) -> Option<String> {
        let service = &self.store.service;
        let (space, index_bytes) = (*service.space.borrow(), service.kv.index_bytes());
        if index_bytes > service.index_bytes_max {
            return Some(SubmitError::TooManyKeys { mb: index_bytes >> 20 }.to_string());
        }
        space.check(service.kv.items_bytes()).err().map(|error| error.to_string())
    }
}

#[async_trait]
impl Admin for EtcdClient {
    fn members(&self) -> Vec<MemberInfo> {
        members::list(&self.store.service)
    }

    async fn status(&self) -> Result<NodeStatus, Error> {
        let service = &self.store.service;
        service.authorize(&self.principal, Need::User).await.map_err(errors::of_auth)?;
        let status = service.log.status();
        Ok(NodeStatus {
            commit_index: status.engine.commit_index.0,
            applied_index: status.applied_index.0,
            used_bytes: service.kv.items_bytes(),
            is_learner: !status.engine.membership.is_voter(service.identity.node),
            is_full: self.lack_of_space().is_some(),
        })
    }

    async fn change_member(&self, change: MemberChange) -> Result<Vec<MemberInfo>, AdminError> {
        let service = &self.store.service;
        let is_absent = |node| node != service.identity.node && service.peers.supported_by(node).is_none();
        self.audited(&members::describe(&change), async {
            if matches!(change, MemberChange::Add { .. }) {
                // An older build would not let the node of an unstarted member join.
                self.store.wait_until_enabled().await?;
            }
            let deadline = Instant::now() + service.request_timeout;
            crate::members::change(service, &self.principal, None, deadline, |present, applied| {
                let target = members::target(change, present, applied)?;
                // The leader would reject this too, but only after most clients have given up.
                if new_voters(present, &target).any(is_absent) { Err(AdminError::LearnerLags) } else { Ok(target) }
            })
            .await?;
            Ok(members::list(service))
        })
        .await
    }

    async fn move_leader(&self, to: u64) -> Result<(), AdminError> {
        let service = &self.store.service;
        self.audited(&format!("MoveLeader: to node {to}"), async {
            match service.log.transfer_leadership(Some(NodeId(to)), service.request_timeout).await {
                Err(RequestError::Rejected(Rejection::NotAVoter { .. })) => Err(AdminError::BadTransferee),
                outcome => outcome.map_err(|error| ApiError::for_write(error, None).into()),
            }
        })
        .await
    }

    async fn disarm(&self) -> Result<(), AdminError> {
        self.audited("disarm", async { self.lack_of_space().map(AdminError::Failed).map_or(Ok(()), Err) }).await
    }

    async fn hash(&self) -> Result<u32, AdminError> {
        self.audited("Hash", async {
            let (_, [a, b, c, d, ..]) = self.store.service.log.digest().await.map_err(errors::of_read)?;
            Ok(u32::from_be_bytes([a, b, c, d]))
        })
        .await
    }

    async fn hash_keys(&self, revision: u64) -> Result<KeysHash, AdminError> {
        self.audited("HashKV", async {
            Ok(KeysHash { hash: self.store.hash_at(revision).await?, compacted: self.store.service.kv.compacted() })
        })
        .await
    }

    async fn defragment(&self) -> Result<(), AdminError> {
        self.audited("Defragment", async {
            self.store.service.defragment().await.map_err(|error| AdminError::Failed(error.to_string()))
        })
        .await
    }

    async fn backup(&self) -> Result<Backup, AdminError> {
        let service = &self.store.service;
        self.audited("Snapshot", async {
            let snapshots = backup::snapshots_of(service)?;
            self.store.read_barrier().await.map_err(|error| {
                AdminError::Failed(format!("{error}; without a quorum, use 'kv-service snapshot save --stale'"))
            })?;
            let snapshot = backup::take(&*service.log, snapshots).await?;
            Ok(Backup { bytes: snapshot.bytes(), chunks: service.downloads.start(snapshots.clone(), snapshot.id)? })
        })
        .await
    }
}

impl From<ApiError> for AdminError {
    fn from(ApiError { code, message, .. }: ApiError) -> AdminError {
        match code {
            ErrorCode::LearnerLags => AdminError::LearnerLags,
            ErrorCode::NoLiveMajority => AdminError::NoLiveMajority,
            ErrorCode::UnknownOutcome => Error::Unknown("the change was not confirmed in time".to_owned()).into(),
            ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::ChangePending => Error::Unavailable(message).into(),
            ErrorCode::Stopping => Error::Stopping.into(),
            ErrorCode::TooBusy => Error::Busy.into(),
            ErrorCode::Unauthenticated | ErrorCode::Forbidden => Error::PermissionDenied.into(),
            ErrorCode::Unsupported => Error::Unimplemented(message).into(),
            _ => AdminError::Failed(message),
        }
    }
}

/// Returns the closest error code of the HTTP API. The audit line records its status.
fn audit_code(error: &AdminError) -> ErrorCode {
    match error {
        AdminError::Common(Error::Unknown(_)) => ErrorCode::UnknownOutcome,
        AdminError::Common(Error::PermissionDenied) => ErrorCode::Forbidden,
        AdminError::Common(Error::NoLeader | Error::Unavailable(_) | Error::Stopping) => ErrorCode::NoLeader,
        AdminError::MemberNotFound => ErrorCode::NotFound,
        _ => ErrorCode::BadInput,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use consensus_api::{Member, Membership, StoreId};
    use kv_machine::KvLimits;
    use tonic::Code;

    use super::*;
    use crate::etcd::store::EtcdStore;
    use crate::test_service::{Outcome, anonymous, service};

    #[tokio::test]
    async fn a_change_that_may_have_been_applied_has_the_code_unknown() {
        let member = |id: u64| {
            (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(u128::from(id) + 6), priority: 0 })
        };
        let (log, service) = service(KvLimits::default(), Membership::of_voters([1, 2].map(member)));
        let client = EtcdClient { store: EtcdStore::start(Arc::new(service)), principal: anonymous() };
        for (failure, code, status) in [
            (RequestError::Unknown { waited_ms: 1 }, Code::Unknown, 504),
            (RequestError::Stopped { reason: "shutdown".into() }, Code::Unknown, 504),
            (Rejection::NoLeader.into(), Code::Unavailable, 503),
            (Rejection::NoLiveMajority { voters: 1, answering: 0 }.into(), Code::FailedPrecondition, 400),
        ] {
            *log.change_failure.lock().unwrap() = Some(failure.clone());
            let error = client.change_member(MemberChange::Remove { id: 2 }).await.unwrap_err();
            assert_eq!((error.code(), audit_code(&error).status()), (code, status));
            log.outcomes.lock().unwrap().push_back(Outcome::Error(failure));
            assert_eq!(client.move_leader(2).await.unwrap_err().code(), code);
        }
    }
}
