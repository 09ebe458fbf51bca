//! Notices that a client is no longer a user, so that the front ends can release what it holds.
//!
//! Every request checks the permissions itself. But an idle connection, stream or waiting call makes no request, and
//! would otherwise outlive its user.

use std::time::Duration;

use kv_api::protocol::ErrorCode;

use super::{Auth, Need, Principal};
use crate::error::AuthError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive checks that must fail. The delay lets requests in progress get their denial, which tells
/// their client more than a closed connection does.
const DENIALS: u32 = 3;

impl Auth {
    /// Completes about three seconds after the principal's credentials have become invalid, and returns the denial. It
    /// does not complete while the node needs a quorum to confirm the denial and has none.
    pub async fn wait_for_revocation(&self, principal: &Principal) -> AuthError {
        let mut denials = 0;
        loop {
            runtime::time::sleep(CHECK_INTERVAL).await;
            match self.authorize(principal, Need::User).await {
                Err(denial) if matches!(denial.code(), ErrorCode::Unauthenticated | ErrorCode::Forbidden) => {
                    denials += 1;
                    if denials == DENIALS {
                        return denial;
                    }
                }
                _ => denials = 0,
            }
        }
    }
}
