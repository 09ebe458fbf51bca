//! Changes the users: checks a request against the current users, and proposes the result for exactly that version.

use std::sync::Arc;
use std::time::Duration;

use kv_api::protocol::{AuthChangeReply, AuthRequest, Consistency};
use kv_api::{NAME_BYTES_MAX, Scope, Secret, ShownName};
use kv_machine::{AuthChange, AuthState, Grant, PasswordHash, User, UserRole};
use runtime::time::Instant;

use super::confirmation::{replaces_token, takes_access_away};
use super::permissions::{Enforcement, is_cluster_admin};
use super::principal::{ADMIN, new_token, token_hash};
use super::{ATTEMPTS_MAX, Auth, Need, Permissions, Principal};
use crate::error::{AuthError, Error, RoleError};

/// The user that etcd's clients expect to be an admin.
pub(super) const ROOT_USER: &str = "root";

/// The maximum number of users.
pub const USERS_MAX: usize = 1024;
/// The maximum number of grants per user, and per named role.
pub const GRANTS_MAX: usize = 32;
/// The maximum number of tokens per user.
pub const TOKENS_MAX: usize = 16;
/// The maximum length of a granted prefix or key, and of each bound of a granted range.
const BOUND_BYTES_MAX: usize = 255;

/// The rules for new user names and passwords, which depend on the client's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialRules {
    /// A password needs eight characters. The name `admin` is reserved, because the client certificate with this name
    /// would not be limited to the user's roles.
    Strict,
    /// Short passwords and the name `admin` are allowed, because programs that set up etcd rely on that.
    Etcd,
}

impl CredentialRules {
    fn check(self, request: &AuthRequest) -> Result<(), AuthError> {
        if let AuthRequest::AddUser { password: Some(password), .. } | AuthRequest::SetPassword { password, .. } =
            request
        {
            let (lengths, rule) = match self {
                CredentialRules::Strict => (8..=256, "8 to 256 characters"),
                CredentialRules::Etcd => (0..=256, "at most 256 characters"),
            };
            require(lengths.contains(&password.0.chars().count()), "password", rule)?;
        }
        match request {
            AuthRequest::AddUser { user, .. } if user == ADMIN && self == CredentialRules::Strict => {
                Err(AuthError::NameInUse { name: user.clone() })
            }
            _ => Ok(()),
        }
    }
}

impl Auth {
    /// Applies a change to the users, if the principal has the admin role for it. `timeout` does not include the time
    /// for hashing a new password.
    ///
    /// # Errors
    /// [`Error::Auth`] if the change is denied or invalid, or the error of the log. The code is `UnknownOutcome` if the
    /// change takes access away and is applied, but a member has not confirmed it.
    pub async fn change(
        &self,
        principal: &Principal,
        request: &AuthRequest,
        rules: CredentialRules,
        timeout: Duration,
    ) -> Result<AuthChangeReply, Error> {
        let need = match request {
            AuthRequest::Grant { scope, .. } | AuthRequest::Revoke { scope, .. } => Need::Admin(Some(scope)),
            _ => Need::CLUSTER_ADMIN,
        };
        let check = |permissions: &Permissions| permissions.check(need);
        let permissions = self.permissions_for(principal, &check).await?;
        check(&permissions)?;
        rules.check(request)?;
        // The admin of a range must not use up the roles that an admin of the cluster may want to grant.
        let grants_max = if permissions.check(Need::CLUSTER_ADMIN).is_ok() { GRANTS_MAX } else { GRANTS_MAX / 2 };
        let secrets = self.new_secrets(principal, request).await?;
        // Start the timeout after hashing, which can take longer than the whole timeout on a busy machine.
        let plan = |state: &AuthState| change_for(request, state, &secrets, grants_max);
        let version = self.commit(principal, need, false, timeout, &plan).await?;
        Ok(AuthChangeReply { version, token: secrets.token })
    }

