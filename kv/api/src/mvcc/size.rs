//! The sizes that commands and replies count towards the limits of batches and sessions.
//!
//! A small range request may visit millions of keys. So all *work* counts as written bytes: each key that an operation
//! visits, each value that it reads, and each item that it puts.

use super::{Command, Compare, LeaseCommand, Op, Outcome, Reply, SortBy, Target, Txn};
use crate::{BATCH_WRITTEN_BYTES_MAX, ITEM_OVERHEAD_BYTES, KeyRange, KvLimits, ScanItem, TXN_RESULT_BYTES_MAX};

/// The cost charged for visiting or deleting a key, in addition to its length. One command can delete 750,000 keys of
/// 77 bytes.
pub const KEY_WORK_BYTES: usize = 192;
/// The cost charged for reading a value, in addition to its length, because the value may be on disk.
pub const VALUE_WORK_BYTES: usize = 1024;
/// The cost charged for checking that a user may use a lease. The check visits at most one key of the lease for each of
/// the user's 32 roles, and one more key.
pub const LEASE_CHECK_WORK_BYTES: usize = 33 * KEY_WORK_BYTES;

const VALUE_BYTES_MAX: usize = KvLimits::APPLIED.value_bytes_max;

impl Command {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Command::Op(op) | Command::UserOp { op, .. } => op.bytes(),
            Command::Publish { client_url, .. } => client_url.as_ref().map_or(0, String::len),
            Command::Compact { .. }
            | Command::Lease(_)
            | Command::UserLease { .. }
            | Command::SetPeerScheme { .. }
            | Command::SetAlarm { .. } => 0,
        }
    }

    pub(crate) fn result_bytes_max(&self) -> usize {
        let (Command::Op(op) | Command::UserOp { op, .. }) = self else { return 0 };
        op.result_bytes_max().min(TXN_RESULT_BYTES_MAX)
    }

    pub(crate) fn written_bytes_max(&self) -> usize {
        let bytes = match self {
            Command::Op(op) => op.work_bytes_max(),
            Command::UserOp { op, .. } => op.work_bytes_max() + op.leases().len() * LEASE_CHECK_WORK_BYTES,
            Command::UserLease { .. } => LEASE_CHECK_WORK_BYTES,
            Command::Compact { .. }
            | Command::Lease(_)
            | Command::Publish { .. }
            | Command::SetPeerScheme { .. }
            | Command::SetAlarm { .. } => 0,
        };
        bytes.min(BATCH_WRITTEN_BYTES_MAX)
    }

    /// Returns whether the command may create a key or a lease. A lease takes space just as a key does.
    pub(crate) fn may_create_key(&self) -> bool {
        match self {
            Command::Op(op) | Command::UserOp { op, .. } => op.any(&|op| matches!(op, Op::Put(_))),
            Command::Lease(command) | Command::UserLease { command, .. } => {
                matches!(command, LeaseCommand::Grant { .. })
            }
            Command::Compact { .. }
            | Command::Publish { .. }
            | Command::SetPeerScheme { .. }
            | Command::SetAlarm { .. } => false,
        }
    }
}

impl Op {
    /// Returns the approximate encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Op::Range(range) => range.keys.bytes(),
            Op::Put(put) => put.key.len() + put.value.as_ref().map_or(0, |value| value.len()),
            Op::DeleteRange(delete) => delete.keys.bytes(),
            Op::Txn(txn) => {
                let compared = txn.compare.iter().map(|compare| match &compare.target {
                    Target::Value(value) => compare.keys.bytes() + value.len(),
                    _ => compare.keys.bytes(),
                });
                let parts = compared.chain(txn.then.iter().chain(&txn.otherwise).map(Op::bytes));
                parts.map(|bytes| ITEM_OVERHEAD_BYTES + bytes).sum()
            }
        }
    }

    fn result_bytes_max(&self) -> usize {
        match self {
            Op::Range(range) if range.revision == 0 && !range.count_only => {
                items_bytes_max(&range.keys, range.limit, if range.keys_only { 0 } else { VALUE_BYTES_MAX })
            }
            Op::Put(put) if put.returns_previous => ITEM_OVERHEAD_BYTES + put.key.len() + VALUE_BYTES_MAX,
            Op::DeleteRange(delete) if delete.returns_previous => items_bytes_max(&delete.keys, None, VALUE_BYTES_MAX),
            Op::Txn(txn) => txn.larger_branch(|op| ITEM_OVERHEAD_BYTES + op.result_bytes_max()),
            Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => 0,
        }
    }

    fn work_bytes_max(&self) -> usize {
        let read = |is_read: bool| usize::from(is_read) * (VALUE_WORK_BYTES + VALUE_BYTES_MAX);
        let visit =
            |keys: &KeyRange| keys.single_key().map_or(BATCH_WRITTEN_BYTES_MAX, |key| KEY_WORK_BYTES + key.len());
        match self {
            Op::Range(range) if range.revision != 0 => 0,
            Op::Range(range) => {
                visit(&range.keys) + read(!range.count_only && (!range.keys_only || range.sort_by == SortBy::Value))
            }
            Op::Put(put) => self.bytes() + read(put.returns_previous || put.value.is_none()),
            Op::DeleteRange(delete) => visit(&delete.keys) + read(delete.returns_previous),
            Op::Txn(txn) => {
                let work = |compare: &Compare| visit(&compare.keys) + read(matches!(compare.target, Target::Value(_)));
                txn.compare.iter().map(work).sum::<usize>() + txn.larger_branch(Op::work_bytes_max)
            }
        }
    }
}

impl Txn {
    fn larger_branch(&self, bytes: fn(&Op) -> usize) -> usize {
        usize::max(self.then.iter().map(bytes).sum(), self.otherwise.iter().map(bytes).sum())
    }
}

fn items_bytes_max(keys: &KeyRange, limit: Option<u64>, value_bytes: usize) -> usize {
    let (items, key_bytes) = match keys.single_key() {
        Some(key) => (1, key.len()),
        None => (limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX), KvLimits::APPLIED.key_bytes_max),
    };
    (ITEM_OVERHEAD_BYTES + key_bytes + value_bytes).saturating_mul(items).min(TXN_RESULT_BYTES_MAX)
}

impl Reply {
    /// Returns the size of the items in bytes, plus [`ITEM_OVERHEAD_BYTES`] for each reply within a transaction.
    pub fn result_bytes(&self) -> usize {
        match &self.outcome {
            Outcome::Range { items, .. } | Outcome::DeleteRange { previous: items, .. } => {
                items.iter().map(ScanItem::bytes).sum()
            }
            Outcome::Put { previous } => previous.as_ref().map_or(0, ScanItem::bytes),
            Outcome::Txn { replies, .. } => {
                replies.iter().map(|reply| ITEM_OVERHEAD_BYTES + reply.result_bytes()).sum()
            }
            Outcome::Lease { .. } | Outcome::Done => 0,
        }
    }
}
