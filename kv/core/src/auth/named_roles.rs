//! Named roles: sets of grants that several users share, as in etcd.
//!
//! A user has its direct grants and the grants of its named roles. The state stores each role once, so one entry
//! changes the rights of all its users.
//!
//! A client that knows only named roles must still see every right of a user. It sees the direct grants of the user
//! `ada` as the role `user:ada`, and a direct `admin` on the empty prefix also as the role `root`. Revoking such a role
//! revokes those grants.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_api::protocol::Consistency;
use kv_machine::{AuthChange, AuthState, Grant, ROOT_ROLE, Scope, User, UserRole};

use super::changes::{GRANTS_MAX, ROOT_USER, check_count, check_name, find, grants_of, require};
use super::permissions::is_cluster_admin;
use super::{Auth, Need, Permissions, Principal};
use crate::error::{AuthError, Error, RoleError};

/// With a user's name, this forms the role that shows the user's direct grants. No stored role begins with it.
const DIRECT_ROLE_PREFIX: &str = "user:";
/// The maximum number of named roles.
pub const ROLES_MAX: usize = 1024;
/// The maximum number of named roles per user, which bounds the work of each permission check.
pub const ROLES_PER_USER_MAX: usize = 8;

/// A change that involves named roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleRequest {
    /// Enables authentication, if the user `root` is an admin of the cluster. Unless `root` has a password, the
    /// caller must be an authenticated admin.
    EnableWithRoot,
    /// Creates a role without grants.
    Add {
        /// The name of the new role.
        role: String,
    },
    /// Removes a role, and takes it away from all users.
    Remove {
        /// The name of the role.
        role: String,
    },
    /// Replaces the grants of a role on exactly one scope.
    SetPermission {
        /// The name of the role.
        role: String,
        /// The keys of the permission.
        scope: Scope,
        /// What the role's users may do with the keys.
        access: Vec<UserRole>,
    },
    /// Removes the grants of a role on exactly one scope.
    RemovePermission {
        /// The name of the role.
        role: String,
        /// The keys that the permission was set for.
        scope: Scope,
    },
    /// Gives a role to a user.
    Grant {
        /// The name of the user.
        user: String,
        /// The name of the role.
        role: String,
    },
    /// Takes a role away from a user.
    Revoke {
        /// The name of the user.
        user: String,
        /// The name of the role.
        role: String,
    },
}

impl Auth {
    /// Applies a change of the named roles, if the principal is an admin of the cluster.
    ///
    /// # Errors
    /// [`Error::Auth`] if the change is denied or invalid, or the error of the log.
    pub async fn change_roles(
        &self,
        principal: &Principal,
        request: &RoleRequest,
        timeout: Duration,
    ) -> Result<(), Error> {
        self.authorize(principal, Need::CLUSTER_ADMIN).await?;
        let relies_on_root = *request == RoleRequest::EnableWithRoot;
        let plan = |state: &AuthState| change_for(request, state);
        self.commit(principal, Need::CLUSTER_ADMIN, relies_on_root, timeout, &plan).await.map(drop)
    }

    /// Calls `read` with the principal's permissions at the current version of the users. `read` must check the
    /// permissions, as [`Permissions::user_names`] does. The call is audited as `action`, unless a user without an
    /// admin role has read its own roles: such lines could flood the log.
    ///
    /// # Errors
    /// [`Error::Auth`] if the principal is not a user or `read` fails, or the error of the read barrier.
    pub async fn inspect<R>(
        &self,
        principal: &Principal,
        action: String,
        timeout: Duration,
        read: &(dyn Fn(&Permissions) -> Result<R, AuthError> + Sync),
    ) -> Result<R, Error> {
        let outcome = self.read_current(principal, timeout, read).await;
        if outcome.is_err() || self.permissions(principal).has_admin_role() {
            self.audit(principal, action).set_outcome(outcome.as_ref().map(drop).map_err(Error::code));
        }
        outcome
    }

    async fn read_current<R>(
        &self,
        principal: &Principal,
        timeout: Duration,
        read: &(dyn Fn(&Permissions) -> Result<R, AuthError> + Sync),
    ) -> Result<R, Error> {
        self.authorize(principal, Need::User).await?;
        self.backend.barrier(Consistency::Linearizable, timeout).await?;
        let check = |permissions: &Permissions| read(permissions).map(drop);
        let permissions = self.permissions_for(principal, &check).await?;
        Ok(read(&permissions)?)
    }
}

impl Permissions {
    /// Returns the names of all users, in order.
    ///
    /// # Errors
    /// A denial, unless the principal is an admin of the cluster.
    pub fn user_names(&self) -> Result<Vec<String>, AuthError> {
        self.check(Need::CLUSTER_ADMIN)?;
        Ok(self.state.users.keys().cloned().collect())
    }

    /// Returns the names of all named roles that have been added, in order.
    ///
    /// # Errors
    /// A denial, unless the principal is an admin of the cluster.
    pub fn role_names(&self) -> Result<Vec<String>, AuthError> {
        self.check(Need::CLUSTER_ADMIN)?;
        Ok(self.state.named_roles.keys().cloned().collect())
    }

    /// Returns the named roles of a user in order, including the roles that show its direct grants.
    ///
    /// # Errors
    /// A denial, unless the principal is that user or an admin of the cluster; [`AuthError::UserNotFound`].
    pub fn roles_of_user(&self, name: &str) -> Result<Vec<String>, AuthError> {
        let is_own = self.own_record().is_some_and(|(own_name, _)| own_name == name);
        self.check(if is_own { Need::User } else { Need::CLUSTER_ADMIN })?;
        Ok(shown_roles(&self.state, name, find(&self.state, name)?).into_iter().collect())
    }

