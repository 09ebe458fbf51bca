//! What both test programs need.

use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// No passing test takes this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) async fn within_limit(test: impl Future<Output = ()>) {
    tokio::time::timeout(TEST_TIMEOUT, test).await.expect("the test ends in time");
}

/// Returns an address that no other test uses, even while its node is down: each process has its own loopback address.
pub(crate) fn unique_address() -> String {
    static PORT: AtomicU16 = AtomicU16::new(31_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    format!("127.{}.{middle}.{low}:{}", 128 | high, PORT.fetch_add(1, Ordering::Relaxed))
}
