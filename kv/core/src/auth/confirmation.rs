//! Makes a change that takes access away wait for every member.
//!
//! **The guarantee.** Once such a change has succeeded, no member decides by the earlier users, even without a quorum and
//! after a restart.
//!
//! A node that serves stale reads without a quorum cannot know what the others have changed. So a quorum is not enough:
//! each member must confirm that it has applied the change, and that its disk remembers the version. The change itself
//! needs only a quorum, so a member that is down delays no revocation at the other members.

use std::time::Duration;

use consensus_api::NodeId;
use kv_api::protocol::ErrorCode;
use kv_machine::{AuthChange, AuthState, User};
use runtime::time::Instant;

use super::Auth;
use crate::error::{Error, Unknown};

/// Returns the highest version of the users that a member has applied and durably recorded, as far as this node has heard.
pub type ConfirmedVersions = Box<dyn Fn(NodeId) -> u32 + Send + Sync>;

/// The interval at which the members' confirmations are polled, which are in this node's memory.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns whether `before` lets a client do something that `after` may deny.
pub(super) fn takes_access_away(before: &AuthState, after: &AuthState) -> bool {
    let keeps_access = |(name, old): (&String, &std::sync::Arc<User>)| {
        after.users.get(name).is_some_and(|new| {
            old.password.is_none_or(|password| new.password == Some(password))
                && old.tokens.iter().all(|(label, hash)| new.tokens.get(label) == Some(hash))
                && before.grants_of(old).all(|grant| after.grants_of(new).any(|kept| kept == grant))
        })
    };
    after.is_enabled && !(before.is_enabled && before.users.iter().all(keeps_access))
}

/// Returns whether the change puts a new token in the place of an old one. Only a successful response has the new token.
pub(super) fn replaces_token(state: &AuthState, change: &AuthChange) -> bool {
    let AuthChange::PutUser { name, user } = change else { return false };
    let mut old = state.users.get(name).into_iter().flat_map(|old| &old.tokens);
    old.any(|(label, hash)| user.tokens.get(label).is_some_and(|new| new != hash))
}

impl Auth {
    /// Waits until every member has confirmed this version of the users.
    ///
    /// # Errors
    /// The code is [`ErrorCode::UnknownOutcome`] if a member has not. The error comes after half of `left`, so that it
    /// reaches the client before the client gives up.
    pub(super) async fn wait_for_members(&self, version: u32, left: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + left / 2;
        while let Some(missing) = self.members_that(|node| (self.confirmed)(node) < version) {
            if Instant::now() >= deadline {
                return Err(Unknown::Unconfirmed(missing).into());
            }
            runtime::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Refuses to replace a token while a member could not confirm that, because the new token would be lost.
    pub(super) fn check_members_are_connected(&self) -> Result<(), Error> {
        let is_away = |node| node != self.backend.node() && !self.backend.peers.is_connected(node);
        let Some(missing) = self.members_that(is_away) else { return Ok(()) };
        let message = format!(
            "the token was not replaced, because there is no connection to {missing}, which would still accept it; create \
             a token with another label, and then revoke this one"
        );
        Err(Error::refused(ErrorCode::MemberNotReady, message))
    }

    /// Names the members for which `is_missing` holds, if there are any.
    fn members_that(&self, is_missing: impl Fn(NodeId) -> bool) -> Option<String> {
        let membership = self.backend.log.status().engine.membership;
        let missing = membership.members.keys().filter(|node| is_missing(**node));
        missing.map(|node| format!("node {node}")).reduce(|others, next| format!("{others} and {next}"))
    }
}