    /// Proposes the change that `plan` derives from the current users, and returns the resulting version. If the users
    /// change meanwhile, the permission is checked and the change is derived again. With `relies_on_root`,
    /// a user `root` who has a password counts as proof that enabling authentication locks no admin out.
    pub(super) async fn commit(
        &self,
        principal: &Principal,
        need: Need<'_>,
        relies_on_root: bool,
        timeout: Duration,
        plan: &(dyn Fn(&AuthState) -> Result<AuthChange, AuthError> + Sync),
    ) -> Result<u32, Error> {
        let check = |permissions: &Permissions| permissions.check(need);
        let deadline = Instant::now() + timeout;
        let left = || deadline.saturating_duration_since(Instant::now());
        for _ in 0..ATTEMPTS_MAX {
            let barrier = self.backend.barrier(Consistency::Linearizable, left()).await;
            barrier.map_err(|error| AuthError::Unavailable(error.to_string()))?;
            let permissions = self.permissions_for(principal, &check).await?;
            check(&permissions)?;
            let state = permissions.state;
            let change = plan(&state)?;
            // Skip a change that has no effect. In particular, disabling authentication that was never enabled must not
            // mark the cluster as one that has users.
            if change == AuthChange::SetEnabled(state.is_enabled) {
                // Enabling it again tells an admin whether all members enforce the users by now.
                if state.is_enabled {
                    self.wait_for_members(state.version, left()).await?;
                }
                return Ok(state.version);
            }
            let needs_members = takes_access_away(&state, &state.after(change.clone()));
            if needs_members && replaces_token(&state, &change) {
                self.check_members_are_connected()?;
            }
            let entry = state.encode_change(&change);
            let root = state.users.get(ROOT_USER).filter(|root| is_cluster_admin(&state, root));
            if !(relies_on_root && root.is_some_and(|root| root.password.is_some())) {
                check_lock_out(principal, &state, change)?;
            }
            if self.backend.propose(entry, left()).await?.is_some() {
                if needs_members {
                    self.wait_for_members(state.version + 1, left()).await?;
                }
                return Ok(state.version + 1);
            }
        }
        Err(AuthError::Changing.into())
    }
}

/// The password hash or the token that a request creates. Only hashes are written to the log.
#[derive(Default)]
struct NewSecrets {
    password: Option<PasswordHash>,
    token: Option<Secret>,
}

impl Auth {
    async fn new_secrets(&self, principal: &Principal, request: &AuthRequest) -> Result<NewSecrets, AuthError> {
        Ok(match request {
            AuthRequest::AddUser { password: Some(password), .. } | AuthRequest::SetPassword { password, .. } => {
                let hash = self.passwords.hash(principal.address(), password.clone()).await?;
                NewSecrets { password: Some(hash), token: None }
            }
            AuthRequest::CreateToken { user, .. } => NewSecrets { password: None, token: Some(new_token(user)) },
            _ => NewSecrets::default(),
        })
    }
}

/// Prevents a lockout. Only an authenticated admin may enable authentication, and an admin may give up its own access
/// only if another admin can still log in. The admin certificate does not count as such an admin: it may not exist, and
/// a client cannot present it over plain HTTP. [`Auth::commit`] has one exception, for etcd's way to enable it.
fn check_lock_out(principal: &Principal, state: &Arc<AuthState>, change: AuthChange) -> Result<(), AuthError> {
    let is_admin = |state: &Arc<AuthState>| {
        let permissions = Permissions::new(principal, state.clone(), Enforcement::Roles);
        permissions.check(Need::CLUSTER_ADMIN).is_ok()
    };
    let next = Arc::new(state.after(change));
    if !next.is_enabled || is_admin(&next) {
        return Ok(());
    }
    if !state.is_enabled {
        return Err(AuthError::LocksOutCaller);
    }
    let can_log_in = |user: &User| user.password.is_some() || !user.tokens.is_empty();
    let has_admin = next.users.values().any(|user| is_cluster_admin(&next, user) && can_log_in(user));
    if has_admin || !is_admin(state) { Ok(()) } else { Err(AuthError::LocksOutAll) }
}

fn change_for(
    request: &AuthRequest,
    state: &AuthState,
    secrets: &NewSecrets,
    grants_max: usize,
) -> Result<AuthChange, AuthError> {
    match request {
        AuthRequest::Enable {} => Ok(AuthChange::SetEnabled(true)),
        AuthRequest::Disable {} => Ok(AuthChange::SetEnabled(false)),
        AuthRequest::AddUser { user, .. } => add_user(state, user, secrets.password),
        AuthRequest::RemoveUser { user } => find(state, user).map(|_| AuthChange::RemoveUser { name: user.clone() }),
        AuthRequest::SetPassword { user, .. } | AuthRequest::RemovePassword { user } => edit(state, user, |user| {
            user.password = secrets.password;
            Ok(())
        }),
        AuthRequest::Grant { user, roles, scope } => edit(state, user, |user| {
            let grants = grants_of(roles, scope)?;
            user.grants.retain(|grant| !grants.contains(grant));
            user.grants.extend(grants);
            check_count(user.grants.len(), grants_max, "roles of this user")
        }),
        AuthRequest::Revoke { user, roles, scope } => edit(state, user, |user| {
            let grants = grants_of(roles, scope)?;
            check_not_in_named_role(state, user, &grants)?;
            // A mistyped key must not look like a revocation.
            if let Some(missing) = grants.iter().find(|grant| !user.grants.contains(grant)) {
                return Err(AuthError::NotFound(format!("role {missing} of this user")));
            }
            user.grants.retain(|grant| !grants.contains(grant));
            Ok(())
        }),
        AuthRequest::CreateToken { user, label } => edit(state, user, |user| {
            check_label(label)?;
            user.tokens.extend(secrets.token.as_ref().map(|token| (label.clone(), token_hash(token))));
            check_count(user.tokens.len(), TOKENS_MAX, "tokens of this user")
        }),
        AuthRequest::RevokeToken { user, label } => edit(state, user, |user| {
            check_label(label)?;
            user.tokens
                .remove(label)
                .map(drop)
                .ok_or_else(|| AuthError::NotFound(format!("token '{label}' of this user")))
        }),
    }
}

