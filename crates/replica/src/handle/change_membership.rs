//! Changes the membership step by step, until it equals the target.
//!
//! ```text
//!   target ─▶ present members ──next_step──▶ request to the leader ──▶ entry applied here ──▶ in force here ─┐
//!                ▲     │ no step left: done          │ rejected for now: pause                               │
//!                │     ▼                             ▼                                                       │
//!                └───────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Each step names the membership version that it follows: first the caller's version, then the version that the
//! previous step produced. So a concurrent change is never overwritten; it fails the operation with
//! [`Rejection::MembershipChanged`]. If a step's response is lost, the members show whether the step took effect. Until
//! then the outcome is unknown, whatever later attempts return.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    Applied, LogIndex, Membership, Permit, ReadMode, Rejection, ReplicatedLog, RequestError, RequestId, VOID_REPLY,
    membership_change,
};
use tokio::time::{Instant, timeout_at};

use crate::driver::{Request, StatusSnapshot};
use crate::handle::{NEW_LEADER_GRACE, RETRY_PAUSE, Replica, millis};
use crate::pending::{Awaits, Response};

/// The longest pause between two attempts.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long to retry while no majority of the new voters responds. A node that restarts is back within this time.
const NO_MAJORITY_MAX: Duration = Duration::from_millis(2500);

/// The progress of a membership change.
struct ChangeState {
    since: Instant,
    deadline: Instant,
    /// The membership version that the next step follows.
    version: u64,
    /// Wait until this node has a membership of at least this version.
    await_version: u64,
    /// A requested step with an unknown outcome.
    unresolved: Option<Membership>,
    /// The next pause for a rejection that takes long to clear.
    pause: Duration,
    /// When the leader began to report that no majority of the new voters responds.
    no_majority_since: Option<Instant>,
}

/// The outcome of one step.
enum StepOutcome {
    Applied,
    Retry(Rejection),
    /// The members have reached this version, by this step or by another change.
    Moved(u64),
    /// The step may have been applied, or may yet be.
    Unknown,
}

impl Replica {
    /// Returns once the members of `target` are in force at this node, with an index that it has applied by then.
    pub(crate) async fn change_to(
        &self,
        target: &Membership,
        permit: &dyn Permit,
        deadline: Instant,
    ) -> Result<LogIndex, RequestError> {
        let mut state = ChangeState::new(target.version, deadline);
        if self.current_version() < state.version {
            self.catch_up(&state).await?;
        }
        // Check the whole change before the first step.
        membership_change::check(&*self.stable_members(&mut state).await?, target)?;
        loop {
            let current = self.stable_members(&mut state).await?;
            let Some(step) = membership_change::next_step(&current, target) else { return Ok(self.applied_index()) };
            let sent_at = Instant::now();
            match self.request_step(&step, permit, &state).await? {
                StepOutcome::Applied => {
                    // Each step raises the version by one. The last may raise it by two; anything beyond that follows
                    // the target.
                    state.version += 1;
                    state.await_version = state.version;
                    state.pause = RETRY_PAUSE;
                    let is_last = step.same_members(target);
                    state.unresolved = is_last.then_some(step);
                    if is_last {
                        self.await_members(&state).await?;
                        return Ok(self.applied_index());
                    }
                }
                StepOutcome::Retry(reason) => {
                    // If no time is left for a response, another attempt would turn this rejection into an unknown
                    // outcome.
                    let attempt_time = 2 * sent_at.elapsed().min(NEW_LEADER_GRACE) + 3 * RETRY_PAUSE;
                    if state.should_give_up(&reason) {
                        return Err(state.error_for(reason));
                    }
                    self.pause(state.pause_after(&reason), deadline).await;
                    if Instant::now() + attempt_time >= deadline {
                        return Err(state.error_for(reason));
                    }
                }
                StepOutcome::Moved(current) if state.unresolved.is_some() => state.await_version = current,
                StepOutcome::Moved(current) => return Err(state.moved(current)),
                StepOutcome::Unknown => state.unresolved = Some(step),
            }
        }
    }

