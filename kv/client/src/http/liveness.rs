//! Decides when the HTTP client [probes](crate::silence) a node.
//!
//! The connections of a killed node are reset, but a paused or unreachable node just sends nothing. So if a request has
//! to wait and no other request gets a response from its node, the client sends that node a probe. A probe may need a new
//! connection, so its round trip is measured at the other nodes. A client whose own link is down therefore leaves no node.
//!
//! All requests of a client share one probe for each node, so an overloaded node gets few probes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use runtime::time::{Instant, sleep, sleep_until};
use tokio::sync::Mutex;

use crate::silence::Probe;

/// How long the client waits for a response before the first probe, for that probe before it probes other nodes, and
/// at least after their response.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(50);
/// The maximum time between probes. Each probe doubles the time until the next probe.
pub(super) const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The path of a probe. Every response counts, whatever its status.
pub(super) const PROBE_PATH: &str = "/health/live";

#[derive(Debug, Default)]
struct NodeLiveness {
    responses: AtomicU64,
    /// When the node was last found silent. The lock is held during a probe.
    found_silent: Mutex<Option<Instant>>,
}

/// The evidence that the nodes are running, by the index of their endpoint.
#[derive(Debug)]
pub(super) struct Liveness(Vec<NodeLiveness>);

impl Liveness {
    pub(super) fn new(endpoints: usize) -> Liveness {
        Liveness((0..endpoints).map(|_| NodeLiveness::default()).collect())
    }

    pub(super) fn on_response(&self, at: usize) {
        self.0[at].responses.fetch_add(1, Ordering::Relaxed);
    }

    /// Completes once the node `at` is silent, which never happens if it is the only node. The first probe is sent
    /// after `delay`. `probe` returns whether the node with that index has responded.
    pub(super) async fn wait_until_silent<F: Future<Output = bool>>(
        &self,
        at: usize,
        mut delay: Duration,
        probe: impl Fn(usize) -> F,
    ) {
        if self.0.len() == 1 {
            return std::future::pending().await;
        }
        let (node, since) = (&self.0[at], Instant::now());
        loop {
            let responses = node.responses.load(Ordering::Relaxed);
            let has_responded = || node.responses.load(Ordering::Relaxed) != responses;
            sleep(delay).await;
            delay = (2 * delay).min(PROBE_INTERVAL_MAX);
            let mut found_silent = node.found_silent.lock().await;
            if found_silent.is_some_and(|found| found >= since) {
                return;
            }
            if has_responded() {
                continue;
            }
            tokio::select! {
                biased;
                // A failed probe counts too. A node that refuses new connections may be completing its requests.
                _ = probe(at) => self.on_response(at),
                () = self.wait_for_other_node(at, &probe) => if !has_responded() {
                    *found_silent = Some(Instant::now());
                    return;
                },
            }
        }
    }

    /// Probes the other nodes. Completes when the node `at` is silent by the round trip of the first of them.
    async fn wait_for_other_node<F: Future<Output = bool>>(&self, at: usize, probe: &impl Fn(usize) -> F) {
        sleep(PROBE_DELAY).await;
        let since = Instant::now();
        let mut probes: FuturesUnordered<F> = (0..self.0.len()).filter(|other| *other != at).map(probe).collect();
        while let Some(has_responded) = probes.next().await {
            if has_responded {
                let mut probe = Probe::sent(since.elapsed(), Instant::now());
                while !probe.is_silent() {
                    sleep_until(probe.check_due()).await;
                    probe.on_missed(PROBE_DELAY, Instant::now());
                }
                return;
            }
        }
        std::future::pending().await
    }
}
