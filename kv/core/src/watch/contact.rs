//! Detects whether a node still receives the cluster's writes.
//!
//! A partitioned node applies nothing, which looks the same as an idle cluster. The node's role is not a reliable
//! signal: a node whose disk hangs may still follow a leader. So
//! an idle node performs a linearizable read, which waits until the node has applied every acknowledged write.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::Rejection;
use kv_api::protocol::Consistency;
use runtime::time::Instant;
use tokio::sync::Mutex;

use crate::backend::Backend;
use crate::error::Error;

/// The interval between two checks is two election timeouts, clamped to these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A read waits at least this long, so that a busy node does not count as partitioned.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// A state machine that needs longer for one entry hangs. The largest range delete takes a fraction of this time.
const APPLY_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Contact {
    backend: Arc<Backend>,
    /// The time at which the last check finished, and its outcome.
    last: Mutex<Option<(Instant, Result<(), Error>)>>,
}

impl Contact {
    pub(super) fn new(backend: Arc<Backend>) -> Contact {
        Contact { backend, last: Mutex::default() }
    }

    /// Checks periodically that the node is in contact with the leader, and returns the error once it is not.
    pub(super) async fn lost(&self) -> Error {
        loop {
            runtime::time::sleep(self.interval()).await;
            let checked = tokio::select! {
                biased;
                checked = self.check() => checked,
                error = self.isolated() => Err(Error::Partitioned(Box::new(error))),
            };
            if let Err(error) = checked {
                // A watch that resumes here is sent on at once. A running check will record its own outcome.
                if let Ok(mut last) = self.last.try_lock()
                    && last.as_ref().is_none_or(|(at, _)| at.elapsed() >= self.interval())
                {
                    *last = Some((Instant::now(), Err(error.clone())));
                }
                return error;
            }
        }
    }

    /// Completes once the node has had no leader for as long as an election may take, and is connected to too few voters to
    /// get one. A read need not time out then.
    async fn isolated(&self) -> Error {
        let mut led_at = Instant::now();
        loop {
            runtime::time::sleep(INTERVAL_MIN).await;
            let engine = self.backend.log.status().engine;
            if engine.leader.is_some() {
                led_at = Instant::now();
            } else if led_at.elapsed() >= 2 * self.backend.settings.election_timeout
                && let Err(cause) = self.backend.check_quorum(&engine)
            {
                return cause;
            }
        }
    }

    /// Waits until this node has applied every write that was acknowledged before the call. The timeout is long enough
    /// to elect another leader.
    pub(super) async fn read(&self) -> Result<(), Error> {
        let timeout = TIMEOUT_MIN.max(4 * self.backend.settings.election_timeout);
        let outcome = self.backend.barrier(Consistency::Linearizable, timeout).await;
        outcome.map_err(|cause| match cause {
            // The node is overloaded, which does not mean that it has lost contact.
            Error::Log(Rejection::Busy) => cause,
            Error::Log(Rejection::StateMachineLags { .. }) if self.is_applying() => Error::Log(Rejection::Busy),
            _ => Error::Partitioned(Box::new(cause)),
        })
    }

    /// Returns whether the state machine is at work. If it is idle and lags, the node's disk hangs.
    fn is_applying(&self) -> bool {
        let busy_for = self.backend.log.status().stalls.applier;
        !busy_for.is_zero() && busy_for < APPLY_TIME_MAX
    }

    /// Checks that a linearizable read succeeds, or reuses the outcome of a recent check. All watches share one read at
    /// a time.
    pub(super) async fn check(&self) -> Result<(), Error> {
        let since = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((at, outcome)) = &*last
            && (since < *at + self.interval() || (outcome.is_err() && self.lacks_peers()))
        {
            return outcome.clone();
        }
        let outcome = match self.read().await {
            Err(Error::Log(Rejection::Busy)) => Ok(()),
            outcome => outcome,
        };
        *last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    /// A load balancer may lead a watch back to a partitioned node again and again, and each read would take seconds.
    fn lacks_peers(&self) -> bool {
        let engine = self.backend.log.status().engine;
        engine.leader.is_none() && self.backend.check_quorum(&engine).is_err()
    }

    fn interval(&self) -> Duration {
        (2 * self.backend.settings.election_timeout).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}
