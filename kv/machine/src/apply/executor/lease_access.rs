//! Decides whether a user may use a lease. [`for_user`](kv_api::mvcc::Command::for_user) states the rule.

use kv_api::mvcc::{LeaseId, Rejection};
use kv_api::{KeySet, UserRole};

use super::{ExecuteError, Executor};
use crate::auth::AuthState;
use crate::sessions::leases::Leases;

impl Executor<'_> {
    pub(super) fn check_lease_access(
        &mut self,
        user: u32,
        ids: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), ExecuteError> {
        let users = self.overlay.store().read().auth.clone();
        if may_use_leases(&users, user, &self.sessions.leases, ids) {
            return Ok(());
        }
        self.sessions.last_denial = self.sessions.last_entry;
        Err(Rejection::LeaseDenied.into())
    }
}

/// Returns whether the user may use all of these leases. A missing lease passes, so that the command reports it.
pub(crate) fn may_use_leases(
    users: &AuthState,
    user: u32,
    leases: &Leases,
    ids: impl IntoIterator<Item = LeaseId>,
) -> bool {
    let Some(writable) = restricted_keys(users, user) else { return true };
    let is_denied =
        |id| leases.record(id).is_some_and(|record| record.user != Some(user) || leases.has_key_outside(id, &writable));
    !ids.into_iter().any(is_denied)
}

/// Returns the keys that the user may write, or `None` if the user may write all keys and so use every lease.
pub(crate) fn restricted_keys(users: &AuthState, user: u32) -> Option<KeySet<'_>> {
    if !users.is_enabled {
        return None;
    }
    // A removed user may write no key.
    let record = users.users.values().find(|record| record.id == user);
    let writable = record.map(|record| users.keys_of(record, UserRole::Write)).unwrap_or_default();
    (!writable.covers(b"", None)).then_some(writable)
}
