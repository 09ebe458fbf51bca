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
use runtime::time::{Instant, timeout_at};

use crate::driver::{Request, StatusSnapshot};
use crate::handle::{NEW_LEADER_GRACE, RETRY_PAUSE, Replica, millis};
use crate::pending::{Awaits, Response};

/// The longest pause between two attempts.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);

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
                    let attempt_time = sent_at.elapsed() + sent_at.elapsed().min(NEW_LEADER_GRACE) + 3 * RETRY_PAUSE;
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
        self.read_barrier(ReadMode::Index, state.deadline.saturating_duration_since(Instant::now())).await?;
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
            biased;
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
        let request = |id| Request::ChangeMembership { id, target: target.clone(), is_forced: permit.is_forced() };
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
        self.request_leader(deadline, self.admin_timeout, Awaits::Entry, &request).await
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
        }
    }

    /// Returns the pause before the next attempt. The pause grows for rejections that take long to clear.
    fn pause_after(&mut self, reason: &Rejection) -> Duration {
        use Rejection::{ChangePending, LearnerLags};
        if !matches!(reason, ChangePending | LearnerLags { .. }) {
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
    use Rejection::{Busy, ChangePending, LearnerLags, MembershipChanged, NoLeader, NotLeader, NotReady};
    match reason {
        NotReady | ChangePending | LearnerLags { .. } | Busy | NoLeader | NotLeader { .. } => true,
        // The rejection came from a stale leader, whose membership is older than this node's.
        MembershipChanged { expected: asked, current } => current < asked,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
