//! Detects HTTP/2 clients that do not accept their responses. TCP's timeout does not catch such clients, because they
//! keep reading other frames.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::Limit;
use kv_core::listener::STALL_MAX;
use parking_lot::Mutex;
use runtime::time::{Instant, sleep};

/// Consecutive parts whose deadlines differ by at most this time share an entry, which keeps the list short under load.
const GROUP_SPAN: Duration = Duration::from_secs(1);
/// The deadline of a part is [`STALL_MAX`] plus the time that it takes to send at this rate.
pub const BYTES_PER_SECOND_MIN: usize = 256 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The deadlines of a connection's unsent response parts. Each part holds a reference to its group, and the connection
/// drops a part when it has sent it.
#[derive(Default)]
pub(super) struct Unsent(Mutex<Vec<(Arc<()>, Instant)>>);

struct Part<G> {
    bytes: Bytes,
    _group: Arc<()>,
    _guard: G,
}

impl<G> AsRef<[u8]> for Part<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Unsent {
    /// Gives a part of a response its deadline, and keeps `guard` until the part is sent.
    pub(super) fn track<G: Send + 'static>(&self, bytes: Bytes, guard: G) -> Bytes {
        let deadline = Instant::now() + STALL_MAX + Duration::from_secs((bytes.len() / BYTES_PER_SECOND_MIN) as u64);
        let mut groups = self.0.lock();
        let last = groups.last().filter(|(_, shared)| (deadline..=deadline + GROUP_SPAN).contains(shared));
        let last = last.map(|(group, _)| group.clone());
        let group = last.unwrap_or_else(|| {
            let group = Arc::new(());
            groups.push((group.clone(), deadline + GROUP_SPAN));
            group
        });
        Bytes::from_owner(Part { bytes, _group: group, _guard: guard })
    }

    /// Completes when a part has missed its deadline.
    pub(super) async fn stalled(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut groups = self.0.lock();
            groups.retain(|(group, _)| Arc::strong_count(group) > 1);
            if groups.iter().any(|(_, deadline)| *deadline <= Instant::now()) {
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
    async fn a_part_of_any_size_that_stays_unsent_is_a_stall() {
        for bytes in [1, 100_000] {
            let unsent = Unsent::default();
            let stalls_within = async |time| runtime::time::timeout(time, unsent.stalled()).await.is_ok();
            drop(unsent.track(vec![0; bytes].into(), ()));
            assert!(!stalls_within(2 * STALL_MAX).await);
            let _part = unsent.track(vec![0; bytes].into(), ());
            assert!(!stalls_within(STALL_MAX / 2).await);
            assert!(stalls_within(STALL_MAX).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_counts_until_its_parts_are_sent_and_parts_share_an_entry() {
        let (unsent, request) = (Unsent::default(), Arc::new(()));
        let parts: Vec<_> = (0..100).map(|_| unsent.track("x".into(), request.clone())).collect();
        assert_eq!((Arc::strong_count(&request), unsent.0.lock().len()), (101, 1));
        drop(parts);
        assert_eq!(Arc::strong_count(&request), 1);
    }
}
