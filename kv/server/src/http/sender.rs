//! The sender of the request that the current task serves.

use std::sync::Arc;

use kv_core::AuthError;
use kv_core::auth::Principal;
use kv_core::fairness::Account;

use super::errors::ApiError;

tokio::task_local! {
    /// The sender of the current request, unless its route is public.
    pub(super) static PRINCIPAL: Arc<Principal>;
    /// The account of that sender.
    pub(super) static ACCOUNT: Account;
}

/// Returns the sender of the current request. Fails on a public route.
pub(super) fn principal() -> Result<Arc<Principal>, ApiError> {
    PRINCIPAL.try_with(Arc::clone).map_err(|_| AuthError::Anonymous.into())
}

/// Returns the account of the current request. Public routes reserve no memory, and have no account.
pub(super) fn account() -> Account {
    ACCOUNT.try_with(|account| *account).unwrap_or(Account::Unlimited)
}
