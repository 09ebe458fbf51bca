//! Decides whether a user may use a lease. [`for_user`](kv_api::mvcc::Command::for_user) states the rule.

use kv_api::UserRole;
use kv_api::mvcc::{LeaseId, Rejection};

use super::{ExecuteError, Executor};

impl Executor<'_> {
    /// Checks that the user may use all of these leases. A missing lease passes, so that the command reports it.
    pub(super) fn check_lease_access(
        &self,
        user: u32,
        leases: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), ExecuteError> {
        let users = self.overlay.store().read().auth.clone();
        if !users.is_enabled {
            return Ok(());
        }
        // A removed user may write no key.
        let record = users.users.values().find(|record| record.id == user);
        let writable = record.map(|record| users.keys_of(record, UserRole::Write)).unwrap_or_default();
        if writable.covers(b"", None) {
            return Ok(());
        }
        for lease in leases {
            let Some(granted_by) = self.sessions.leases.record(lease).map(|record| record.user) else { continue };
            if granted_by != Some(user) || self.sessions.leases.has_key_outside(lease, &writable) {
                return Err(Rejection::LeaseDenied.into());
            }
        }
        Ok(())
    }
}