fn add_user(state: &AuthState, name: &str, password: Option<PasswordHash>) -> Result<AuthChange, AuthError> {
    check_name("user name", name)?;
    let name = name.to_owned();
    if state.users.contains_key(&name) {
        return Err(AuthError::NameInUse { name });
    }
    check_count(state.users.len() + 1, USERS_MAX, "users")?;
    Ok(AuthChange::PutUser { name, user: User { id: state.version + 1, password, ..User::default() } })
}

pub(super) fn find<'a>(state: &'a AuthState, name: &str) -> Result<&'a User, AuthError> {
    state.users.get(name).map(Arc::as_ref).ok_or_else(|| AuthError::UserNotFound(ShownName(name).to_string()))
}

fn edit(
    state: &AuthState,
    name: &str,
    change: impl FnOnce(&mut User) -> Result<(), AuthError>,
) -> Result<AuthChange, AuthError> {
    let mut user = find(state, name)?.clone();
    change(&mut user)?;
    Ok(AuthChange::PutUser { name: name.to_owned(), user })
}

pub(super) fn grants_of(roles: &[UserRole], scope: &Scope) -> Result<Vec<Grant>, AuthError> {
    require((1..=3).contains(&roles.len()), "roles", "one to three of read, write and admin")?;
    let keys = scope.keys();
    let end = keys.end.as_deref().filter(|_| !scope.is_single_key()).unwrap_or_default();
    require(keys.start.len().max(end.len()) <= BOUND_BYTES_MAX, "prefix, key or range", "at most 255 bytes for a key")?;
    // Only the empty key, which cannot exist, is below a zero byte.
    let has_key = !keys.is_empty() && keys.end.as_deref() != Some(&[0]);
    require(has_key, "key or range", "a key that is not empty, or a range whose end is above its start")?;
    let distinct = [UserRole::Read, UserRole::Write, UserRole::Admin].into_iter().filter(|role| roles.contains(role));
    Ok(distinct.map(|role| Grant { role, scope: scope.clone() }).collect())
}

/// Validates the name of a new user or named role.
pub(super) fn check_name(what: &'static str, name: &str) -> Result<(), AuthError> {
    require((1..=NAME_BYTES_MAX).contains(&name.len()), what, "1 to 255 bytes")
}

fn check_label(label: &str) -> Result<(), AuthError> {
    let has_valid_bytes = label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    require(has_valid_bytes && (1..=56).contains(&label.len()), "label", "1 to 56 of a-z, 0-9 and -")
}

pub(super) fn require(is_valid: bool, what: &'static str, rule: &'static str) -> Result<(), AuthError> {
    if is_valid { Ok(()) } else { Err(AuthError::Invalid { what, rule }) }
}

pub(super) fn check_count(count: usize, max: usize, what: &'static str) -> Result<(), AuthError> {
    if count <= max { Ok(()) } else { Err(AuthError::TooMany { what, max }) }
}

/// Checks that the user's named roles do not cover a grant that is to be revoked. The revocation would otherwise
/// succeed without taking the right away.
fn check_not_in_named_role(state: &AuthState, user: &User, revoked: &[Grant]) -> Result<(), AuthError> {
    let held = || state.roles_of(user).flat_map(|role| state.grants_of_role(role));
    for grant in revoked {
        let keys = grant.scope.keys();
        let is_kept = Grant::keys_with(grant.role, held()).covers_range(keys);
        let has_start = |role: &&String| {
            Grant::keys_with(grant.role, state.grants_of_role(role)).covers(&keys.start, Some(&keys.start))
        };
        if is_kept && let Some(role) = state.roles_of(user).find(has_start) {
            return Err(RoleError::StillGranted { grant: grant.clone(), role: role.clone() }.into());
        }
    }
    Ok(())
}