    /// Returns the grants that were set for a role that [`Permissions::roles_of_user`] or
    /// [`Permissions::role_names`] has returned.
    ///
    /// # Errors
    /// A denial, unless the principal has that role or is an admin of the cluster; [`RoleError::NotFound`].
    pub fn grants_of_role(&self, role: &str) -> Result<Vec<Grant>, AuthError> {
        let state = &*self.state;
        let is_own = self.own_record().is_some_and(|(name, user)| shown_roles(state, name, user).contains(role));
        self.check(if is_own { Need::User } else { Need::CLUSTER_ADMIN })?;
        if let Some(user) = role.strip_prefix(DIRECT_ROLE_PREFIX).and_then(|name| state.users.get(name)) {
            return Ok(user.grants.clone());
        }
        let is_shown_as_root = role == ROOT_ROLE && state.users.values().any(|user| user.grants.iter().any(is_root));
        match stored_grants(state, role) {
            Err(_) if is_shown_as_root => Ok(Vec::new()),
            outcome => outcome,
        }
    }

    /// Returns the name and the record of the authenticated user.
    fn own_record(&self) -> Option<(&str, &User)> {
        let own = self.user()?;
        let (name, _) = self.state.users.iter().find(|(_, user)| user.id == own.id)?;
        Some((name.as_str(), own))
    }
}

fn is_root(grant: &Grant) -> bool {
    *grant == Grant::CLUSTER_ADMIN
}

fn shown_roles(state: &AuthState, name: &str, user: &User) -> BTreeSet<String> {
    let mut roles: BTreeSet<String> = state.roles_of(user).cloned().collect();
    if !user.grants.is_empty() {
        roles.insert(format!("{DIRECT_ROLE_PREFIX}{name}"));
    }
    if user.grants.iter().any(is_root) {
        roles.insert(ROOT_ROLE.to_owned());
    }
    roles
}

fn change_for(request: &RoleRequest, state: &AuthState) -> Result<AuthChange, AuthError> {
    match request {
        RoleRequest::EnableWithRoot => enable(state),
        RoleRequest::Add { role } => add_role(state, role),
        RoleRequest::Remove { role } => {
            stored_grants(state, role).map(|_| AuthChange::RemoveRole { name: role.clone() })
        }
        RoleRequest::SetPermission { role, scope, access } => {
            let mut grants = stored_grants(state, role)?;
            // A replaced permission keeps its position, which orders the permissions that have the same start.
            let at = grants.iter().position(|grant| grant.scope == *scope).unwrap_or(grants.len());
            grants.retain(|grant| grant.scope != *scope);
            grants.splice(at..at, grants_of(access, scope)?);
            check_count(grants.len(), GRANTS_MAX, "read and write permissions of this role")?;
            Ok(AuthChange::PutRole { name: role.clone(), grants })
        }
        RoleRequest::RemovePermission { role, scope } => {
            let mut grants = stored_grants(state, role)?;
            if !grants.iter().any(|grant| grant.scope == *scope) {
                return Err(RoleError::PermissionNotGranted.into());
            }
            grants.retain(|grant| grant.scope != *scope);
            Ok(AuthChange::PutRole { name: role.clone(), grants })
        }
        RoleRequest::Grant { user, role } => grant_role(state, user, role),
        RoleRequest::Revoke { user, role } => revoke_role(state, user, role),
    }
}

fn enable(state: &AuthState) -> Result<AuthChange, AuthError> {
    if !state.is_enabled {
        let root = state.users.get(ROOT_USER).ok_or(RoleError::NoRootUser)?;
        if !is_cluster_admin(state, root) {
            return Err(RoleError::RootIsNotAdmin.into());
        }
    }
    Ok(AuthChange::SetEnabled(true))
}

fn add_role(state: &AuthState, role: &str) -> Result<AuthChange, AuthError> {
    check_name("role name", role)?;
    require(!role.starts_with(DIRECT_ROLE_PREFIX), "role name", "a name that does not begin with 'user:'")?;
    if state.named_roles.contains_key(role) {
        return Err(RoleError::Exists.into());
    }
    check_count(state.named_roles.len() + 1, ROLES_MAX, "named roles")?;
    Ok(AuthChange::PutRole { name: role.to_owned(), grants: Vec::new() })
}

fn grant_role(state: &AuthState, name: &str, role: &str) -> Result<AuthChange, AuthError> {
    let user = find(state, name)?.clone();
    if role != ROOT_ROLE && !state.named_roles.contains_key(role) {
        return Err(RoleError::NotFound.into());
    }
    let mut roles: BTreeSet<String> = state.roles_of(&user).cloned().collect();
    roles.insert(role.to_owned());
    check_count(roles.len(), ROLES_PER_USER_MAX, "named roles of this user")?;
    Ok(AuthChange::PutUserWithRoles { name: name.to_owned(), user, roles })
}

fn revoke_role(state: &AuthState, name: &str, role: &str) -> Result<AuthChange, AuthError> {
    let mut user = find(state, name)?.clone();
    if !shown_roles(state, name, &user).contains(role) {
        return Err(RoleError::NotGranted.into());
    }
    if role == ROOT_ROLE {
        user.grants.retain(|grant| !is_root(grant));
    } else if role.starts_with(DIRECT_ROLE_PREFIX) {
        user.grants.clear();
    }
    let roles = state.roles_of(&user).filter(|held| held.as_str() != role).cloned().collect();
    Ok(AuthChange::PutUserWithRoles { name: name.to_owned(), user, roles })
}

fn stored_grants(state: &AuthState, role: &str) -> Result<Vec<Grant>, AuthError> {
    state.named_roles.get(role).map(|grants| grants.to_vec()).ok_or(AuthError::Role(RoleError::NotFound))
}
