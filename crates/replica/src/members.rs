//! Executes [`MemberChange`]s, in the same way for every caller.
//!
//! A caller first reads the [`StableMembers`], which may take long. It then authorizes its request, derives its changes
//! from these members, and executes the changes.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    AppliedMembership, MemberChange, MemberError, Permit, ReadMode, Rejection, ReplicaStatus, ReplicatedLog,
    RequestError, Unconditional, membership_change,
};
use runtime::time::{Instant, timeout_at};

/// The members that are in force while no change is in progress.
pub struct StableMembers<'a> {
    log: &'a dyn ReplicatedLog,
    applied: AppliedMembership,
    deadline: Instant,
}

/// The reason why [`StableMembers::change`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// A change does not fit the current members.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// The cluster has rejected the change, or its outcome is unknown.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl<'a> StableMembers<'a> {
    /// Passes a read barrier, and waits until no change is in progress. Without the barrier, a node that lags would
    /// base its change on old members. Without the wait, a new leader could still overwrite the members.
    ///
    /// `barrier_timeout` limits the barrier. `deadline` limits this call and the change together.
    ///
    /// # Errors
    /// The error of the barrier, or [`Rejection::ChangePending`] at the deadline. Nothing has changed.
    pub async fn read(
        log: &'a dyn ReplicatedLog,
        mode: ReadMode,
        barrier_timeout: Duration,
        deadline: Instant,
    ) -> Result<StableMembers<'a>, RequestError> {
        let index = log.read_barrier(mode, barrier_timeout.min(time_until(deadline))).await?;
        let stable = |status: &ReplicaStatus| {
            let is_settled = status.applied_index >= index && !status.engine.is_changing;
            let applied = is_settled.then(|| log.applied_membership())??;
            (applied.latest.version == status.engine.membership.version).then_some(applied)
        };
        loop {
            let status = timeout_at(deadline, log.wait_until(&|status| stable(status).is_some())).await;
            // Another change may have been applied since the predicate ran.
            if let Some(applied) = stable(&status.map_err(|_| Rejection::ChangePending)??) {
                return Ok(StableMembers { log, applied, deadline });
            }
        }
    }

    /// Returns the members, and every node that has ever voted.
    pub fn applied(&self) -> &AppliedMembership {
        &self.applied
    }

    /// Executes the changes as one change of the membership. Returns once the change is in force at this node, or at
    /// once if it alters nothing.
    ///
    /// # Errors
    /// [`ChangeError::Member`], or the errors of [`ReplicatedLog::change_membership`].
    pub async fn change(self, changes: &[MemberChange]) -> Result<(), ChangeError> {
        self.change_while(&Unconditional, changes).await
    }

    /// Works like [`StableMembers::change`], and checks `permit` before each step.
    ///
    /// # Errors
    /// The errors of that function, or the rejection of the permit.
    pub async fn change_while(self, permit: &dyn Permit, changes: &[MemberChange]) -> Result<(), ChangeError> {
        let (current, target) = (&self.applied.latest, self.applied.with_changes(changes)?);
        if !target.same_members(current) {
            membership_change::check(current, &target).map_err(RequestError::from)?;
            self.log.change_membership_while(permit, Arc::new(target), time_until(self.deadline)).await?;
        }
        Ok(())
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
