//! Executes the multi-version commands of etcd's API, whose clients have no sessions.

use std::sync::Arc;

use consensus_api::Rejection;
use kv_api::mvcc::{Command, LeaseCommand, Op, Reply, Txn};
use runtime::time::Instant;

use super::Writer;
use super::node_session::outcome_in;
use super::queue::ProposalQueue;
use super::waiter::Response;
use crate::auth::{ATTEMPTS_MAX, Need, Permissions, Principal};
use crate::error::{AuthError, Error};
use crate::memory::{Memory, MemoryPool};

/// The memory charged for a queued write in addition to its command, so that the pool also bounds the length of the
/// queue.
const WRITE_BYTES: usize = 512;

/// Executes multi-version commands in batches. Each command is executed at most once.
pub struct MvccWriter {
    writer: Arc<Writer>,
    writes: (Arc<ProposalQueue>, MemoryPool),
    /// Lease renewals have their own queue. Otherwise leases would expire behind a backlog of writes.
    renewals: (Arc<ProposalQueue>, MemoryPool),
}

impl MvccWriter {
    pub(crate) fn new(writer: Arc<Writer>, memory: &Memory) -> MvccWriter {
        let writes = (ProposalQueue::with_retries(), memory.writes.clone());
        MvccWriter { writer, writes, renewals: (ProposalQueue::with_retries(), memory.renewals.clone()) }
    }

    /// Checks the limits and the permissions, and executes the command. A compaction is written to the audit log.
    ///
    /// # Errors
    /// [`Error::Mvcc`] if the command is invalid or the state machine rejects it, [`Error::Auth`] if it is denied,
    /// [`Error::NoSpace`] or [`Error::Busy`] at a limit, or the error of the log.
    /// After [`Error::Unknown`], the command may have been applied.
    pub async fn execute(&self, principal: &Principal, command: Command) -> Result<Reply, Error> {
        match &command {
            Command::Compact { revision } => return Box::pin(self.compact(principal, *revision)).await,
            Command::Op(op) | Command::UserOp { op, .. } => op.check(&self.writer.backend.settings.limits)?,
            Command::Lease(_)
            | Command::UserLease { .. }
            | Command::Publish { .. }
            | Command::SetPeerScheme { .. }
            | Command::SetAlarm { .. } => {}
        }
        self.submit(principal, &command).await
    }

    /// Executes an operation as the node itself, without checks, to undo a write of a client that has since lost its
    /// permissions. The operation must be safe to execute twice.
    ///
    /// # Errors
    /// [`Error::Mvcc`] if the state machine rejects the operation, or the error of the log.
    pub async fn execute_as_node(&self, op: Op) -> Result<Reply, Error> {
        self.writer.propose_own_mvcc(Command::Op(op)).await
    }

    /// Ensures that the next change has a revision above 1, as clients of etcd's API expect. On a blank store, this
    /// proposes an empty transaction.
    ///
    /// # Errors
    /// The errors of the log, but never [`Error::Unknown`], because the
    /// client's own request has not started.
    pub async fn initialize(&self) -> Result<(), Error> {
        if self.writer.reader.revision() > 0 {
            return Ok(());
        }
        match Box::pin(self.writer.propose_own_mvcc(Command::Op(Op::Txn(Txn::default())))).await {
            Err(Error::Unknown(_)) => Err(Error::Log(Rejection::NoLeader)),
            outcome => outcome.map(drop),
        }
    }

    async fn submit(&self, principal: &Principal, command: &Command) -> Result<Reply, Error> {
        let writer = &self.writer;
        let is_renewal = matches!(command, Command::Lease(LeaseCommand::Renew { .. }));
        let (queue, memory) = if is_renewal { &self.renewals } else { &self.writes };
        for _ in 0..ATTEMPTS_MAX {
            let check = |permissions: &Permissions| permissions.check(Need::Mvcc(command));
            let permissions = writer.auth.permissions_for(principal, &check).await?;
            check(&permissions)?;
            let admitted = writer.admit_mvcc(permissions.name_user(command.clone())).await?;
            let bytes = WRITE_BYTES + admitted.command().bytes();
            let memory = memory.for_account(permissions.account()).try_reserve(bytes)?;
            let deadline = Instant::now() + crate::deadline::limit(writer.backend.settings.request_timeout);
            match queue.write(writer, admitted, permissions.state, deadline, Some(memory)).await {
                Response::Done(outcome) => return outcome_in(outcome?),
                Response::NotExecuted => {}
            }
        }
        Err(AuthError::Changing.into())
    }

    async fn compact(&self, principal: &Principal, revision: i64) -> Result<Reply, Error> {
        let auth = &self.writer.auth;
        let mut line = auth.audit(principal, format!("compact to revision {revision}"));
        let outcome = self.submit(principal, &Command::Compact { revision }).await;
        if !matches!(outcome, Err(Error::Auth(_))) {
            line.let_in(principal, &auth.users());
        }
        line.set_outcome(outcome.as_ref().map(drop).map_err(Error::code));
        outcome
    }
}
