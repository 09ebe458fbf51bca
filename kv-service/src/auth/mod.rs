//! Decides who may do what, for every interface. `docs/security.md` has the rules.
//!
//! ```text
//!   certificate, credentials ─▶ Principal ─┐
//!   users, as this node has applied them ──┴▶ Permissions ─▶ allowed
//!                                                 └ denied ─▶ hash the password, catch up with the leader, decide again
//! ```
//!
//! An interface makes a [`Principal`] for each connection or request, and then:
//!
//! | to | it calls |
//! | --- | --- |
//! | write | [`Service::submit`]; the state machine rejects what an old state has allowed |
//! | read or watch | [`Service::authorize`] or [`Service::permissions`], after each wait and before it sends keys |
//! | administer | [`Service::authorize`], within an [`AuditLine`] |

mod audit;
mod changes;
mod error;
mod login;
mod passwords;
mod permissions;
mod principal;
mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_client::protocol::Consistency;
use kv_machine::AuthState;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::features::{Feature, PeerLevels};
use crate::service::Service;
use passwords::Passwords;
use permissions::Enforcement;

pub use audit::AuditLine;
pub use error::AuthError;
pub(crate) use login::LoginError;
pub use permissions::{Need, Permissions};
pub use principal::Principal;

/// How long a decision waits for the current users.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of times that an entry is proposed while the users keep changing.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// What a node needs for its decisions besides the replicated users.
pub struct Auth {
    peers: Arc<dyn PeerLevels>,
    passwords: Passwords,
    /// A node that starts without users may apply outdated users while it catches up.
    started_without_users: bool,
    /// Whether the node has had the current users at some time since its start.
    has_caught_up: AtomicBool,
    /// When the last successful read barrier began.
    last_barrier: Mutex<Option<Instant>>,
}

impl Auth {
    /// Creates the node's authorization state. `stored` is the state that the node starts with.
    pub fn new(stored: &AuthState, peers: Arc<dyn PeerLevels>) -> Auth {
        Auth {
            peers,
            passwords: Passwords::new(),
            started_without_users: stored.version == 0,
            has_caught_up: AtomicBool::new(false),
            last_barrier: Mutex::default(),
        }
    }

    /// Returns whether the cluster has ever had users, even if this node has not applied that yet.
    pub(crate) fn is_in_use(&self, state: &AuthState) -> bool {
        state.version > 0 || self.peers.is_required(Feature::Users)
    }
}

impl Service {
    /// Returns the principal's permissions according to the users that this node has applied. Never waits.
    pub fn permissions(&self, principal: &Principal) -> Permissions {
        // The order matters: the state must not be older than the flag.
        let has_caught_up = self.auth.has_caught_up.load(Ordering::Acquire);
        let state = self.kv.auth();
        let may_be_behind = !has_caught_up && self.auth.is_in_use(&state);
        let enforcement = match may_be_behind {
            true if self.auth.started_without_users => Enforcement::UsersUnknown,
            true => Enforcement::Roles,
            false if state.is_enabled => Enforcement::Roles,
            false => Enforcement::Off,
        };
        Permissions::new(principal, state, enforcement)
    }

    /// Checks that the principal may do this. Before administration, the node catches up if it reaches a quorum.
    ///
    /// # Errors
    /// [`AuthError`]: a denial, or why the node cannot decide now.
    pub async fn authorize(&self, principal: &Principal, need: Need<'_>) -> Result<(), AuthError> {
        if matches!(need, Need::Admin(_)) && !principal.is_built_in_admin() && self.auth.is_in_use(&self.kv.auth()) {
            // Without a quorum the stored users count, so that an admin can still save a backup.
            self.catch_up().await;
        }
        self.permissions_for(principal, &|permissions| permissions.check(need)).await?.check(need)
    }

    /// Returns the local permissions if they pass `check`; otherwise catches up with the leader first. So a new user or
    /// role takes effect at once on every node.
    ///
    /// # Errors
    /// [`AuthError::Busy`], [`AuthError::Unconfirmed`].
    pub async fn permissions_for(
        &self,
        principal: &Principal,
        check: &(dyn Fn(&Permissions) -> Result<(), AuthError> + Sync),
    ) -> Result<Permissions, AuthError> {
        let permissions = self.permissions(principal);
        if check(&permissions).is_ok() || !self.auth.is_in_use(&permissions.state) {
            return Ok(permissions);
        }
        // Box this future, to keep the futures of allowed requests small.
        Box::pin(async move {
            let hashed_at = permissions.state.version;
            self.auth.passwords.verify(principal, &permissions.state).await?;
            let permissions = self.permissions(principal);
            let Err(denial) = check(&permissions) else { return Ok(permissions) };
            if !self.catch_up().await {
                let is_certain = principal.is_anonymous() && permissions.state.is_enabled;
                return if is_certain { Ok(permissions) } else { Err(AuthError::Unconfirmed(Box::new(denial))) };
            }
            let state = self.kv.auth();
            if state.version != hashed_at {
                self.auth.passwords.verify(principal, &state).await?;
            }
            Ok(self.permissions(principal))
        })
        .await
    }

    /// Waits until this node has applied all acknowledged changes, and returns whether it has. All callers share one read
    /// barrier at a time, because clients without credentials can cause them.
    pub(crate) async fn catch_up(&self) -> bool {
        let since = Instant::now();
        let shared = async {
            let mut last = self.auth.last_barrier.lock().await;
            if last.is_none_or(|began| began <= since) {
                let began = Instant::now();
                self.log.status().engine.leader?;
                self.wait_until_consistent(Consistency::Linearizable, CATCH_UP_TIMEOUT).await.ok()?;
                *last = Some(began);
                self.auth.has_caught_up.store(true, Ordering::Release);
            }
            Some(())
        };
        matches!(tokio::time::timeout(CATCH_UP_TIMEOUT, shared).await, Ok(Some(())))
    }
}
