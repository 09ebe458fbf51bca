//! Decides whether a write may be proposed: it must be valid, and the data that it adds must fit within the limits.
//!
//! | limit | rejects |
//! | --- | --- |
//! | the quota | a new key or a longer value that would exceed it; a lease once no byte is free |
//! | the index | a new key |
//! | a full disk, or the alarm NOSPACE | every put, append and lease |
//! | the alarm CORRUPT | also every delete, compaction and revocation |
//!
//! Each request is checked on its own, so that a put cannot fail the deletes in its batch. Both branches of a
//! transaction are checked. A duplicate passes if the cluster holds its reply: it adds no data, and a rejection would
//! wrongly claim that the write was not applied. This node may lag, so a request in a session is rejected only when its
//! batch is submitted, after one read barrier for the whole batch.

use consensus_api::Data;
use kv_api::mvcc::{self, AlarmKind, LeaseCommand, Op};
use kv_api::{Command, Operation, Request, SessionTag};
use kv_machine::change_bytes;

use super::Writer;
use crate::auth::{Need, Principal};
use crate::error::{Error, NoSpace};
use crate::space::Growth;

/// A request that has passed these checks. Only such requests can be proposed.
#[derive(Clone, Debug)]
pub struct Checked(
    Request,
    /// The limit that rejects the request unless it is a duplicate.
    Option<NoSpace>,
);

impl Checked {
    /// Returns the request's command.
    pub fn command(&self) -> &Command {
        &self.0.command
    }

    pub(super) fn lacks_space(&self) -> bool {
        self.1.is_some()
    }

    pub(super) fn into_request(self) -> Request {
        self.0
    }
}

impl Writer {
    /// Checks a request against the size and space limits. This waits only if a space limit is near and the state
    /// machine is locked.
    ///
    /// # Errors
    /// [`Error::Command`] if the request is invalid or too large; [`Error::NoSpace`] if its data does not fit;
    /// [`Error::Busy`] if it has to wait and too many reads are queued. A request in a session gets
    /// [`Error::NoSpace`] from [`Writer::execute_all`] instead.
    pub async fn check(&self, principal: &Principal, request: Request) -> Result<Checked, Error> {
        request.command.check(&self.backend.settings.limits)?;
        // A space error reveals whether a key exists, so skip the check for an unauthorized request, which `execute_all`
        // will deny. If this node merely has not applied a new role yet, the write overshoots the limit, as writes in
        // flight can anyway.
        if self.may_lack_space(&request.command)
            && self.auth.permissions(principal).check(Need::Write(&request)).is_ok()
        {
            // Box this future, to keep the futures of other writes small.
            let checked = Box::pin(self.check_space(&request)).await;
            match checked {
                Err(Error::NoSpace(reason)) if request.session.is_some() => return Ok(Checked(request, Some(reason))),
                checked => checked?,
            }
        }
        Ok(Checked(request, None))
    }

    /// Returns the limit that rejects a checked request, if any. Call it after a read barrier.
    pub(super) async fn rejection_of(&self, request: &Checked) -> Option<NoSpace> {
        let (reason, tag) = (request.1?, request.0.session?);
        if self.may_be_duplicate(tag).await { None } else { Some(reason) }
    }

    /// Works like [`Writer::check`], for a multi-version command that is already validated and authorized.
    pub(super) async fn check_mvcc(&self, command: mvcc::Command) -> Result<Checked, Error> {
        let request = Request::from(Command::from(command));
        if self.may_lack_space(&request.command) {
            Box::pin(self.check_space(&request)).await?;
        }
        Ok(Checked(request, None))
    }

    /// Returns false if the command passes even if all its keys are new. This reads no key.
    fn may_lack_space(&self, command: &Command) -> bool {
        let space = self.space.space();
        if command.may_create_key() {
            space.check_growth(self.space.usage(), growth_of(command, |_| None)).is_err()
        } else {
            space.alarm == Some(AlarmKind::Corrupt) && may_change_data(command)
        }
    }

    async fn check_space(&self, request: &Request) -> Result<(), Error> {
        if self.space.space().alarm == Some(AlarmKind::Corrupt) {
            return Err(NoSpace::Raised(AlarmKind::Corrupt).into());
        }
        if request.command.may_create_key() {
            self.space.admit(self.growth(&request.command).await?)?;
        }
        Ok(())
    }