    /// Catches up when the caller knows a later membership than this node. A read barrier makes this node apply
    /// everything that was in force before the call.
    async fn catch_up(&self, state: &ChangeState) -> Result<(), RequestError> {
        self.read_barrier(ReadMode::Index, state.deadline.duration_since(Instant::now())).await?;
        match self.current_version() {
            current if current < state.version => Err(state.moved(current)),
            _ => Ok(()),
        }
    }

    /// Waits until no change is in progress, and returns the members that the next step starts from.
    async fn stable_members(&self, state: &mut ChangeState) -> Result<Arc<Membership>, RequestError> {
        let current = self.await_members(state).await?;
        if current.version > state.version {
            let is_next = current.version == state.version + 1;
            match state.unresolved.take() {
                Some(step) if current.same_members(&step) => state.version = current.version,
                // The step may have been applied, followed by other changes.
                Some(_) if !is_next => return Err(state.unknown()),
                _ => return Err(state.moved(current.version)),
            }
        }
        Ok(current)
    }

    /// Waits until no change is in progress here, and the membership has at least the awaited version.
    async fn await_members(&self, state: &ChangeState) -> Result<Arc<Membership>, RequestError> {
        let mut status = self.shared.status.subscribe();
        let settled = status.wait_for(|StatusSnapshot { engine, .. }| {
            !engine.is_changing && engine.membership.version >= state.await_version
        });
        tokio::select! {
            settled = timeout_at(state.deadline, settled) => match settled {
                Ok(Ok(now)) => Ok(now.engine.membership.clone()),
                Ok(Err(_)) => Err(self.stopped_error()),
                Err(_) => Err(state.error_for(Rejection::ChangePending)),
            },
            _ = self.stopped() => Err(self.stopped_error()),
        }
    }

    /// Requests one step from the leader.
    async fn request_step(
        &self,
        step: &Membership,
        permit: &dyn Permit,
        state: &ChangeState,
    ) -> Result<StepOutcome, RequestError> {
        let target = Arc::new(step.clone());
        let request = |id| Request::ChangeMembership { id, target: target.clone() };
        let response = match self.request_if_permitted(permit, state.deadline, request).await {
            Err(RequestError::Rejected(reason)) => Some(Response::Rejected(reason)),
            other => other?,
        };
        Ok(match response {
            // The members had changed before the entry was applied.
            Some(Response::Applied(Applied { reply, .. })) if reply == VOID_REPLY => {
                StepOutcome::Moved(step.version + 1)
            }
            Some(Response::Applied(_)) => StepOutcome::Applied,
            Some(Response::Rejected(Rejection::MembershipChanged { current, .. })) if current > step.version => {
                StepOutcome::Moved(current)
            }
            Some(Response::Rejected(reason)) if is_temporary(&reason) => StepOutcome::Retry(reason),
            Some(Response::Rejected(reason)) => return Err(state.error_for(reason)),
            Some(Response::Unknown) | None if Instant::now() < state.deadline => StepOutcome::Unknown,
            other => return Err(self.unexpected(other, state.since)),
        })
    }

    /// Sends a request for an entry to the leader, unless the permit rejects it.
    pub(super) async fn request_if_permitted(
        &self,
        permit: &dyn Permit,
        deadline: Instant,
        request: impl Fn(RequestId) -> Request + Sync,
    ) -> Result<Option<Response>, RequestError> {
        permit.check().await?;
        self.request_leader(deadline, self.attempt_timeout, Awaits::Entry, &request).await
    }

    fn current_version(&self) -> u64 {
        self.shared.status.borrow().engine.membership.version
    }

    fn applied_index(&self) -> LogIndex {
        self.shared.status.borrow().applied_index
    }
}

impl ChangeState {
    fn new(version: u64, deadline: Instant) -> ChangeState {
        ChangeState {
            since: Instant::now(),
            deadline,
            version,
            await_version: version,
            unresolved: None,
            pause: RETRY_PAUSE,
            no_majority_since: None,
        }
    }

