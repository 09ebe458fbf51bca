//! The users of the reference model.

use std::sync::Arc;

use kv_machine::{AuthChange, AuthState, UserRole};

/// Returns whether an entry that was authorised under this version must have no effect. An entry without a version is
/// valid only while authentication is disabled.
pub(super) fn is_void(users: &AuthState, version: Option<u32>) -> bool {
    version.map_or(users.is_enabled, |version| version != users.version)
}

/// Returns whether the user with this id may write `key`. The clients grant only prefixes, so the empty
/// key stands for all keys.
pub(super) fn may_write(users: &AuthState, id: u32, key: &[u8]) -> bool {
    let mut grants = users.users.values().filter(|user| user.id == id).flat_map(|user| user.grants.iter());
    grants.any(|grant| grant.covers(UserRole::Write, key))
}

pub(super) fn change(users: &mut AuthState, change: AuthChange) {
    users.version += 1;
    match change {
        AuthChange::SetEnabled(is_enabled) => users.is_enabled = is_enabled,
        AuthChange::PutUser { name, user } => drop(users.users.insert(name, Arc::new(user))),
        AuthChange::RemoveUser { name } => drop(users.users.remove(&name)),
        AuthChange::PutUserWithRoles { .. } | AuthChange::PutRole { .. } | AuthChange::RemoveRole { .. } => {
            unreachable!("no client of the simulator uses named roles")
        }
    }
}