    async fn growth(&self, command: &Command) -> Result<Growth, Error> {
        let mut is_locked = false;
        let growth = growth_of(command, |key| {
            let found = self.backend.kv.try_value_bytes(key);
            is_locked |= found.is_none();
            found.flatten()
        });
        if !is_locked {
            return Ok(growth);
        }
        let command = command.clone();
        self.reader.state(move |kv| growth_of(&command, |key| kv.value_bytes(key))).await
    }

    async fn may_be_duplicate(&self, tag: SessionTag) -> bool {
        match self.backend.kv.try_has_reply(tag) {
            Some(has_reply) => has_reply,
            None => self.reader.state(move |kv| kv.has_reply(tag)).await.unwrap_or(true),
        }
    }
}

/// What a write does to the value of a key.
enum Value<'a> {
    Replaced(&'a Data),
    Appended(&'a Data),
    Kept,
}

/// Compares the puts and appends of a command with the sizes of the current values. A shorter value or a delete does
/// not make up for another write.
fn growth_of(command: &Command, mut value_bytes: impl FnMut(&[u8]) -> Option<usize>) -> Growth {
    let mut of = |key: &Data, value: Value<'_>| {
        let current_bytes = value_bytes(key);
        let added_bytes = match value {
            Value::Replaced(value) => value.len().saturating_sub(current_bytes.unwrap_or(0)),
            Value::Appended(suffix) => suffix.len(),
            Value::Kept => 0,
        };
        let adds_key = current_bytes.is_none();
        Growth { bytes: if adds_key { change_bytes(key, added_bytes) } else { added_bytes } as u64, adds_key }
    };
    match command {
        Command::Put { key, value, .. } | Command::PutEphemeral { key, value, .. } => of(key, Value::Replaced(value)),
        Command::Append { key, suffix, .. } => of(key, Value::Appended(suffix)),
        Command::Txn(txn) => growth_of_branches(&txn.then, &txn.otherwise, |operation| match operation {
            Operation::Put { key, value } | Operation::PutEphemeral { key, value } => of(key, Value::Replaced(value)),
            Operation::Append { key, suffix } => of(key, Value::Appended(suffix)),
            Operation::Get { .. } | Operation::Scan { .. } | Operation::Delete { .. } => Growth::default(),
        }),
        Command::Mvcc(mvcc) => match &**mvcc {
            mvcc::Command::Op(op) | mvcc::Command::UserOp { op, .. } => {
                growth_of_op(op, &mut |put| of(&put.key, put.value.as_ref().map_or(Value::Kept, Value::Replaced)))
            }
            // As in etcd, a new lease needs free space.
            _ => Growth { bytes: command.may_create_key().into(), adds_key: false },
        },
        Command::Delete { .. }
        | Command::OpenSession { .. }
        | Command::KeepAlive { .. }
        | Command::CloseSession { .. } => Growth::default(),
    }
}

fn growth_of_op(op: &Op, of_put: &mut impl FnMut(&mvcc::Put) -> Growth) -> Growth {
    match op {
        Op::Put(put) => of_put(put),
        Op::Txn(txn) => growth_of_branches(&txn.then, &txn.otherwise, |op| growth_of_op(op, of_put)),
        Op::Range(_) | Op::DeleteRange(_) => Growth::default(),
    }
}

fn growth_of_branches<O>(then: &[O], otherwise: &[O], mut of: impl FnMut(&O) -> Growth) -> Growth {
    let mut of_branch = |branch: &[O]| branch.iter().map(&mut of).fold(Growth::default(), Growth::and);
    of_branch(then).or(of_branch(otherwise))
}

/// Returns whether the command may change keys, their history or leases, other than by a renewal or an expiry.
fn may_change_data(command: &Command) -> bool {
    match command {
        Command::Put { .. } | Command::PutEphemeral { .. } | Command::Append { .. } | Command::Delete { .. } => true,
        Command::Txn(txn) => (txn.then.iter().chain(&txn.otherwise))
            .any(|operation| !matches!(operation, Operation::Get { .. } | Operation::Scan { .. })),
        Command::Mvcc(command) => match &**command {
            mvcc::Command::Op(op) | mvcc::Command::UserOp { op, .. } => op.may_write(),
            mvcc::Command::Lease(command) | mvcc::Command::UserLease { command, .. } => {
                matches!(command, LeaseCommand::Grant { .. } | LeaseCommand::Revoke { .. })
            }
            mvcc::Command::Compact { .. } => true,
            mvcc::Command::Publish { .. } | mvcc::Command::SetPeerScheme { .. } | mvcc::Command::SetAlarm { .. } => {
                false
            }
        },
        Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => false,
    }
}
