//! Detects HTTP/2 clients that do not accept their responses. TCP's timeout does not catch such clients, because they
//! keep reading other frames.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kv_core::listener::STALL_MAX;
use kv_core::metrics::Limit;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Response chunks up to this size have no deadline, because they reserve none of the memory that clients share.
const LARGE_BYTES: usize = 16 << 10;
/// The deadline of a part is [`STALL_MAX`] plus the time that it takes to send at this rate.
const BYTES_PER_SECOND_MIN: usize = 256 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The large parts of a connection's responses, with their deadlines. The connection drops a part when it has sent it.
#[derive(Default)]
pub(super) struct Unsent(Mutex<Vec<(Weak<Bytes>, Instant)>>);

struct Part(Arc<Bytes>);

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Unsent {
    pub(super) fn track(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= LARGE_BYTES {
            return bytes;
        }
        let deadline = Instant::now() + STALL_MAX + Duration::from_secs((bytes.len() / BYTES_PER_SECOND_MIN) as u64);
        let part = Arc::new(bytes);
        self.0.lock().push((Arc::downgrade(&part), deadline));
        Bytes::from_owner(Part(part))
    }

    /// Completes when a part has missed its deadline.
    pub(super) async fn stalled(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut parts = self.0.lock();
            parts.retain(|(part, _)| part.strong_count() > 0);
            if parts.iter().any(|(_, deadline)| *deadline <= Instant::now()) {
                Limit::SlowClients.report();
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_part_that_stays_unsent_is_a_stall() {
        let unsent = Unsent::default();
        let stalls_within = async |time| tokio::time::timeout(time, unsent.stalled()).await.is_ok();
        let _small = unsent.track(vec![0; LARGE_BYTES].into());
        drop(unsent.track(vec![0; LARGE_BYTES + 1].into()));
        assert!(!stalls_within(2 * STALL_MAX).await);
        let _large = unsent.track(vec![0; LARGE_BYTES + 1].into());
        assert!(!stalls_within(STALL_MAX / 2).await);
        assert!(stalls_within(STALL_MAX).await);
    }
}
