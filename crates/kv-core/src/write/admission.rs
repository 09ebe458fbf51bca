//! Decides whether a write may be proposed: it must be valid, and what it adds must fit.
//!
//! | limit | rejects |
//! | --- | --- |
//! | the quota | a new key, a longer value, a lease |
//! | the index | a new key |
//! | a full disk | every put, append and lease |
//!
//! Each request is judged alone, so that a put does not fail the deletes in its batch. Both branches of a transaction count.
//! A duplicate always passes: it only gets its stored reply, and a rejection would claim that the write was not applied.

use consensus_api::Data;
use kv_api::mvcc::{self, Op};
use kv_api::{Command, Operation, Request};
use kv_machine::KvReader;

use super::Writer;
use crate::auth::{Need, Principal};
use crate::error::{AuthError, Error};
use crate::space::Growth;

/// A request that has passed admission. Only such requests can be proposed.
#[derive(Clone, Debug)]
pub struct Admitted(Request);

impl Admitted {
    pub(super) fn command(&self) -> &Command {
        &self.0.command
    }

    pub(super) fn into_request(self) -> Request {
        self.0
    }
}

impl Writer {
    /// Checks a request against the limits. It waits only if the node has reached one of them.
    ///
    /// # Errors
    /// [`Error::Command`] and [`Error::NoSpace`]. At a limit also [`Error::Auth`], which [`Writer::submit`] reports otherwise.
    pub async fn admit(&self, principal: &Principal, request: Request) -> Result<Admitted, Error> {
        request.command.check(&self.backend.settings.limits)?;
        if self.may_lack_space(&request.command) {
            // Box this future, to keep the futures of other writes small.
            Box::pin(async {
                // The outcome tells whether a key exists, so the permissions come first. The use of a foreign session gets
                // its reply from `submit`, and is not applied.
                match self.auth.authorize(principal, Need::Write(&request)).await {
                    Err(AuthError::ForeignSession) => Ok(()),
                    Err(denial) => Err(denial.into()),
                    Ok(()) => self.check_space(request.clone()).await,
                }
            })
            .await?;
        }
        Ok(Admitted(request))
    }

    /// Like [`Writer::admit`], for a valid multi-version command whose permissions are checked.
    pub(super) async fn admit_mvcc(&self, command: mvcc::Command) -> Result<Admitted, Error> {
        let request = Request::from(Command::from(command));
        if self.may_lack_space(&request.command) {
            Box::pin(self.check_space(request.clone())).await?;
        }
        Ok(Admitted(request))
    }

    fn may_lack_space(&self, command: &Command) -> bool {
        command.may_create_key() && self.space.space().check(self.space.usage()).is_err()
    }

    async fn check_space(&self, request: Request) -> Result<(), Error> {
        let has_session = request.session.is_some();
        let read = self.reader.state(move |kv| {
            let growth = growth_of(kv, &request.command);
            let is_duplicate = request.session.is_some_and(|tag| kv.has_reply(tag));
            (!is_duplicate).then_some(growth)
        });
        match read.await {
            Ok(Some(growth)) => Ok(self.space.space().check_growth(self.space.usage(), growth)?),
            Ok(None) => Ok(()),
            // The request may be a duplicate.
            Err(_) if has_session => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// What a write does to the value of a key.
enum Value<'a> {
    Replaced(&'a Data),
    Appended(&'a Data),
    Kept,
}

/// Compares the puts and appends of a command with the current items.
fn growth_of(kv: &KvReader, command: &Command) -> Growth {
    let mut growth = Growth::default();
    let mut add = |key: &Data, value: Value<'_>| {
        let current_bytes = kv.value_bytes(key);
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
            mvcc::Command::Op(op) => {
                for_each_put(op, &mut |put| add(&put.key, put.value.as_ref().map_or(Value::Kept, Value::Replaced)))
            }
            // As in etcd, a lease counts as data.
            mvcc::Command::Lease(mvcc::LeaseCommand::Grant { .. }) => growth.adds_bytes = true,
            mvcc::Command::Lease(_) | mvcc::Command::Compact { .. } | mvcc::Command::Publish { .. } => {}
        },
        Command::Delete { .. }
        | Command::OpenSession { .. }
        | Command::KeepAlive { .. }
        | Command::CloseSession { .. } => {}
    }
    growth
}

/// Visits the puts in all branches of an operation.
pub(super) fn for_each_put(op: &Op, visit: &mut impl FnMut(&mvcc::Put)) {
    match op {
        Op::Put(put) => visit(put),
        Op::Txn(txn) => txn.then.iter().chain(&txn.otherwise).for_each(|op| for_each_put(op, visit)),
        Op::Range(_) | Op::DeleteRange(_) => {}
    }
}
