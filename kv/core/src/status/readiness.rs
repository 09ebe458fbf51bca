//! Checks whether a write through this node would succeed now.
//!
//! Only a write can prove that, so a probe commits an empty entry and waits until this node has applied it. All checks
//! within a second share one probe, so health checks cost at most one entry per second. A slow probe commits a second
//! entry and takes the leader's reply to it, which tells a lagging node from a missing quorum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{LogIndex, ReadMode, Rejection, ReplicatedLog, RequestError, Stalls};
use parking_lot::Mutex;
use runtime::time::Instant;
use tokio::sync::watch;

use super::Status;
use crate::backend::NOT_A_MEMBER;
use crate::error::Error;

/// The minimum time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A node is not ready if its probe takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// If the disk or the state machine has stalled for at least this long, a failed probe reports the stall as its cause.
const STALL_MIN: Duration = Duration::from_secs(1);

impl Status {
    /// Checks that a write through this node would succeed now.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the node is not a member, has stalled, lags or still waits for its vote; otherwise
    /// the error of the probe.
    pub async fn check_ready(&self) -> Result<(), Error> {
        let (backend, status) = (&self.backend, self.replica());
        if !backend.settings.identity.is_in(&status.engine.membership) {
            return Err(Error::Unavailable(NOT_A_MEMBER.to_owned()));
        }
        if let Some(reason) = stall(status.stalls, PROBE_TIMEOUT) {
            return Err(Error::Unavailable(reason));
        }
        let outcome = match backend.may_serve(&status) {
            false => Err(Failure::Log(Rejection::NoLeader.into())),
            true => self.probes.share(&backend.log).await,
        };
        // Otherwise Kubernetes could stop the next pod while the cluster has one voter fewer.
        if outcome.is_ok() && self.awaits_vote() {
            return Err(Error::Unavailable("this node has joined, but does not vote yet; retry later".to_owned()));
        }
        outcome.map_err(|failure| match (stall(self.replica().stalls, STALL_MIN), failure) {
            (Some(reason), _) => Error::Unavailable(reason),
            (None, Failure::Log(error)) => backend.read_error(error),
            (None, Failure::Lags { applied, committed }) => Error::Unavailable(format!(
                "this node lags: it has applied entry {}, but the leader has applied entry {}; check the link from the \
                 leader, or use another node",
                applied.0, committed.0
            )),
        })
    }

    /// Returns whether the node has joined in order to vote, and its promotion is not in effect yet. An applied
    /// promotion does not suffice: in Multi-Paxos, it takes effect only after a window of further slots.
    fn awaits_vote(&self) -> bool {
        let (applied, node) = (self.backend.applied_members(), self.backend.node());
        let has_voted = match applied.latest.is_voter(node) {
            true => self.replica().engine.membership.voters.contains(&node),
            false => applied.voted.contains_key(&node),
        };
        self.wants_vote.fetch_and(!has_voted, Ordering::Relaxed) && !has_voted
    }
}

/// Returns an error message if the disk or the state machine has stalled for at least `min`.
fn stall(stalls: Stalls, min: Duration) -> Option<String> {
    let Stalls { disk, applier, .. } = stalls;
    if disk >= min {
        let seconds = disk.as_secs();
        return Some(format!("this node's disk has not completed a write for {seconds} s; check the disk"));
    }
    let seconds = applier.as_secs();
    (applier >= min).then(|| {
        format!("this node has been applying one batch or one snapshot for {seconds} s; check its disk and load")
    })
}

type Outcome = Result<(), Failure>;

/// The reason why a probe has failed.
#[derive(Clone)]
enum Failure {
    Log(RequestError),
    /// The cluster commits entries, but this node does not apply them in time.
    Lags {
        applied: LogIndex,
        committed: LogIndex,
    },
}

/// Commits an empty entry, and waits until this node has applied it.
async fn probe(log: &dyn ReplicatedLog) -> Outcome {
    let mut written = log.read_barrier(ReadMode::Log, PROBE_TIMEOUT);
    if let Ok(outcome) = runtime::time::timeout(PROBE_INTERVAL, &mut written).await {
        return outcome.map(drop).map_err(Failure::Log);
    }
    let at_leader = log.propose_with_early_reply(Bytes::new(), PROBE_TIMEOUT - PROBE_INTERVAL);
    let (outcome, at_leader) = tokio::join!(written, at_leader);
    let applied = log.status().applied_index;
    match (outcome, at_leader) {
        (Ok(_), _) => Ok(()),
        (Err(_), Ok(entry)) if applied < entry.index => Err(Failure::Lags { applied, committed: entry.index }),
        (Err(error), _) => Err(Failure::Log(error)),
    }
}

/// The latest probe, which all checks share.
#[derive(Default)]
pub(super) struct Probes(Mutex<Option<Probe>>);

struct Probe {
    began: Instant,
    outcome: watch::Receiver<Option<Outcome>>,
}

impl Probes {
    /// Returns the outcome of a probe that is in progress or began within the last second; otherwise starts a new
    /// probe.
    async fn share(&self, log: &Arc<dyn ReplicatedLog>) -> Outcome {
        let mut outcome = self.latest(log);
        match outcome.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(outcome)) => outcome.clone(),
            // The runtime is shutting down.
            _ => Err(Failure::Log(RequestError::Stopped { reason: "it is shutting down".to_owned() })),
        }
    }

    fn latest(&self, log: &Arc<dyn ReplicatedLog>) -> watch::Receiver<Option<Outcome>> {
        let mut latest = self.0.lock();
        if let Some(Probe { began, outcome }) = &*latest
            && (began.elapsed() < PROBE_INTERVAL || outcome.borrow().is_none())
        {
            return outcome.clone();
        }
        let (sender, outcome) = watch::channel(None);
        let log = log.clone();
        // Spawn a separate task: clients that give up early must not cause more probes.
        runtime::spawn(async move {
            let outcome = probe(&*log).await;
            sender.send_replace(Some(outcome));
        });
        *latest = Some(Probe { began: Instant::now(), outcome: outcome.clone() });
        outcome
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::Applied;

    use super::*;
    use crate::testing::FakeLog;

    #[tokio::test(start_paused = true)]
    async fn a_slow_probe_blames_the_lag_only_if_the_leader_has_applied_an_entry() {
        let reply = Applied { index: LogIndex(70), reply: Bytes::new() };
        for (early_reply, expected) in [(Some(reply), "this node lags"), (None, "a quorum")] {
            let log = FakeLog::alone();
            *log.barrier_delay.lock() = PROBE_TIMEOUT;
            *log.lasting_failure.lock() = Some(Rejection::NoQuorum { waited_ms: 3000 }.into());
            *log.early_reply.lock() = early_reply;
            let reason = log.service().status().check_ready().await.unwrap_err().to_string();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
