//! Finds out whether a node still gets the cluster's writes.
//!
//! A partitioned node applies nothing, which looks the same as a cluster without writes. The node's role tells too
//! little: a learner does not notice that its leader is gone, and a node whose disk hangs may still follow a leader. So
//! a quiet node makes a linearizable read, which waits until it has applied every write that was acknowledged before.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::Rejection;
use kv_api::protocol::Consistency;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::backend::Backend;
use crate::error::Error;

/// The bounds of the time between two reads. Within these bounds, it is two election timeouts.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A read waits at least this long, so that a busy node does not count as partitioned.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);

pub(super) struct Contact {
    backend: Arc<Backend>,
    /// The end of the last read, and its outcome.
    last: Mutex<Option<(Instant, Result<(), Error>)>>,
}

impl Contact {
    pub(super) fn new(backend: Arc<Backend>) -> Contact {
        Contact { backend, last: Mutex::default() }
    }

    /// Checks the contact at intervals, and completes when it is lost.
    pub(super) async fn lost(&self) -> Error {
        loop {
            tokio::time::sleep(self.interval()).await;
            if let Err(error) = self.check().await {
                return error;
            }
        }
    }

    /// Waits until this node has applied every write that was acknowledged before the call. The timeout is long enough
    /// to elect another leader.
    pub(super) async fn read(&self) -> Result<(), Error> {
        let timeout = TIMEOUT_MIN.max(4 * self.backend.settings.election_timeout);
        let outcome = self.backend.barrier(Consistency::Linearizable, timeout).await;
        outcome.map_err(|cause| Error::Partitioned(Box::new(cause)))
    }

    /// Makes sure that a read succeeds now, or did so a moment ago. All watches share one read at a time.
    pub(super) async fn check(&self) -> Result<(), Error> {
        let since = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((at, outcome)) = &*last
            && since < *at + self.interval()
        {
            return outcome.clone();
        }
        let outcome = match self.read().await {
            // The node is overloaded, which does not mean that it has lost contact.
            Err(Error::Partitioned(cause)) if *cause == Error::Log(Rejection::Busy) => Ok(()),
            outcome => outcome,
        };
        *last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    fn interval(&self) -> Duration {
        (2 * self.backend.settings.election_timeout).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}
