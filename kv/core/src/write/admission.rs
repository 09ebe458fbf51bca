//! Decides whether a write may be proposed: it must be valid, and the data that it adds must fit within the limits.
//!
//! | limit | rejects |
//! | --- | --- |
//! | the quota | a new key, a longer value, a lease |
//! | the index | a new key |
//! | a full disk | every put, append and lease |
//!
//! Each request is checked on its own, so that a put cannot fail the deletes in its batch. Both branches of a
//! transaction are checked. A duplicate passes if the cluster holds its reply: it adds no data, and a rejection would
//! wrongly claim that the write was not applied. This node may lag, so a request in a session is rejected only when its
//! batch is submitted, after one read barrier for the whole batch.

use consensus_api::Data;
use kv_api::mvcc::{self, Op};
use kv_api::{Command, Operation, Request, SessionTag};

use super::Writer;
use crate::auth::{Need, Principal};
use crate::error::{Error, NoSpace};
use crate::limit::Limit;
use crate::space::Growth;

/// A request that has passed admission. Only such requests can be proposed.
#[derive(Clone, Debug)]
pub struct Admitted(
    Request,
    /// The limit that rejects the request unless it is a duplicate.
    Option<NoSpace>,
);

impl Admitted {
    pub(super) fn request(&self) -> &Request {
        &self.0
    }

    pub(super) fn command(&self) -> &Command {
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
    /// Checks a request against the size and space limits. This waits only if a space limit is reached and the state
    /// machine is locked.
    ///
    /// # Errors
    /// [`Error::Command`] if the request is invalid or too large; [`Error::NoSpace`] if its data does not fit;
    /// [`Error::Busy`] if it has to wait and too many reads are queued. A request in a session gets
    /// [`Error::NoSpace`] from [`Writer::submit`] instead.
    pub async fn admit(&self, principal: &Principal, request: Request) -> Result<Admitted, Error> {
        request.command.check(&self.backend.settings.limits)?;
        // A space error reveals whether a key exists, so skip the check for an unauthorized request, which `submit`
        // will deny. If this node merely has not applied a new role yet, the write overshoots the limit, as writes in
        // flight can anyway.
        if self.may_lack_space(&request.command)
            && self.auth.permissions(principal).check(Need::Write(&request)).is_ok()
        {
            // Box this future, to keep the futures of other writes small.
            let checked = Box::pin(self.check_space(&request)).await;
            match checked {
                Err(Error::NoSpace(reason)) if request.session.is_some() => return Ok(Admitted(request, Some(reason))),
                checked => checked?,
            }
        }
        Ok(Admitted(request, None))
    }

    /// Returns the limit that rejects an admitted request, if any. Call it after a read barrier.
    pub(super) async fn rejection_of(&self, request: &Admitted) -> Option<NoSpace> {
        let (reason, tag) = (request.1?, request.0.session?);
        if self.may_be_duplicate(tag).await { None } else { Some(reason) }
    }

    /// Works like [`Writer::admit`], for a multi-version command that is already validated and authorized.
    pub(super) async fn admit_mvcc(&self, command: mvcc::Command) -> Result<Admitted, Error> {
        let request = Request::from(Command::from(command));
        if self.may_lack_space(&request.command) {
            Box::pin(self.check_space(&request)).await?;
        }
        Ok(Admitted(request, None))
    }

    fn may_lack_space(&self, command: &Command) -> bool {
        command.may_create_key() && self.space.space().check(self.space.usage()).is_err()
    }

    async fn check_space(&self, request: &Request) -> Result<(), Error> {
        let growth = self.growth(&request.command).await?;
        let checked = self.space.space().check_growth(self.space.usage(), growth);
        Ok(checked.inspect_err(|reason| Limit::of_space(*reason).report())?)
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

/// Compares the puts and appends of a command with the sizes of the current values.
fn growth_of(command: &Command, mut value_bytes: impl FnMut(&[u8]) -> Option<usize>) -> Growth {
    let mut growth = Growth::default();
    let mut add = |key: &Data, value: Value<'_>| {
        let current_bytes = value_bytes(key);
        growth.adds_key |= current_bytes.is_none();
        growth.adds_bytes |= current_bytes.is_none_or(|current_bytes| match value {
            Value::Replaced(value) => value.len() > current_bytes,
            Value::Appended(suffix) => !suffix.is_empty(),
            Value::Kept => false,
        });
    };
    match command {
        Command::Put { key, value, .. } | Command::PutEphemeral { key, value, .. } => add(key, Value::Replaced(value)),
        Command::Append { key, suffix, .. } => add(key, Value::Appended(suffix)),
        Command::Txn(txn) => txn.then.iter().chain(&txn.otherwise).for_each(|operation| match operation {
            Operation::Put { key, value } | Operation::PutEphemeral { key, value } => add(key, Value::Replaced(value)),
            Operation::Append { key, suffix } => add(key, Value::Appended(suffix)),
            Operation::Get { .. } | Operation::Scan { .. } | Operation::Delete { .. } => {}
        }),
        Command::Mvcc(command) => match &**command {
            mvcc::Command::Op(op) | mvcc::Command::UserOp { op, .. } => {
                for_each_put(op, &mut |put| add(&put.key, put.value.as_ref().map_or(Value::Kept, Value::Replaced)))
            }
            // As in etcd, a lease counts as data.
            mvcc::Command::Lease(command) | mvcc::Command::UserLease { command, .. } => {
                growth.adds_bytes = matches!(command, mvcc::LeaseCommand::Grant { .. });
            }
            mvcc::Command::Compact { .. } | mvcc::Command::Publish { .. } => {}
        },
        Command::Delete { .. }
        | Command::OpenSession { .. }
        | Command::KeepAlive { .. }
        | Command::CloseSession { .. } => {}
    }
    growth
}

/// Visits the puts in all branches of an operation.
fn for_each_put(op: &Op, visit: &mut impl FnMut(&mvcc::Put)) {
    match op {
        Op::Put(put) => visit(put),
        Op::Txn(txn) => txn.then.iter().chain(&txn.otherwise).for_each(|op| for_each_put(op, visit)),
        Op::Range(_) | Op::DeleteRange(_) => {}
    }
}
