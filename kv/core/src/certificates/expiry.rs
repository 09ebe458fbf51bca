//! Warns before a certificate expires.

use std::time::Duration;

use kv_api::protocol::DaysLeft;

use super::Certificates;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Logs a warning once a day while a certificate is about to expire. Never returns.
pub(super) async fn warn(certificates: &Certificates) {
    let mut checked = None;
    loop {
        let expires_unix_s = certificates.expires_unix_s();
        let left = DaysLeft::until(expires_unix_s);
        if checked.replace(left) != Some(left)
            && let Some(warning) = left.warning()
        {
            tracing::warn!(expires_unix_s, "{warning}");
        }
        runtime::time::sleep(CHECK_INTERVAL).await;
    }
}
