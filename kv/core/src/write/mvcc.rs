//! Executes the multi-version commands of etcd's API, whose clients have no sessions.
//!
//! The replica keeps a command through changes of leader, and lets only its first copy take effect. So the outcome is unknown
//! only after the timeout, or if a snapshot replaces the command's entry at this node.

use std::sync::Arc;

use consensus_api::{Rejection, RequestError};
use kv_api::mvcc::{self, Command, LeaseCommand, Op, Reply, Txn};
use runtime::time::Instant;

use super::entries::Proposed;
use super::{Writer, flow_of};
use crate::auth::{ATTEMPTS_MAX, Need, Permissions, Principal};
use crate::error::{AuthError, Error, Unknown};
use crate::memory::{Memory, MemoryPool};

/// The memory charged for a queued write in addition to its command, so that the pool also bounds the length of the
/// queue.
const WRITE_BYTES: usize = 512;

/// Executes multi-version commands. Each command but a renewal is executed at most once.
pub struct MvccWriter {
    writer: Arc<Writer>,
    write_memory: MemoryPool,
    /// Lease renewals have their own memory. Otherwise leases would expire behind a backlog of writes.
    renewal_memory: MemoryPool,
}

impl MvccWriter {
    pub(crate) fn new(writer: Arc<Writer>, memory: &Memory) -> MvccWriter {
        MvccWriter { writer, write_memory: memory.writes.clone(), renewal_memory: memory.renewals.clone() }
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
    /// permissions.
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
        let memory = if is_renewal { &self.renewal_memory } else { &self.write_memory };
        let deadline = Instant::now() + crate::deadline::limit(writer.backend.settings.request_timeout);
        let mut is_in_doubt = false;
        for _ in 0..ATTEMPTS_MAX {
            let check = |permissions: &Permissions| permissions.check(Need::Mvcc(command));
            let permissions = writer.auth.permissions_for(principal, &check).await?;
            check(&permissions)?;
            let request = writer.check_mvcc(permissions.name_user(command.clone())).await?.into_request();
            let _memory =
                memory.for_account(permissions.account()).try_reserve(WRITE_BYTES + request.command.bytes())?;
            let flow = flow_of(principal, &permissions);
            let proposed = writer.entries.propose(flow, permissions.state, vec![request], deadline).await.remove(0);
            match if is_in_doubt { proposed.of_second_copy() } else { proposed } {
                // A change of leader ends the wait for the leader's reply, and a second renewal does no harm.
                Proposed::Done(Err(Error::Unknown(Unknown::Log(RequestError::Unknown { .. }))))
                    if is_renewal && Instant::now() < deadline =>
                {
                    is_in_doubt = true
                }
                Proposed::Done(outcome) => return outcome_in(outcome?),
                Proposed::UsersChanged(_) => {}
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

/// Returns the outcome in the state machine's reply to a multi-version command.
pub(super) fn outcome_in(reply: kv_api::Reply) -> Result<Reply, Error> {
    match reply {
        kv_api::Reply::Mvcc(outcome) => Ok((*outcome)?),
        kv_api::Reply::TooLarge { what, found, limit } => Err(mvcc::Rejection::TooLarge { what, found, limit }.into()),
        reply => Err(Unknown::InvalidReply(format!("{reply:?}")).into()),
    }
}
