//! The handle of a running replica.
//!
//! A request that is rejected because there is no leader was definitely not applied, so the handle retries it under a
//! new id. While the node hears of no leader, the handle gives up after the time that an election takes, so that the client
//! can try another node: this node may be partitioned. A write that times out has an unknown outcome. A read changes nothing and is retried.
//! Operations that take several requests are in [`change_membership`], [`leader_transfer`] and [`switch_engine`].

mod change_membership;
mod events;
mod leader_transfer;
mod propose;
mod read_barrier;
mod switch_engine;
#[cfg(test)]
pub(crate) mod test_harness;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{
    Applied, AppliedMembership, EngineName, EngineSet, Era, EventStream, LogIndex, Membership, NodeId, Permit,
    Pressure, Queue, ReadMode, Rejection, ReplicaStatus, ReplicatedLog, RequestError, RequestId, RoleChange,
    StatusPredicate,
};
use runtime::time::{Instant, timeout_at};
use tokio::sync::{mpsc, oneshot, watch};

use crate::clock;
use crate::counters::ReplicaCounts;
use crate::digest_worker::DigestReply;
use crate::driver::{Request, SharedStatus, StatusSnapshot};
use crate::error::FatalError;
use crate::log_summary::{LogSummary, ReportedLog};
use crate::pending::{Awaits, Pending, Response};
use crate::proposer::{Class, Flow, Proposer, Write};

/// The pause before a rejected request is repeated, unless the leader changes first. The node that rejected it may
/// still follow a leader that has stepped down.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a request keeps waiting after another leader was elected. The new leader completes the requests that it
/// took over within a few round trips. Admin requests that were in flight to the old leader are lost.
pub(crate) const NEW_LEADER_GRACE: Duration = Duration::from_millis(500);
/// How long one attempt of a repeatable request waits for the leader, beyond an election timeout. The request or its
/// response may have been lost even though the leader is alive.
pub(crate) const ATTEMPT_TIMEOUT_MARGIN: Duration = Duration::from_secs(1);
/// The reason that requests and observers receive after an orderly shutdown.
pub(crate) const SHUT_DOWN: &str = "it was shut down";

/// The handle of a running replica, returned by [`start`](crate::start). It implements [`ReplicatedLog`]. Clones refer
/// to the same replica.
#[derive(Clone)]
pub struct Replica {
    pub(crate) engines: EngineSet,
    pub(crate) node: NodeId,
    /// How long one attempt of a repeatable request waits.
    pub(crate) attempt_timeout: Duration,
    /// The duration of one attempt at a request for which the leader may first ask the voters.
    pub(crate) admin_timeout: Duration,
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) digests: runtime::worker::SyncSender<Option<DigestReply>>,
    pub(crate) pending: Arc<Pending>,
    pub(crate) proposer: Arc<Proposer<Replica>>,
    pub(crate) shared: SharedStatus,
    pub(crate) stopped: watch::Receiver<Option<Result<(), FatalError>>>,
}

/// What a request without a response does when another leader is elected.
#[derive(Clone, Copy)]
enum OnNewLeader {
    /// It keeps waiting, because the engine gives it to the new leader.
    Wait,
    /// It ends after [`NEW_LEADER_GRACE`], with an unknown outcome.
    GiveUp,
}

/// Removes the request when its caller goes away, so that the number of waiting requests is bounded by the callers.
struct RemoveOnDrop<'a> {
    pending: &'a Pending,
    id: RequestId,
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        self.pending.remove(self.id);
    }
}

