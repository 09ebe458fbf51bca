//! Waits until this node may serve a linearizable read. A read that only another node can serve fails early, so that its client
//! moves there.

use std::time::Duration;

use consensus_api::{LogIndex, ReadMode, Rejection, RequestError};
use runtime::time::{Instant, sleep};

use super::{RETRY_PAUSE, Replica, millis};
use crate::driver::Request;
use crate::pending::{Awaits, Response};

/// A disk counts as hung after this many attempt timeouts. With syncs of a second, a write waits for two of them.
const HUNG_DISK_ATTEMPTS: u32 = 2;

impl Replica {
    pub(super) async fn barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        tokio::select! {
            biased;
            index = self.wait_for_read_index(mode, timeout) => index,
            lag = self.left_behind() => Err(lag.into()),
        }
    }

    /// Completes once the others have committed entries that this node cannot apply, because its disk hangs.
    async fn left_behind(&self) -> Rejection {
        let limit = self.attempt_timeout.saturating_mul(HUNG_DISK_ATTEMPTS);
        loop {
            sleep(limit.saturating_sub(self.shared.watchdog.stalls().disk).max(RETRY_PAUSE)).await;
            let entries = self.unapplied_entries();
            if entries > 0 && self.shared.watchdog.stalls().disk >= limit {
                return Rejection::StateMachineLags { entries };
            }
        }
    }

    async fn wait_for_read_index(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        let since = Instant::now();
        let awaits = if mode == ReadMode::Log { Awaits::Entry } else { Awaits::Index };
        let deadline = since + timeout;
        let request = |id| Request::Read { id, mode };
        let mut needs_leader = !matches!(mode, ReadMode::Quorum | ReadMode::Local);
        loop {
            let response = if needs_leader {
                self.request_leader(deadline, timeout, awaits, request).await?
            } else {
                self.request_once(deadline, std::future::pending(), awaits, request).await?
            };
            match response {
                Some(Response::Ready(index)) => return Ok(index),
                Some(Response::Applied(applied)) => return Ok(applied.index),
                // The cluster has switched to an engine without quorum reads.
                Some(Response::Rejected(Rejection::NoLeader | Rejection::NotLeader { .. })) => needs_leader = true,
                // The leader has changed, or a snapshot has replaced the read's entry. Repeat the read.
                Some(Response::Unknown) | None if Instant::now() < deadline => {}
                // A read changes nothing, so its outcome is never unknown. Without a quorum, the applier would be idle.
                Some(Response::Unknown) | None => {
                    let no_quorum = Rejection::NoQuorum { waited_ms: millis(since.elapsed()) };
                    return Err(self.lag_of_state_machine(Duration::ZERO).unwrap_or(no_quorum).into());
                }
                other => return Err(self.unexpected(other, since)),
            }
        }
    }
}
