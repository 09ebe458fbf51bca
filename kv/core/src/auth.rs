//! Authenticates and authorizes the requests of all front ends. `docs/security.md` describes the rules.
//!
//! ```text
//!   certificate, credentials ─▶ Principal ─┐
//!   users, as this node has applied them ──┴▶ Permissions ─▶ allowed
//!                                                 └ denied ─▶ hash the password, catch up, decide again
//! ```
//!
//! A front end creates a [`Principal`] for each connection or request. Writes, gets, scans and watchers check its
//! permissions themselves. Before a multi-version read the front end must call [`Auth::authorize`], and before an
//! administrative request [`Auth::authorize_audited`].

mod admin_permit;
mod audit;
mod caller;
mod changes;
mod confirmation;
mod login;
mod named_roles;
mod passwords;
mod permissions;
mod principal;
mod removed_nodes;
mod revocation;
mod ticket;
mod token_name;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_api::protocol::Consistency;
use kv_machine::AuthState;

use crate::backend::{Backend, SharedBarrier};
use crate::certificates::Certificates;
use crate::error::AuthError;
use crate::fairness::Account;
use passwords::Passwords;
use permissions::Enforcement;

pub(crate) use admin_permit::AdminPermit;
pub use audit::AuditLine;
pub use caller::{Api, Caller};
pub use changes::{CredentialRules, GRANTS_MAX, TOKENS_MAX, USERS_MAX};
pub use confirmation::ConfirmedVersions;
pub use login::LoginError;
pub use named_roles::{ROLES_MAX, ROLES_PER_USER_MAX, RoleRequest};
pub use permissions::{Need, Permissions};
pub use principal::{ADMIN, Principal};

/// The time limit for catching up with the leader's version of the users.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of times that an entry is proposed while the users keep changing.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// Checks credentials and permissions against the replicated users, and changes the users.
pub struct Auth {
    backend: Arc<Backend>,
    certificates: Certificates,
    passwords: Passwords,
    confirmed: ConfirmedVersions,
    barrier: Arc<SharedBarrier>,
    /// Whether the node started without users. Such a node may apply outdated versions of the users while it catches
    /// up.
    started_without_users: bool,
    /// Whether the node has caught up with the leader at least once since it started.
    has_caught_up: AtomicBool,
}

impl Auth {
    pub(crate) fn new(backend: Arc<Backend>, certificates: Certificates, confirmed: ConfirmedVersions) -> Auth {
        Auth {
            confirmed,
            certificates,
            passwords: Passwords::new(),
            started_without_users: backend.kv.auth().version == 0,
            has_caught_up: AtomicBool::new(false),
            barrier: SharedBarrier::new(backend.clone(), Consistency::Linearizable),
            backend,
        }
    }

    /// Returns the users that this node has applied.
    pub fn users(&self) -> Arc<AuthState> {
        self.backend.kv.auth()
    }

    /// Returns whether the cluster has ever had users, even if this node has not applied that yet.
    pub fn has_users(&self) -> bool {
        self.is_in_use(&self.users())
    }

    fn is_in_use(&self, state: &AuthState) -> bool {
        state.version > 0 || self.backend.peers.users_version() > 0
    }

    /// Returns the highest version of the users that this node has applied or heard of.
    pub fn known_version(&self) -> u32 {
        self.users().version.max(self.backend.peers.users_version())
    }

    /// Returns the principal's permissions according to the users that this node has applied. Never waits.
    pub fn permissions(&self, principal: &Principal) -> Permissions {
        // Load the flag before the state, so that the state is at least as new as the flag.
        let has_caught_up = self.has_caught_up.load(Ordering::Acquire);
        let state = self.users();
        let may_be_behind = !has_caught_up && self.is_in_use(&state);
        let enforcement = match may_be_behind {
            _ if self.is_in_use(&state) && !self.is_member() => Enforcement::UsersOutdated,
            true if state.version < self.backend.peers.users_version() => Enforcement::UsersOutdated,
            true if self.started_without_users => Enforcement::UsersUnknown,
            true => Enforcement::Roles,
            false if state.is_enabled => Enforcement::Roles,
            false => Enforcement::Off,
        };
        let permissions = Permissions::new(principal, state, enforcement);
        match self.removed_node(principal) {
            Some(node) => permissions.unauthenticated(AuthError::RemovedNode { node }),
            None => permissions,
        }
    }

    /// Returns the account of a principal according to the users that this node has applied. Never waits. A password
    /// counts only once a request has been authorized with it.
    pub fn account(&self, principal: &Principal) -> Account {
        self.permissions(principal).account()
    }

