//! Executes the commands of [`kv_api::mvcc`].

use consensus_api::NodeId;
use kv_api::mvcc::{
    ALARMS_MAX, Command, LEASE_CHECK_WORK_BYTES, LeaseCommand, MemberAlarm, Op, Outcome, Rejection, Reply,
};
use kv_api::{BATCH_RESULT_BYTES_MAX, KvLimits, Quantity};
use parking_lot::MutexGuard;

use super::{ExecuteError, Executor};
use crate::mvcc::{Evaluator, OpError, check_revision};
use crate::state::owner::Owner;

impl From<Rejection> for ExecuteError {
    fn from(rejection: Rejection) -> ExecuteError {
        ExecuteError::Rejected(kv_api::Reply::Mvcc(Box::new(Err(rejection))))
    }
}

impl From<OpError> for ExecuteError {
    fn from(error: OpError) -> ExecuteError {
        match error {
            OpError::Rejected(rejection) => rejection.into(),
            // Only this thread removes records.
            OpError::Read(error) => error.into_failure().into(),
        }
    }
}

impl Executor<'_> {
    pub(super) fn stage_mvcc(&mut self, command: Command) -> Result<Reply, ExecuteError> {
        let is_about_cluster =
            matches!(command, Command::Publish { .. } | Command::SetPeerScheme { .. } | Command::SetAlarm { .. });
        if self.revision == 0 && !is_about_cluster {
            let mut state = self.overlay.store().write();
            state.use_mvcc().skips_first_revision = true;
            (state.revision, self.revision) = (1, 1);
        }
        command.check(&KvLimits::APPLIED)?;
        if let (Some(_), Command::Op(op) | Command::UserOp { op, .. }) = (&self.sessions.named, &command) {
            op.leases().into_iter().for_each(|lease| self.sessions.assume(Owner::Lease(lease), self.now));
        }
        let outcome = match command {
            Command::Op(op) => return self.stage_op(op),
            Command::Compact { revision } => self.compact(revision)?,
            Command::Lease(command) => self.execute_lease(command, None)??,
            Command::UserOp { user, op } => return self.stage_user_op(user, op),
            Command::UserLease { user, command } => {
                if let LeaseCommand::Renew { lease } | LeaseCommand::Revoke { lease } = &command {
                    self.charge(LEASE_CHECK_WORK_BYTES)?;
                    self.check_lease_access(user, [*lease])?;
                }
                self.execute_lease(command, Some(user))??
            }
            Command::Publish { node, client_url } => self.publish(node, client_url),
            Command::SetPeerScheme { node, is_http } => self.set_peer_scheme(node, is_http),
            Command::SetAlarm { alarm, is_raised } => self.set_alarm(alarm, is_raised)?,
        };
        Ok(Reply { revision: self.revision, outcome })
    }

    /// Stages an operation. Its own limits are checked first, so an operation that fits into no batch is rejected
    /// permanently. No operation starts in a batch that is over its limit, so the work of an entry is at most twice
    /// that limit.
    fn stage_op(&mut self, op: Op) -> Result<Reply, ExecuteError> {
        self.charge(0)?;
        let sessions = MutexGuard::mutex(&self.sessions);
        let check_lease = |lease| sessions.lock().leases.check_attach(lease);
        let mut evaluator = Evaluator::for_command(&mut self.overlay, &check_lease);
        let reply = MutexGuard::unlocked(&mut self.sessions, || evaluator.evaluate(op));
        self.written_bytes += evaluator.work_bytes();
        let reply = reply?;
        self.charge(0)?;
        Quantity::BatchBytes.check(self.result_bytes + reply.result_bytes(), BATCH_RESULT_BYTES_MAX)?;
        Ok(reply)
    }

    /// Stages an operation if the user may use its leases. The check is charged afterwards, so that every operation
    /// within its own limits fits into a batch of its own.
    fn stage_user_op(&mut self, user: u32, op: Op) -> Result<Reply, ExecuteError> {
        self.charge(0)?;
        let leases = op.leases();
        let check_bytes = leases.len() * LEASE_CHECK_WORK_BYTES;
        let checked = self.check_lease_access(user, leases);
        let reply = checked.and_then(|()| self.stage_op(op));
        self.written_bytes += check_bytes;
        reply
    }

    /// Records the compaction, but removes nothing: each node trims its change log by size.
    fn compact(&mut self, revision: i64) -> Result<Outcome, Rejection> {
        let mut state = self.overlay.store().write();
        let compacted = &mut state.use_mvcc().compacted;
        *compacted = Some(check_revision(revision, compacted.map_or(0, |last| last + 1), self.revision)?);
        Ok(Outcome::Done)
    }

    fn publish(&mut self, node: NodeId, client_url: Option<String>) -> Outcome {
        let mut state = self.overlay.store().write();
        let is_member = state.is_member(node);
        let urls = &mut state.use_mvcc().client_urls;
        match client_url.filter(|_| is_member) {
            Some(url) => urls.insert(node, url),
            None => urls.remove(&node),
        };
        Outcome::Done
    }

    fn set_peer_scheme(&mut self, node: NodeId, is_http: bool) -> Outcome {
        let mut state = self.overlay.store().write();
        if is_http && state.is_member(node) {
            state.use_mvcc().http_peers.insert(node);
        } else {
            state.use_mvcc().http_peers.remove(&node);
        }
        Outcome::Done
    }

    fn set_alarm(&mut self, alarm: MemberAlarm, is_raised: bool) -> Result<Outcome, Rejection> {
        let mut state = self.overlay.store().write();
        let alarms = &mut state.use_mvcc().alarms;
        alarms.remove(&alarm);
        if is_raised {
            if alarms.len() >= ALARMS_MAX {
                return Err(Rejection::TooManyAlarms);
            }
            alarms.insert(alarm);
        }
        Ok(Outcome::Done)
    }
}