    /// Returns whether to stop after this rejection, because waiting is unlikely to help.
    fn should_give_up(&mut self, reason: &Rejection) -> bool {
        if !matches!(reason, Rejection::NoLiveMajority { .. }) {
            self.no_majority_since = None;
            return false;
        }
        self.no_majority_since.get_or_insert_with(Instant::now).elapsed() >= NO_MAJORITY_MAX
    }

    /// Returns the pause before the next attempt. The pause grows for rejections that take long to clear.
    fn pause_after(&mut self, reason: &Rejection) -> Duration {
        use Rejection::{ChangePending, LearnerLags, NoLiveMajority};
        if !matches!(reason, ChangePending | LearnerLags { .. } | NoLiveMajority { .. }) {
            return RETRY_PAUSE;
        }
        let next = (2 * self.pause).min(RETRY_PAUSE_MAX);
        std::mem::replace(&mut self.pause, next)
    }

    fn moved(&self, current: u64) -> RequestError {
        Rejection::MembershipChanged { expected: self.version, current }.into()
    }

    /// Returns the error for this rejection. A rejection covers only the last attempt: an unresolved step may have been
    /// applied, or may yet be.
    fn error_for(&self, reason: Rejection) -> RequestError {
        if self.unresolved.is_none() { reason.into() } else { self.unknown() }
    }

    fn unknown(&self) -> RequestError {
        RequestError::Unknown { waited_ms: millis(self.since.elapsed()) }
    }
}