    /// Checks that the principal has the permission for `need`. For an administrative request, the node first catches
    /// up with the leader if it can reach a quorum.
    ///
    /// # Errors
    /// An [`AuthError`] if the request is denied, or if the node cannot decide now.
    pub async fn authorize(&self, principal: &Principal, need: Need<'_>) -> Result<(), AuthError> {
        if matches!(need, Need::Admin(_)) && !principal.is_built_in_admin() && self.is_in_use(&self.users()) {
            // Without a quorum, the locally stored users apply, so that an admin can still save a backup.
            self.catch_up().await;
        }
        self.permissions_for(principal, &|permissions| permissions.check(need)).await?.check(need)
    }

    /// Returns the local permissions if they pass `check`; otherwise verifies the password and catches up with the
    /// leader first. A new user or role therefore takes effect immediately on every node. The returned permissions may
    /// still fail `check`.
    ///
    /// # Errors
    /// [`AuthError::Busy`] if too many passwords are waiting to be hashed; [`AuthError::Unconfirmed`] if the local
    /// users deny the request and the node cannot catch up.
    pub async fn permissions_for(
        &self,
        principal: &Principal,
        check: &(dyn Fn(&Permissions) -> Result<(), AuthError> + Sync),
    ) -> Result<Permissions, AuthError> {
        let permissions = self.permissions(principal);
        if check(&permissions).is_ok() || !self.is_in_use(&permissions.state) {
            return Ok(permissions);
        }
        // Box this future, to keep the futures of allowed requests small.
        Box::pin(async move {
            let hashed_at = permissions.state.version;
            self.passwords.verify(principal, &permissions.state).await?;
            let permissions = self.permissions(principal);
            let Err(denial) = check(&permissions) else { return Ok(permissions) };
            if !self.catch_up().await {
                self.audit_credentials(principal, &permissions);
                let is_certain = principal.is_anonymous() && permissions.state.is_enabled;
                return if is_certain { Ok(permissions) } else { Err(AuthError::Unconfirmed(Box::new(denial))) };
            }
            let state = self.users();
            if state.version != hashed_at {
                self.passwords.verify(principal, &state).await?;
            }
            let permissions = self.permissions(principal);
            self.audit_credentials(principal, &permissions);
            Ok(permissions)
        })
        .await
    }

    /// Checks an authorized request again after it has waited, for example for a read barrier: the node may have
    /// applied a revocation meanwhile. Never waits.
    ///
    /// # Errors
    /// The errors of [`Permissions::check`].
    pub fn check_again(&self, principal: &Principal, need: Need<'_>) -> Result<(), AuthError> {
        self.permissions(principal).check(need)
    }

    /// Logs a failed login if the password or token is wrong. Every API checks credentials through this path.
    fn audit_credentials(&self, principal: &Principal, permissions: &Permissions) {
        if permissions.check(Need::User) == Err(AuthError::WrongCredentials) {
            AuditLine::log_failed_login(principal, &permissions.state);
        }
    }

    /// Starts the audit line of a request. `action` may contain text from the client, but no secret.
    pub fn audit(&self, principal: &Principal, action: String) -> AuditLine {
        AuditLine::new(principal, &self.users(), action)
    }

    /// Works like [`Auth::authorize`], and records the decision in the audit line.
    ///
    /// # Errors
    /// The errors of [`Auth::authorize`].
    pub async fn authorize_audited(
        &self,
        principal: &Principal,
        need: Need<'_>,
        line: &mut AuditLine,
    ) -> Result<(), AuthError> {
        let decision = self.authorize(principal, need).await;
        match &decision {
            // Any user passes `Need::User`, and could otherwise flood the log with invalid requests.
            Ok(()) if matches!(need, Need::User) && !self.permissions(principal).has_admin_role() => {}
            Ok(()) => line.let_in(principal, &self.users()),
            Err(denial) => line.set_outcome(Err(denial.code())),
        }
        decision
    }

    /// Waits up to two seconds until this node has applied all acknowledged changes, and returns whether it succeeded.
    /// Callers share one read barrier, because clients without credentials can trigger this call.
    pub async fn catch_up(&self) -> bool {
        if !self.backend.may_serve(&self.backend.log.status()) {
            return false;
        }
        let has_caught_up =
            matches!(runtime::time::timeout(CATCH_UP_TIMEOUT, self.barrier.pass(CATCH_UP_TIMEOUT)).await, Ok(Ok(())));
        self.has_caught_up.fetch_or(has_caught_up, Ordering::Release);
        has_caught_up
    }
}
