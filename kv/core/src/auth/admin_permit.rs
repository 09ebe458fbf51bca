//! Checks the admin role again before each step of a membership change or an engine switch.

use async_trait::async_trait;
use consensus_api::{Permit, Rejection};

use super::{Auth, Need, Principal};

/// A permit that lasts as long as its principal is an admin of the cluster.
pub(crate) struct AdminPermit<'a> {
    pub(crate) auth: &'a Auth,
    pub(crate) principal: &'a Principal,
    pub(crate) is_forced: bool,
}

#[async_trait]
impl Permit for AdminPermit<'_> {
    /// Unlike [`Auth::authorize`], this never relies on the local users: a node that lags can still reach the leader.
    async fn check(&self) -> Result<(), Rejection> {
        let AdminPermit { auth, principal, .. } = *self;
        if !principal.is_built_in_admin() && auth.is_in_use(&auth.users()) && !auth.catch_up().await {
            return Err(Rejection::NotReady);
        }
        let check = |permissions: &super::Permissions| permissions.check(Need::CLUSTER_ADMIN);
        let permissions = auth.permissions_for(principal, &check).await.map_err(|_| Rejection::NotReady)?;
        check(&permissions).map_err(|_| Rejection::NotPermitted)
    }

    fn is_forced(&self) -> bool {
        self.is_forced
    }
}
