//! Proposes the [steps of an import](kv_api::ImportStep).
//!
//! The keys of an unfinished import are not part of the state, so the space limits are checked against the import's own
//! size. The last step is checked too, so a finished import is within the limits of the node that received that step.

use std::time::Duration;

use consensus_api::codec;
use kv_api::protocol::{Consistency, ErrorCode};
use kv_api::{ImportError, ImportReply, ImportRequest, ImportStep};

use super::Writer;
use crate::auth::{ATTEMPTS_MAX, Need, Permissions, Principal};
use crate::error::{AuthError, Error, Unknown};
use crate::limit::Limit;
use crate::space::{Growth, Usage};

impl Writer {
    /// Executes a step of an import, for an admin of the cluster. It is safe to repeat a step after any error.
    ///
    /// # Errors
    /// [`Error::Refused`] with the message of an [`ImportError`], [`Error::Auth`] if the step is denied,
    /// [`Error::NoSpace`] if the keys that were added so far have reached a limit, or the error of the log.
    pub async fn import(
        &self,
        principal: &Principal,
        request: &ImportRequest,
        timeout: Duration,
    ) -> Result<ImportReply, Error> {
        request.step.check(&self.backend.settings.limits).map_err(refused)?;
        for _ in 0..ATTEMPTS_MAX {
            let check = |permissions: &Permissions| permissions.check(Need::CLUSTER_ADMIN);
            let permissions = self.auth.permissions_for(principal, &check).await?;
            check(&permissions)?;
            if matches!(request.step, ImportStep::Add { .. } | ImportStep::Finish { .. }) {
                self.check_import_space(request, timeout).await?;
            }
            if let Some(reply) = self.backend.propose(permissions.state.encode_import(request), timeout).await? {
                let reply: Result<ImportReply, ImportError> =
                    codec::decode(&reply).map_err(|error| Unknown::InvalidReply(error.to_string()))?;
                return reply.map_err(refused);
            }
        }
        Err(AuthError::Changing.into())
    }

    async fn check_import_space(&self, request: &ImportRequest, timeout: Duration) -> Result<(), Error> {
        // Another node may have received the earlier steps.
        self.backend.barrier(Consistency::Linearizable, timeout).await?;
        let (kv, id) = (self.backend.kv.clone(), request.id);
        let with_leases = matches!(&request.step, ImportStep::Finish { leases, .. } if !leases.is_empty());
        let bytes = runtime::task::spawn_blocking(move || kv.import_bytes(id, with_leases))
            .await
            .map_err(|_| Error::stopping())?;
        let bytes = bytes.map_err(|error| self.backend.machine_error(error))?;
        let Some((items_bytes, index_bytes)) = bytes else { return Ok(()) };
        let checked = self.space.space().check_growth(Usage { items_bytes, index_bytes }, Growth::NEW_KEY);
        Ok(checked.inspect_err(|reason| Limit::report_space(*reason))?)
    }
}

fn refused(error: ImportError) -> Error {
    let code = match &error {
        ImportError::NotEmpty | ImportError::Discarded => ErrorCode::VersionMismatch,
        ImportError::TooLarge { .. } => ErrorCode::TooLarge,
        ImportError::Lease { .. } | ImportError::Invalid(_) => ErrorCode::BadInput,
    };
    Error::refused(code, error)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::{Item, ScanItem};

    use super::*;
    use crate::error::NoSpace;
    use crate::space::Space;
    use crate::testing::{FakeLog, anonymous};

    #[tokio::test]
    async fn an_import_over_a_space_limit_cannot_finish() {
        let (log, principal) = (FakeLog::alone(), anonymous());
        let service = log.service();
        let run = async |step: ImportStep| {
            service.write().import(&principal, &ImportRequest { id: 1, step }, Duration::from_secs(5)).await
        };
        let item = Item { value: vec![0; 1000].into(), version: 1, create_revision: 5, mod_revision: 5, session: None };
        run(ImportStep::Begin).await.unwrap();
        run(ImportStep::Add { offset: 0, items: vec![ScanItem { key: "k".into(), item }] }).await.unwrap();
        let finish = ImportStep::Finish { keys: 1, revision: 9, leases: Vec::new() };
        for (space, reason) in [
            (Space { quota_bytes: Some(1000), ..Space::default() }, NoSpace::Quota { mb: 0 }),
            (Space { index_bytes_max: Some(1), ..Space::default() }, NoSpace::Index { mb: 0 }),
        ] {
            service.space.latest.send_replace(space);
            assert_eq!(run(finish.clone()).await, Err(Error::NoSpace(reason)));
            assert_eq!(log.kv.key_count(), 0);
        }
        service.space.latest.send_replace(Space { quota_bytes: Some(2000), ..Space::default() });
        assert_eq!(run(finish).await, Ok(ImportReply { keys: 1, revision: Some(9) }));
    }
}
