//! Executes the commands of the native API that read or write keys: put, append, delete and transactions.
//!
//! These commands and the [`Evaluator`](crate::mvcc::Evaluator) of etcd's operations write through the same
//! [`Overlay`](crate::mvcc::overlay::Overlay), which assigns versions and tracks owners. They are evaluated separately
//! because their rules differ, and a log must give the same replies whichever build applies it:
//!
//! | | native | etcd |
//! | --- | --- | --- |
//! | a range visits | only the keys that it returns, and one more | all its keys, to count them |
//! | a range over the byte limit | is truncated | is rejected |
//! | the batch is charged for | each write, before it is staged | reads and writes, after the command |
//! | the value of a missing key | compares as the lowest value | fails every comparison |
//! | the first write has revision | 1 | 2 |
//! | only this API has | appends, ephemeral puts | nesting, range deletes, leases |

use consensus_api::Data;
use kv_api::{
    BATCH_RESULT_BYTES_MAX, Command, CommandError, Compare, Expect, KeyRange, KvLimits, Operation, OperationResult,
    Quantity, Reply, ScanItem, TXN_RESULT_BYTES_MAX, Target, Txn,
};

use super::{ExecuteError, Executor};
use crate::error::KvError;
use crate::mvcc::overlay::ItemMeta;
use crate::state::owner::Owner;
use crate::state::scan::{ScanLimits, charge_bytes};

impl Executor<'_> {
    pub(super) fn stage_native(&mut self, command: Command) -> Result<Reply, ExecuteError> {
        command.check(&KvLimits::APPLIED)?;
        let (before, operation) = match command {
            Command::Put { key, value, expect } => (self.expected(&key, expect)?, Operation::Put { key, value }),
            Command::PutEphemeral { key, value, expect } => {
                (self.expected(&key, expect)?, Operation::PutEphemeral { key, value })
            }
            Command::Append { key, suffix, expect } => {
                (self.expected(&key, expect)?, Operation::Append { key, suffix })
            }
            Command::Delete { key, expect } => (self.expected(&key, expect)?, Operation::Delete { key }),
            Command::Txn(txn) => return self.stage_txn(txn),
            Command::Mvcc(_)
            | Command::OpenSession { .. }
            | Command::KeepAlive { .. }
            | Command::CloseSession { .. } => {
                unreachable!("an mvcc or session command was staged as a native command")
            }
        };
        let result = self.stage_write(operation, before)?;
        let revision = self.revision_so_far();
        match result {
            OperationResult::Written { version } => Ok(Reply::Written { version, revision }),
            OperationResult::Deleted { deleted } => Ok(Reply::Deleted { deleted, revision }),
            OperationResult::Got { .. } | OperationResult::Scanned { .. } => {
                unreachable!("a write returned a read result")
            }
        }
    }

    /// Returns the item of `key`, or rejects the command if the item does not match the expectation.
    fn expected(&self, key: &[u8], expect: Expect) -> Result<Option<ItemMeta>, ExecuteError> {
        let item = self.overlay.meta(key);
        let (version, mod_revision) = item.map_or((0, 0), |item| (item.version, item.mod_revision));
        let holds = match expect {
            Expect::Any => true,
            Expect::Version(expected) => expected == version,
            Expect::ModRevision(expected) => expected == mod_revision,
        };
        if holds { Ok(item) } else { Err(ExecuteError::Rejected(Reply::Mismatch { version, mod_revision })) }
    }

    /// Stages a write. `before` is the current item of its key.
    fn stage_write(&mut self, operation: Operation, before: Option<ItemMeta>) -> Result<OperationResult, ExecuteError> {
        let (key, start, value, session) = match operation {
            Operation::Put { key, value } => (key, None, value, None),
            Operation::PutEphemeral { key, value } => {
                (key, None, value, Some(self.session.ok_or(ExecuteError::Rejected(Reply::SessionNeeded))?))
            }
            Operation::Append { key, suffix } => {
                let start = self.overlay.get(&key)?.map(|item| item.value);
                (key, start, suffix, None)
            }
            Operation::Delete { key } => {
                let Some(before) = before else { return Ok(OperationResult::Deleted { deleted: false }) };
                self.charge(key.len())?;
                self.overlay.stage_delete(key.0, before.owner);
                return Ok(OperationResult::Deleted { deleted: true });
            }
            Operation::Get { .. } | Operation::Scan { .. } => unreachable!("a read was staged as a write"),
        };
        let value_bytes = start.as_ref().map_or(0, |start| start.len()) + value.len();
        Quantity::ValueBytes.check(value_bytes, KvLimits::APPLIED.value_bytes_max)?;
        // Charge before the copy below, which is the work that the limit bounds.
        self.charge(key.len() + value_bytes)?;
        let value = match start {
            Some(start) if !start.is_empty() => Data::from([&start[..], &value].concat()),
            _ => value,
        };
        let version = self.overlay.stage_put(key.0, before, value, session.map(Owner::Session), self.revision + 1);
        Ok(OperationResult::Written { version })
    }

    fn stage_txn(&mut self, txn: Txn) -> Result<Reply, ExecuteError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let branch = if succeeded { txn.then } else { txn.otherwise };
        let mut results = Vec::with_capacity(branch.len());
        let limit = TXN_RESULT_BYTES_MAX.min(BATCH_RESULT_BYTES_MAX - self.result_bytes);
        let mut left = limit;
        for operation in branch {
            results.push(self.execute_operation(operation, &mut left, limit)?);
        }
        Ok(Reply::Txn { succeeded, revision: self.revision_so_far(), results })
    }

    fn holds(&self, compare: &Compare) -> Result<bool, KvError> {
        let item = self.overlay.meta(&compare.key).unwrap_or_default();
        let ordering = match &compare.target {
            Target::Version(version) => item.version.cmp(version),
            Target::CreateRevision(revision) => item.create_revision.cmp(revision),
            Target::ModRevision(revision) => item.mod_revision.cmp(revision),
            Target::Value(value) => {
                let item = self.overlay.get(&compare.key)?;
                item.as_ref().map(|item| &*item.value).cmp(&value.as_deref())
            }
        };
        Ok(compare.relation.holds(ordering))
    }

    /// Executes one operation of a transaction. Its results count against the bytes `left` of the `limit`.
    fn execute_operation(
        &mut self,
        operation: Operation,
        left: &mut usize,
        limit: usize,
    ) -> Result<OperationResult, ExecuteError> {
        match operation {
            Operation::Get { key } => {
                let item = self.overlay.get(&key)?;
                spend(left, item.as_ref().map_or(0, |item| charge_bytes(&key, item.value.len())), limit)?;
                Ok(OperationResult::Got { item: item.map(|item| ScanItem { key, item }) })
            }
            Operation::Scan { start, end, limit: items_max } => {
                let limits = ScanLimits { items_max: items_max as usize, bytes_max: *left };
                let page = self.overlay.scan(&KeyRange { start, end }, limits)?;
                spend(left, page.bytes, limit)?;
                Ok(OperationResult::Scanned { items: page.items, more: page.more })
            }
            Operation::Put { ref key, .. }
            | Operation::PutEphemeral { ref key, .. }
            | Operation::Append { ref key, .. }
            | Operation::Delete { ref key } => {
                let before = self.overlay.meta(key);
                self.stage_write(operation, before)
            }
        }
    }
}

/// Counts result bytes against the limit.
fn spend(left: &mut usize, bytes: usize, limit: usize) -> Result<(), CommandError> {
    Quantity::ResultBytes.check(limit - *left + bytes, limit)?;
    *left -= bytes;
    Ok(())
}