impl Replica {
    /// Waits until the replica has stopped.
    ///
    /// # Errors
    /// Returns the reason if the stop was not an orderly shutdown.
    pub async fn stopped(&self) -> Result<(), FatalError> {
        let mut stopped = self.stopped.clone();
        match stopped.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().unwrap_or(Ok(())),
            Err(_) => Err(FatalError::WorkerEnded { worker: "supervisor" }),
        }
    }

    /// Returns the replica's current metrics, without waiting for the engine's task.
    pub fn counts(&self) -> ReplicaCounts {
        let commit_index = self.shared.status.borrow().engine.commit_index;
        let summary = LogSummary::of(&self.shared.counters.stored.lock(), commit_index, self.engines);
        let mut logs = self.shared.counters.peer_logs.read(clock::now());
        logs.insert(self.node, ReportedLog { summary, age: Duration::ZERO });
        ReplicaCounts {
            logs,
            slow_iterations: self.shared.watchdog.slow_iterations(),
            pressure: self.pressure(),
            pending_requests: self.pending.count() as u64,
            ..self.shared.counters.read()
        }
    }

    /// Sends one request and waits for its outcome. Returns `None` at the deadline, or once `abandoned` completes,
    /// which means that no response is expected any more.
    async fn request_once(
        &self,
        deadline: Instant,
        abandoned: impl Future<Output = ()>,
        awaits: Awaits,
        request: impl FnOnce(RequestId) -> Request,
    ) -> Result<Option<Response>, RequestError> {
        let (id, response) = match self.pending.register(awaits) {
            Ok(registered) => registered,
            Err(Response::Rejected(reason)) => return Err(reason.into()),
            Err(_) => return Err(self.stopped_error()),
        };
        let _guard = RemoveOnDrop { pending: &self.pending, id };
        match self.requests.try_send(request(id)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(Rejection::Busy.into()),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(self.stopped_error()),
        }
        tokio::select! {
            biased;
            responded = timeout_at(deadline, response) => match responded {
                Ok(Ok(response)) => Ok(Some(response)),
                Ok(Err(_)) => Err(self.stopped_error()),
                Err(_) => Ok(None),
            },
            () = abandoned => Ok(None),
        }
    }

    /// Calls `request_once`, and retries while no leader takes the request. Returns
    /// `None` if a request has no response by the deadline, after `attempt_timeout`, or shortly after another leader
    /// was elected.
    pub(crate) async fn request_leader(
        &self,
        deadline: Instant,
        attempt_timeout: Duration,
        awaits: Awaits,
        request: impl Fn(RequestId) -> Request,
    ) -> Result<Option<Response>, RequestError> {
        self.request_with_retries(deadline, attempt_timeout, awaits, OnNewLeader::GiveUp, request).await
    }

    /// Works like [`Replica::request_leader`], but `on_new_leader` says whether a change of leader ends an attempt.
    async fn request_with_retries(
        &self,
        deadline: Instant,
        attempt_timeout: Duration,
        awaits: Awaits,
        on_new_leader: OnNewLeader,
        request: impl Fn(RequestId) -> Request,
    ) -> Result<Option<Response>, RequestError> {
        let (mut last_attempt, mut leader_deadline) = (None, None);
        loop {
            let role_changed = self.shared.role_changed.notified();
            let lost_with_leader = async {
                match on_new_leader {
                    OnNewLeader::Wait => std::future::pending().await,
                    OnNewLeader::GiveUp => leader_replaced(&self.shared).await,
                }
            };
            let abandoned = async {
                tokio::select! { biased; () = lost_with_leader => {}, () = runtime::time::sleep(attempt_timeout) => {} }
            };
            match self.request_once(deadline, abandoned, awaits, &request).await? {
                Some(Response::Rejected(reason @ (Rejection::NoLeader | Rejection::NotLeader { .. }))) => {
                    let now = Instant::now();
                    // At the deadline, an attempt in progress would turn a rejection into an unknown outcome.
                    let mut until = *last_attempt.get_or_insert_with(|| deadline - (deadline - now) / 4);
                    if matches!(reason, Rejection::NotLeader { leader: Some(_) }) {
                        // No other node would serve the request during a transfer, which takes long over a full link.
                        leader_deadline = None;
                    } else {
                        until = until.min(*leader_deadline.get_or_insert_with(|| now + self.wait_for_leader()));
                    }
                    // Try again after the pause, whatever ended it.
                    let _ = timeout_at((now + RETRY_PAUSE).min(until), role_changed).await;
                    if Instant::now() >= until {
                        return Err(reason.into());
                    }
                }
                response => return Ok(response),
            }
        }
    }

    /// Returns how long a request may wait for an election. A node that has lost its leader long ago is partitioned, and its
    /// clients should try another node at once.
    fn wait_for_leader(&self) -> Duration {
        let lost_for = self.shared.leader_lost_at.lock().map_or(Duration::ZERO, |at| clock::now().since(at));
        let election = self.attempt_timeout.saturating_mul(2).saturating_sub(lost_for);
        election.max(RETRY_PAUSE).min(self.attempt_timeout)
    }

    /// Sends a proposal, and waits for the state machine's reply.
    async fn request_reply(
        &self,
        timeout: Duration,
        on_new_leader: OnNewLeader,
        request: impl Fn(RequestId) -> Request,
    ) -> Result<Applied, RequestError> {
        let since = Instant::now();
        match self.request_with_retries(since + timeout, timeout, Awaits::Entry, on_new_leader, request).await? {
            Some(Response::Applied(applied)) => Ok(applied),
            other => Err(self.unexpected(other, since)),
        }
    }

    fn unapplied_entries(&self) -> u64 {
        let status = self.shared.status.borrow();
        status.engine.commit_index.0.saturating_sub(status.applied_index.0)
    }

    /// Returns a rejection if committed entries wait, and the state machine's current work has taken over `limit`.
    fn lag_of_state_machine(&self, limit: Duration) -> Option<Rejection> {
        let entries = self.unapplied_entries();
        (entries > 0 && self.shared.watchdog.stalls().applier > limit)
            .then_some(Rejection::StateMachineLags { entries })
    }

    /// Pauses before a rejected request is retried. Returns early if the role or the members change.
    pub(crate) async fn pause(&self, pause: Duration, deadline: Instant) {
        let (mut role, mut status) = (self.shared.role.subscribe(), self.shared.status.subscribe());
        let (members, is_changing) = {
            let now = status.borrow();
            (now.engine.membership.clone(), now.engine.is_changing)
        };
        let has_changed =
            |now: &StatusSnapshot| now.engine.is_changing != is_changing || now.engine.membership != members;
        let again = (Instant::now() + pause).min(deadline);
        // Try again after the pause, whatever ended it.
        let _ = timeout_at(again, async {
            tokio::select! { biased; _ = role.changed() => {}, _ = status.wait_for(has_changed) => {} }
        })
        .await;
    }

    pub(crate) fn stopped_error(&self) -> RequestError {
        let reason = self.pending.stopped().unwrap_or_else(|| "it is shutting down".into());
        RequestError::Stopped { reason }
    }

    /// Converts an unexpected outcome to an error.
    pub(crate) fn unexpected(&self, response: Option<Response>, since: Instant) -> RequestError {
        match response {
            Some(Response::Rejected(reason)) => reason.into(),
            Some(Response::Stopped(reason)) => RequestError::Stopped { reason },
            Some(Response::Applied(_) | Response::Ready(_) | Response::Unknown) | None => {
                RequestError::Unknown { waited_ms: millis(since.elapsed()) }
            }
        }
    }
}

