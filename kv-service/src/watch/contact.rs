//! Finds out whether a node still gets the cluster's writes.
//!
//! A partitioned node applies nothing, which looks the same as a cluster without writes. The node's role tells too
//! little: a learner does not notice that its leader is gone, and a node whose disk hangs may still follow a leader. So
//! a quiet node makes a linearizable read, which waits until it has applied every write that was acknowledged before.

use std::time::Duration;

use consensus_api::{Rejection, RequestError};
use kv_client::protocol::Consistency;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::service::Service;

/// The bounds of the time between two reads. Within these bounds, it is two election timeouts.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A read waits at least this long, so that a busy node does not count as partitioned.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Contact {
    election_timeout: Duration,
    /// The end of the last read, and its outcome.
    last: Mutex<Option<(Instant, Result<(), RequestError>)>>,
}

impl Contact {
    pub(super) fn new(election_timeout: Duration) -> Contact {
        Contact { election_timeout, last: Mutex::default() }
    }

    /// Returns how often to check a node that has no new revisions.
    pub(super) fn interval(&self) -> Duration {
        (2 * self.election_timeout).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Waits until this node has applied every write that was acknowledged before the call. The timeout is long enough
    /// to elect another leader.
    pub(super) async fn read(&self, service: &Service) -> Result<(), RequestError> {
        let timeout = TIMEOUT_MIN.max(4 * self.election_timeout);
        service.wait_until_consistent(Consistency::Linearizable, timeout).await
    }

    /// Makes sure that a read succeeds now, or did so a moment ago. All watchers share one read at a time.
    pub(super) async fn check(&self, service: &Service) -> Result<(), RequestError> {
        let since = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((at, outcome)) = &*last
            && since < *at + self.interval()
        {
            return outcome.clone();
        }
        let outcome = match self.read(service).await {
            // The node is overloaded, which does not mean that it has lost contact.
            Err(RequestError::Rejected(Rejection::Busy)) => Ok(()),
            outcome => outcome,
        };
        *last = Some((Instant::now(), outcome.clone()));
        outcome
    }
}
