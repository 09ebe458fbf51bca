//! Executes the multi-version commands of etcd's API, whose clients have no sessions.
//!
//! The replica keeps a command through changes of leader, and lets only its first copy take effect. So the outcome is unknown
//! only after the timeout, or if a snapshot replaces the command's entry at this node.

use std::sync::Arc;

use consensus_api::{Rejection, RequestError};
use kv_api::mvcc::{self, Command, LeaseCommand, LeaseId, Op, Reply, Txn};
use runtime::time::Instant;

use super::entries::{Proposed, of_second_copy};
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
            Command::Lease(LeaseCommand::Renew { lease }) => {
                return Box::pin(self.renew(principal, &[*lease])).await.remove(0);
            }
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

    /// Renews these leases together, and returns a reply or an error for each lease, in order. The errors are those of
    /// [`MvccWriter::execute`].
    ///
    /// A change of leader ends the wait for the leader's reply. The renewal is then repeated, which does no harm.
    pub async fn renew(&self, principal: &Principal, leases: &[LeaseId]) -> Vec<Result<Reply, Error>> {
        let deadline = self.deadline();
        self.writer.renewal_pace.wait_for_turn(principal, deadline).await;
        let submit = async |leases: &[LeaseId]| {
            let commands = Vec::from_iter(leases.iter().map(|&lease| Command::Lease(LeaseCommand::Renew { lease })));
            self.submit_all(principal, &commands, &self.renewal_memory, deadline).await
        };
        let is_lost = |outcome: &Result<Reply, Error>| {
            matches!(outcome, Err(Error::Unknown(Unknown::Log(RequestError::Unknown { .. }))))
        };
        let mut outcomes = submit(leases).await;
        for _ in 1..ATTEMPTS_MAX {
            let (lost, leases): (Vec<_>, Vec<LeaseId>) =
                outcomes.iter_mut().zip(leases).filter(|(outcome, _)| is_lost(outcome)).unzip();
            if lost.is_empty() || Instant::now() >= deadline {
                break;
            }
            for (outcome, repeated) in lost.into_iter().zip(submit(&leases).await) {
                *outcome = repeated.map_err(of_second_copy);
            }
        }
        outcomes
    }

    fn deadline(&self) -> Instant {
        Instant::now() + crate::deadline::limit(self.writer.backend.settings.request_timeout)
    }

    async fn submit(&self, principal: &Principal, command: &Command) -> Result<Reply, Error> {
        self.submit_all(principal, std::slice::from_ref(command), &self.write_memory, self.deadline()).await.remove(0)
    }

    /// Executes commands that need the same permission. A command is proposed again if the users have changed before it.
    async fn submit_all(
        &self,
        principal: &Principal,
        commands: &[Command],
        memory: &MemoryPool,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        let mut outcomes = Vec::from_iter(commands.iter().map(|_| Err(AuthError::Changing.into())));
        let mut open = Vec::from_iter(0..commands.len());
        for _ in 0..ATTEMPTS_MAX {
            if open.is_empty() {
                break;
            }
            let mut proposed = self.propose(principal, commands, &open, memory, deadline).await.map(Vec::into_iter);
            open.retain(|at| {
                match proposed.as_mut().map(Iterator::next) {
                    Ok(Some(Proposed::Done(outcome))) => outcomes[*at] = outcome.and_then(outcome_in),
                    Ok(_) => return true,
                    Err(error) => outcomes[*at] = Err(error.clone()),
                }
                false
            });
        }
        outcomes
    }

    /// Proposes the commands at these positions once.
    async fn propose(
        &self,
        principal: &Principal,
        commands: &[Command],
        positions: &[usize],
        memory: &MemoryPool,
        deadline: Instant,
    ) -> Result<Vec<Proposed>, Error> {
        let (writer, mut requests) = (&self.writer, Vec::with_capacity(positions.len()));
        let check = |permissions: &Permissions| permissions.check(Need::Mvcc(&commands[0]));
        let permissions = writer.auth.permissions_for(principal, &check).await?;
        check(&permissions)?;
        for at in positions {
            requests.push(writer.check_mvcc(permissions.name_user(commands[*at].clone())).await?.into_request());
        }
        let bytes = requests.iter().map(|request| WRITE_BYTES + request.command.bytes()).sum();
        let _memory = memory.for_account(permissions.account()).try_reserve(bytes)?;
        Ok(writer.entries.propose(flow_of(principal, &permissions), permissions.state, requests, deadline).await)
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