/// Completes [`NEW_LEADER_GRACE`] after another leader was elected.
async fn leader_replaced(shared: &SharedStatus) {
    let mut changed = shared.role_changed.notified();
    let current = *shared.role.borrow();
    let elected = |role: &RoleChange| {
        role.leader.is_some() && (role.leader, role.ballot.round) != (current.leader, current.ballot.round)
    };
    while !elected(&shared.role.borrow()) {
        changed.await;
        changed = shared.role_changed.notified();
    }
    runtime::time::sleep(NEW_LEADER_GRACE).await;
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[async_trait]
impl ReplicatedLog for Replica {
    async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        let deadline = Instant::now() + timeout;
        let write = Write { commands: vec![command], key: (), flow: Flow::default(), class: Class::Normal, deadline };
        self.proposer.submit(self, write).await.remove(0)
    }

    async fn append(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        if let Some(lag) = self.lag_of_state_machine(timeout / 2) {
            return Err(lag.into());
        }
        let deadline = clock::now() + timeout;
        self.request_reply(timeout, OnNewLeader::Wait, |id| Request::Propose { id, data: command.clone(), deadline })
            .await
    }

    fn pressure(&self) -> Pressure {
        self.shared.gauges.read(clock::now())
    }

    fn refuse(&self, queue: Queue, waited: Duration) -> Rejection {
        self.shared.counters.refused_commands[queue as usize].fetch_add(1, Ordering::Relaxed);
        if waited < self.attempt_timeout || self.shared.gauges.since_applied(clock::now()) < waited {
            return Rejection::Busy;
        }
        let leader = self.shared.role.borrow().leader;
        let stalled = leader.map_or(Rejection::NoLeader, |_| Rejection::NoQuorum { waited_ms: millis(waited) });
        self.lag_of_state_machine(Duration::ZERO).unwrap_or(stalled)
    }

    async fn propose_with_early_reply(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        let deadline = clock::now() + timeout;
        let request = |id| Request::ProposeWithEarlyReply { id, data: command.clone(), deadline };
        // Only the old leader knows that this node wants its reply.
        self.request_reply(timeout, OnNewLeader::GiveUp, request).await
    }

    async fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        self.barrier(mode, timeout).await
    }

    fn status(&self) -> ReplicaStatus {
        let StatusSnapshot { engine, applied_index, snapshot_index, .. } = self.shared.read();
        let engine_name = self.engines.in_era(engine.ballot.era()).name;
        let mut status = ReplicaStatus::new(engine_name, self.node, engine);
        (status.applied_index, status.snapshot_index) = (applied_index, snapshot_index);
        status.members_version = self.shared.versions.lowest(self.node, &status.engine.membership, clock::now);
        status.diagnostics = self.shared.diagnostics.lock().clone();
        status.stalls = self.shared.watchdog.stalls();
        status.is_quorum_silent = *self.shared.is_quorum_silent.borrow();
        status
    }

    async fn wait_until(&self, predicate: StatusPredicate<'_>) -> Result<ReplicaStatus, RequestError> {
        let mut changes = self.shared.status.subscribe();
        loop {
            let status = self.status();
            if predicate(&status) {
                return Ok(status);
            }
            tokio::select! {
                biased;
                _ = self.stopped() => return Err(self.stopped_error()),
                // The sender lives as long as this handle.
                _ = changes.changed() => {}
            }
        }
    }

    fn applied_membership(&self) -> Option<AppliedMembership> {
        self.shared.applied_membership.lock().clone()
    }

    async fn change_membership_while(
        &self,
        permit: &dyn Permit,
        target: Arc<Membership>,
        timeout: Duration,
    ) -> Result<LogIndex, RequestError> {
        self.change_to(&target, permit, Instant::now() + timeout).await
    }

    async fn transfer_leadership(&self, to: Option<NodeId>, timeout: Duration) -> Result<(), RequestError> {
        self.transfer(to, Instant::now() + timeout).await
    }

    async fn switch_engine_while(
        &self,
        permit: &dyn Permit,
        to: EngineName,
        timeout: Duration,
    ) -> Result<Era, RequestError> {
        self.switch_to(to, permit, Instant::now() + timeout).await
    }

    async fn campaign(&self) -> Result<(), RequestError> {
        self.requests.send(Request::Campaign).await.map_err(|_| self.stopped_error())
    }

    async fn snapshot(&self) -> Result<LogIndex, RequestError> {
        let (reply, outcome) = oneshot::channel();
        self.requests.send(Request::Snapshot(reply)).await.map_err(|_| self.stopped_error())?;
        let outcome = outcome.await.map_err(|_| self.stopped_error())?;
        outcome.map_err(|error| RequestError::SnapshotFailed { reason: error.to_string() })
    }

    async fn digest(&self) -> Result<(LogIndex, [u8; 32]), RequestError> {
        let (reply, digest) = oneshot::channel();
        self.digests.try_send(Some(reply)).map_err(|error| match error {
            runtime::worker::TrySendError::Full(_) => Rejection::Busy.into(),
            runtime::worker::TrySendError::Disconnected(_) => self.stopped_error(),
        })?;
        digest.await.map_err(|_| self.stopped_error())
    }

    fn events(&self) -> EventStream {
        events::subscribe(self)
    }

    async fn shutdown(&self) {
        // The replica may have stopped already.
        let _ = self.requests.send(Request::Stop).await;
        // `stopped` and the log report how it ended.
        let _ = self.stopped().await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;
    use crate::handle::test_harness::{ATTEMPT, Harness, TEST_TIMEOUT, led_by};

    impl Harness {
        async fn next_read(&self) -> (RequestId, ReadMode) {
            match self.next_request().await {
                Request::Read { id, mode } => (id, mode),
                _ => panic!("not a read"),
            }
        }
    }

    #[tokio::test]
    async fn a_log_read_is_repeated_if_a_snapshot_replaces_its_entry() {
        let harness = Harness::new();
        let (read, ()) = tokio::join!(harness.replica.read_barrier(ReadMode::Log, TEST_TIMEOUT), async {
            let (first, _) = harness.next_read().await;
            harness.replica.pending.fail_pending_entries();
            let (second, mode) = harness.next_read().await;
            assert!(second != first && mode == ReadMode::Log);
            harness.applied(second, b"");
        });
        assert_eq!(read, Ok(LogIndex(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_with_the_status_that_satisfies_it_and_does_not_poll() {
        let (harness, since) = (Harness::new(), Instant::now());
        let is_led_by_three = |status: &ReplicaStatus| status.engine.leader == Some(NodeId(3));
        let (status, ()) = tokio::join!(harness.replica.wait_until(&is_led_by_three), async {
            harness.set_role(led_by(2));
            tokio::task::yield_now().await;
            harness.set_role(led_by(3));
        });
        assert!(is_led_by_three(&status.unwrap()) && since.elapsed().is_zero());
    }

    #[tokio::test]
    async fn a_read_that_times_out_reports_a_missing_quorum() {
        let harness = Harness::new();
        let read = harness.replica.read_barrier(ReadMode::Log, Duration::from_millis(30));
        let (read, ()) = tokio::join!(read, async {
            harness.next_read().await;
            harness.replica.pending.fail_pending_entries();
        });
        assert!(matches!(read, Err(RequestError::Rejected(Rejection::NoQuorum { waited_ms: 30.. }))), "{read:?}");
    }

    #[tokio::test]
    async fn a_new_leader_makes_an_index_read_repeat_but_not_a_quorum_read() {
        let harness = Harness::new();
        let by_leader = harness.replica.read_barrier(ReadMode::Index, TEST_TIMEOUT);
        let by_quorum = harness.replica.read_barrier(ReadMode::Quorum, TEST_TIMEOUT);
        let (by_leader, by_quorum, ()) = tokio::join!(by_leader, by_quorum, async {
            assert_eq!(harness.next_read().await.1, ReadMode::Index);
            let (quorum_read, _) = harness.next_read().await;
            harness.set_role(led_by(3));
            let (again, mode) = harness.next_read().await;
            assert_eq!(mode, ReadMode::Index);
            harness.respond(again, Response::Ready(LogIndex(5)));
            harness.respond(quorum_read, Response::Ready(LogIndex(6)));
        });
        assert_eq!((by_leader, by_quorum), (Ok(LogIndex(5)), Ok(LogIndex(6))));
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_a_write_is_rejected_long_before_its_timeout() {
        let harness = Harness::new();
        let reject = async {
            loop {
                let Request::Propose { id, .. } = harness.next_request().await else { panic!("not a write") };
                harness.respond(id, Response::Rejected(Rejection::NoLeader));
            }
        };
        let since = Instant::now();
        tokio::select! {
            write = harness.replica.propose(Bytes::from("x"), TEST_TIMEOUT) => assert_eq!(write, Err(Rejection::NoLeader.into())),
            () = reject => {}
        }
        assert!(since.elapsed() <= 2 * ATTEMPT, "{:?}", since.elapsed());
    }

    #[tokio::test]
    async fn a_write_that_wants_an_early_reply_has_an_unknown_outcome_after_a_change_of_leader() {
        let harness = Harness::new();
        let (write, ()) =
            tokio::join!(harness.replica.propose_with_early_reply(Bytes::from("x"), TEST_TIMEOUT), async {
                assert!(matches!(harness.next_request().await, Request::ProposeWithEarlyReply { .. }));
                harness.set_role(led_by(3));
            });
        assert!(matches!(write, Err(RequestError::Unknown { .. })), "{write:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_outlasts_a_change_of_leader() {
        let harness = Harness::new();
        let (write, ()) = tokio::join!(harness.replica.propose(Bytes::from("x"), TEST_TIMEOUT), async {
            let Request::Propose { id, .. } = harness.next_request().await else { panic!("not a write") };
            harness.set_role(led_by(3));
            runtime::time::sleep(4 * NEW_LEADER_GRACE).await;
            harness.applied(id, b"done");
        });
        assert_eq!(write.unwrap().reply, "done");
        assert!(harness.has_no_request());
    }
}
