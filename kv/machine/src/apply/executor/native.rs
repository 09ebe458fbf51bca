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
//! | the batch is charged for | writes before staging, reads afterwards | reads and writes, after the command |
//! | the value of a missing key | compares as the lowest value | fails every comparison |
//! | the first write has revision | 1 | 2 |
//! | only this API has | appends, ephemeral puts | nesting, range deletes, leases |

use consensus_api::Data;
use kv_api::mvcc::VALUE_WORK_BYTES;
use kv_api::{
    BATCH_RESULT_BYTES_MAX, Command, CommandError, Expect, KeyRange, KvLimits, Operation, OperationResult, Quantity,
    Reply, ScanItem, TXN_RESULT_BYTES_MAX, Txn,
};

use super::{ExecuteError, Executor};
use crate::mvcc::OpError;
use crate::mvcc::comparisons::Comparisons;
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
        let (key, start_bytes, value, session) = match operation {
            Operation::Put { key, value } => (key, 0, value, None),
            Operation::PutEphemeral { key, value } => {
                (key, 0, value, Some(self.session.ok_or(ExecuteError::Rejected(Reply::SessionNeeded))?))
            }
            Operation::Append { key, suffix } => {
                let start_bytes = self.overlay.value_bytes(&key);
                (key, start_bytes, suffix, None)
            }
            Operation::Delete { key } => {
                let Some(before) = before else { return Ok(OperationResult::Deleted { deleted: false }) };
                self.charge(key.len())?;
                self.overlay.stage_delete(key.0, before.owner);
                return Ok(OperationResult::Deleted { deleted: true });
            }
            Operation::Get { .. } | Operation::Scan { .. } => unreachable!("a read was staged as a write"),
        };
        let value_bytes = start_bytes + value.len();
        Quantity::ValueBytes.check(value_bytes, KvLimits::APPLIED.value_bytes_max)?;
        // Charge before the read and the copy below, which are the work that the limit bounds.
        self.charge(key.len() + value_bytes)?;
        let start = if start_bytes > 0 { self.overlay.get(&key)? } else { None };
        let value = match start {
            Some(start) => Data::from([&start.value[..], &value].concat()),
            None => value,
        };
        let version = self.overlay.stage_put(key.0, before, value, session.map(Owner::Session), self.revision + 1);
        if start_bytes > 0 {
            self.overlay.limit_copy();
        }
        Ok(OperationResult::Written { version })
    }

    /// Stages a transaction. Its reads are charged afterwards, whatever its outcome, so that every valid transaction
    /// fits into a batch of its own. No transaction starts in a batch that is over its limit.
    fn stage_txn(&mut self, txn: Txn) -> Result<Reply, ExecuteError> {
        self.charge(0)?;
        let mut read_bytes = 0;
        let reply = self.evaluate_txn(txn, &mut read_bytes);
        self.written_bytes += read_bytes;
        reply
    }

    fn evaluate_txn(&mut self, txn: Txn, read_bytes: &mut usize) -> Result<Reply, ExecuteError> {
        let store = self.overlay.store();
        let comparisons = Comparisons::look_up(&store.read(), &txn.compare);
        let succeeded = comparisons.all_hold(store, read_bytes).map_err(OpError::Read)??;
        let branch = if succeeded { txn.then } else { txn.otherwise };
        let mut results = Vec::with_capacity(branch.len());
        let limit = TXN_RESULT_BYTES_MAX.min(BATCH_RESULT_BYTES_MAX - self.result_bytes);
        let mut left = limit;
        for operation in branch {
            results.push(self.execute_operation(operation, &mut left, limit, read_bytes)?);
        }
        Ok(Reply::Txn { succeeded, revision: self.revision_so_far(), results })
    }

    /// Executes one operation of a transaction. Its results count against the bytes `left` of the `limit`, and the
    /// cost of its reads is added to `read_bytes`.
    fn execute_operation(
        &mut self,
        operation: Operation,
        left: &mut usize,
        limit: usize,
        read_bytes: &mut usize,
    ) -> Result<OperationResult, ExecuteError> {
        match operation {
            Operation::Get { key } => {
                let item = self.overlay.get(&key)?;
                let bytes = item.as_ref().map_or(0, |item| charge_bytes(&key, item.value.len()));
                *read_bytes += VALUE_WORK_BYTES + bytes;
                spend(left, bytes, limit)?;
                Ok(OperationResult::Got { item: item.map(|item| ScanItem { key, item }) })
            }
            Operation::Scan { start, end, limit: items_max } => {
                let limits = ScanLimits { items_max: items_max as usize, bytes_max: *left };
                let page = self.overlay.scan(&KeyRange { start, end }, limits)?;
                *read_bytes += VALUE_WORK_BYTES * page.items.len() + page.bytes;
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