/// Returns whether the same request may succeed a little later.
fn is_temporary(reason: &Rejection) -> bool {
    use Rejection::{
        Busy, ChangePending, LearnerLags, MembershipChanged, NoLeader, NoLiveMajority, NotLeader, NotReady,
    };
    match reason {
        NotReady | ChangePending | LearnerLags { .. } | NoLiveMajority { .. } | Busy | NoLeader | NotLeader { .. } => {
            true
        }
        // The rejection came from a stale leader, whose membership is older than this node's.
        MembershipChanged { expected: asked, current } => current < asked,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use consensus_api::{NodeId, StoreId};

    use super::*;
    use crate::handle::test_harness::{ATTEMPT, Harness, led_by, members};

    impl Harness {
        /// Applies the next requested step, and returns it.
        async fn apply_next(&self) -> Arc<Membership> {
            let (id, step) = self.next_change().await;
            self.set_members(Membership { version: step.version + 1, ..Membership::clone(&step) }, false);
            self.applied(id, b"");
            step
        }

        async fn reject_next(&self, reason: Rejection) -> Arc<Membership> {
            let (id, step) = self.next_change().await;
            self.reject(id, reason);
            step
        }

        /// Leaves the next step without a response.
        async fn ignore_next(&self) -> Arc<Membership> {
            let (_, step) = self.next_change().await;
            self.replica.pending.fail_pending_entries();
            step
        }

        /// Rejects the request `id`. Returns the pause before the next request, and sets `id` to that request's id.
        async fn pause_after(&self, id: &mut RequestId, reason: Rejection) -> Duration {
            self.reject(*id, reason);
            let refused = Instant::now();
            *id = self.next_change().await.0;
            refused.elapsed()
        }
    }

    fn moved(asked: u64, current: u64) -> Rejection {
        Rejection::MembershipChanged { expected: asked, current }
    }

    fn lags(behind: u64) -> Rejection {
        Rejection::LearnerLags { node: NodeId(4), behind }
    }

    #[tokio::test]
    async fn nothing_is_requested_if_the_target_is_in_force() {
        let harness = Harness::new();
        assert!(harness.change(members(0, &[1, 2, 3], &[])).await.is_ok());
        assert!(harness.has_no_request());
    }

    #[tokio::test]
    async fn a_new_voter_is_a_learner_until_it_has_caught_up() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
            assert_eq!(*harness.apply_next().await, members(0, &[1, 2, 3], &[4]));
            for behind in [5000, 1200] {
                assert_eq!(*harness.reject_next(lags(behind)).await, members(1, &[1, 2, 3, 4], &[]));
            }
            assert_eq!(*harness.apply_next().await, members(1, &[1, 2, 3, 4], &[]));
        });
        assert_eq!(done, Ok(LogIndex(2)));
    }

    /// A permit that gives these decisions, the last one first.
    struct Decisions(parking_lot::Mutex<Vec<Result<(), Rejection>>>);

    #[async_trait::async_trait]
    impl Permit for Decisions {
        async fn check(&self) -> Result<(), Rejection> {
            self.0.lock().pop().unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_promotion_that_waits_for_its_learner_ends_with_its_permit() {
        let harness = Harness::new();
        let permit = Decisions(vec![Err(Rejection::NotPermitted), Ok(()), Err(Rejection::NotReady), Ok(())].into());
        let target = Arc::new(members(0, &[1, 2, 3, 4], &[]));
        let (done, ()) =
            tokio::join!(harness.replica.change_membership_while(&permit, target, Duration::from_secs(60)), async {
                harness.apply_next().await;
                harness.reject_next(lags(5000)).await;
            });
        assert_eq!(done, Err(Rejection::NotPermitted.into()));
        assert!(harness.has_no_request());
    }

    #[tokio::test]
    async fn temporary_rejections_are_retried_and_others_returned_at_once() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            for reason in [
                Rejection::NotReady,
                Rejection::ChangePending,
                Rejection::Busy,
                Rejection::NoLeader,
                Rejection::NotLeader { leader: Some(NodeId(3)) },
            ] {
                harness.reject_next(reason).await;
            }
            harness.reject_next(Rejection::Unsupported { what: "this".into() }).await;
        });
        assert_eq!(done, Err(Rejection::Unsupported { what: "this".into() }.into()));
    }

    #[tokio::test]
    async fn a_change_ends_when_the_members_are_in_force_here_not_when_their_entry_is_applied() {
        let harness = Harness::new();
        let target = members(0, &[1, 4, 5], &[]);
        harness.set_members(members(0, &[1, 2, 3], &[4, 5]), false);
        let change = harness.change(target.clone());
        tokio::pin!(change);
        let (id, _) = tokio::select! {
            step = harness.next_change() => step,
            done = &mut change => panic!("{done:?}"),
        };
        let joint = Membership { outgoing: [1, 2, 3].map(NodeId).into(), ..target.clone() };
        for (version, current) in [(1, joint), (2, target.clone())] {
            harness.set_members(Membership { version, ..current }, true);
            harness.applied(id, b"");
            for _ in 0..20 {
                tokio::task::yield_now().await;
                assert_eq!(futures_util::future::poll_immediate(&mut change).await, None);
            }
        }
        harness.set_members(Membership { version: 2, ..target }, false);
        assert!(change.await.is_ok());
    }

    #[tokio::test]
    async fn a_change_based_on_an_old_version_is_rejected() {
        let harness = Harness::new();
        harness.set_members(members(3, &[1, 2, 3], &[]), false);
        assert_eq!(harness.change(members(2, &[1, 2], &[])).await, Err(moved(2, 3).into()));
        assert!(harness.has_no_request());
        let (done, _) = tokio::join!(harness.change(members(3, &[1, 2], &[])), harness.reject_next(moved(3, 4)));
        assert_eq!(done, Err(moved(3, 4).into()), "this node is behind, and the caller was too");
    }

    /// The entry is void, or another change has followed it.
    #[tokio::test]
    async fn a_concurrent_change_is_not_overwritten() {
        for (reply, current, asked) in [(VOID_REPLY, members(1, &[1, 3], &[]), 0), (b"", members(2, &[1, 2], &[4]), 1)]
        {
            let harness = Harness::new();
            let version = current.version;
            let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
                let (id, _) = harness.next_change().await;
                harness.set_members(current, false);
                harness.applied(id, reply);
            });
            assert_eq!(done, Err(moved(asked, version).into()));
            assert!(harness.has_no_request());
        }
    }

    #[tokio::test]
    async fn at_the_deadline_the_last_rejection_is_returned() {
        let harness = Harness::new();
        harness.set_members(members(0, &[1, 2, 3], &[4]), false);
        let target = Arc::new(members(0, &[1, 2, 3, 4], &[]));
        let mut behind = 9000;
        let done = tokio::select! {
            done = harness.replica.change_membership(target, Duration::from_millis(200)) => done,
            _ = async { loop {
                behind -= 1;
                harness.reject_next(lags(behind)).await;
            } } => unreachable!(),
        };
        let Err(RequestError::Rejected(Rejection::LearnerLags { behind: last, .. })) = done else { panic!("{done:?}") };
        assert!(last <= 8998 && last >= behind, "{last} of {behind}: retried, with pauses");
        assert!(behind > 8900, "{behind}");
    }

    #[tokio::test]
    async fn another_change_that_does_not_end_is_reported_as_pending() {
        let harness = Harness::new();
        harness.set_members(members(0, &[1, 2, 3], &[]), true);
        let target = Arc::new(members(0, &[1, 2], &[]));
        let done = harness.replica.change_membership(target, Duration::from_millis(20)).await;
        assert_eq!(done, Err(Rejection::ChangePending.into()));
    }

    #[tokio::test]
    async fn the_members_show_the_outcome_of_a_step_whose_response_was_lost() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
            let step = harness.ignore_next().await;
            // This node repeats the step, since it does not know of the change yet. The leader does.
            assert_eq!(harness.reject_next(moved(0, 1)).await, step);
            harness.set_members(Membership { version: 1, ..Membership::clone(&step) }, false);
            assert_eq!(*harness.apply_next().await, members(1, &[1, 2, 3, 4], &[]));
        });
        assert!(done.is_ok(), "{done:?}");
        // Another change came first; or the step was applied and undone since.
        for (version, expected) in [(1, Some(moved(0, 1))), (2, None)] {
            let harness = Harness::new();
            let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
                harness.ignore_next().await;
                harness.reject_next(moved(0, version)).await;
                harness.set_members(members(version, &[1, 3], &[]), false);
            });
            match expected {
                Some(reason) => assert_eq!(done, Err(reason.into())),
                None => assert!(matches!(done, Err(RequestError::Unknown { .. })), "{done:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_repeated_step_succeeds_though_one_of_its_two_entries_is_void() {
        let harness = Harness::new();
        let target = members(0, &[1, 2], &[]);
        let (done, ()) = tokio::join!(harness.change(target.clone()), async {
            harness.next_change().await;
            harness.set_role(led_by(3));
            let (id, step) = harness.next_change().await;
            assert_eq!(*step, target);
            harness.applied(id, VOID_REPLY);
            tokio::task::yield_now().await;
            harness.set_members(Membership { version: 1, ..target.clone() }, false);
        });
        assert!(done.is_ok(), "{done:?}");
    }

    #[tokio::test]
    async fn a_rejected_second_attempt_leaves_the_outcome_of_the_first_unknown() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            harness.ignore_next().await;
            harness.reject_next(Rejection::Unsupported { what: "this".into() }).await;
        });
        assert!(matches!(done, Err(RequestError::Unknown { .. })), "{done:?}");
    }

    #[tokio::test]
    async fn an_unresolved_step_has_an_unknown_outcome_at_the_deadline() {
        let harness = Harness::new();
        let target = Arc::new(members(0, &[1, 2], &[]));
        let (done, ()) = tokio::join!(harness.replica.change_membership(target, Duration::from_millis(100)), async {
            harness.ignore_next().await;
            harness.reject_next(moved(0, 1)).await;
        });
        assert!(matches!(done, Err(RequestError::Unknown { waited_ms: 100.. })), "{done:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_without_a_response_is_repeated_long_before_the_deadline() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            let (_, lost) = harness.next_change().await;
            let since = Instant::now();
            assert_eq!(harness.apply_next().await, lost);
            assert!(since.elapsed() < 2 * ATTEMPT, "{:?}", since.elapsed());
        });
        assert!(done.is_ok(), "{done:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn retries_for_a_lagging_learner_back_off_until_the_role_or_the_members_change() {
        let harness = Harness::new();
        harness.set_members(members(0, &[1, 2, 3], &[4]), false);
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
            let (mut id, step) = harness.next_change().await;
            for expected in [20, 40, 80, 160, 320, 500, 500] {
                let paused = harness.pause_after(&mut id, lags(5000)).await;
                assert!(paused.as_millis().abs_diff(expected) <= 2, "{paused:?} of {expected} ms");
            }
            let paused = harness.pause_after(&mut id, Rejection::NotReady).await;
            assert!(paused < 2 * RETRY_PAUSE, "{paused:?}");
            let (paused, ()) = tokio::join!(harness.pause_after(&mut id, lags(5000)), async {
                tokio::time::sleep(RETRY_PAUSE).await;
                harness.set_role(led_by(3));
            });
            assert!(paused < 2 * RETRY_PAUSE, "{paused:?}");
            harness.set_members(Membership { version: 1, ..Membership::clone(&step) }, false);
            harness.applied(id, b"");
        });
        assert!(done.is_ok(), "{done:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_waits_for_silent_voters_only_as_long_as_a_restart_takes() {
        let harness = Harness::new();
        let silent = || Rejection::NoLiveMajority { voters: 2, responding: 1 };
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            harness.reject_next(silent()).await;
            harness.apply_next().await;
        });
        assert!(done.is_ok(), "{done:?}");
        let since = Instant::now();
        let done = tokio::select! {
            done = harness.change(members(1, &[1, 3], &[])) => done,
            _ = async { loop { harness.reject_next(silent()).await; } } => unreachable!(),
        };
        assert_eq!(done, Err(silent().into()));
        let waited = since.elapsed();
        assert!(waited >= NO_MAJORITY_MAX && waited < NO_MAJORITY_MAX + 2 * RETRY_PAUSE_MAX, "{waited:?}");
    }

    #[tokio::test]
    async fn a_rejection_by_an_outdated_leader_is_retried() {
        let harness = Harness::new();
        harness.set_members(members(3, &[1, 2, 3], &[]), false);
        let (done, _) = tokio::join!(harness.change(members(3, &[1, 2], &[])), async {
            harness.reject_next(moved(3, 2)).await;
            harness.apply_next().await;
        });
        assert!(done.is_ok(), "{done:?}");
    }

    #[tokio::test]
    async fn a_node_behind_its_caller_catches_up_before_the_first_step() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(4, &[1], &[])), async {
            let Request::Read { id, mode: ReadMode::Index } = harness.next_request().await else { panic!("a read") };
            harness.set_members(members(4, &[1, 2], &[]), false);
            harness.respond(id, Response::Ready(LogIndex(9)));
            assert_eq!(*harness.apply_next().await, members(4, &[1], &[]));
        });
        assert!(done.is_ok(), "{done:?}");
        let (done, ()) = tokio::join!(harness.change(members(99, &[1, 2], &[])), async {
            let Request::Read { id, .. } = harness.next_request().await else { panic!("a read") };
            harness.respond(id, Response::Ready(LogIndex(9)));
        });
        assert_eq!(done, Err(moved(99, 5).into()), "no node has that version");
    }

    #[tokio::test]
    async fn an_invalid_membership_is_rejected_before_the_first_step() {
        let harness = Harness::new();
        let mut target = members(0, &[1, 2, 3, 4], &[]);
        target.members.get_mut(&NodeId(2)).unwrap().store = StoreId(77);
        let done = harness.change(target).await;
        assert!(matches!(done, Err(RequestError::Rejected(Rejection::InvalidMembership { .. }))), "{done:?}");
        assert!(harness.has_no_request());
    }

    #[tokio::test]
    async fn a_change_ends_with_the_reason_when_the_replica_stops() {
        let harness = Harness::new();
        harness.set_members(members(0, &[1, 2, 3], &[]), true);
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            tokio::task::yield_now().await;
            harness.replica.pending.stop("the disk is on fire");
            harness.stopped.send_replace(Some(Ok(())));
        });
        assert!(matches!(&done, Err(RequestError::Stopped { reason }) if reason.contains("on fire")), "{done:?}");
    }
}
