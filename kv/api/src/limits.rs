//! The limits on the size of commands.
//!
//! A node's [`KvLimits`] reject a command before it is proposed. They must not affect a committed command, or nodes
//! with different configurations would diverge. So the state machine checks [`KvLimits::APPLIED`], which are constants.
//! Only the state machine can check the result of an append, because only it knows the current value.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The fixed overhead charged for each item or operation, so that many tiny items are bounded too. It is about the size
/// of an item in memory, and more than its encoded size.
pub const ITEM_OVERHEAD_BYTES: usize = 128;
/// The maximum number of bytes that the reads of one transaction may return, counting keys, values and
/// [`ITEM_OVERHEAD_BYTES`] for each item. It is a constant because it affects the result of commands.
pub const TXN_RESULT_BYTES_MAX: usize = 4 << 20;
/// The maximum total size of the stored values that one transaction compares with `<` or `>`. Comparisons with `=` and
/// `!=` need no limit: they read a value only if the command contains as many bytes. It is a constant because it
/// affects the result of commands.
pub const TXN_ORDERED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of bytes that all reads of one batch may return, counted as for [`TXN_RESULT_BYTES_MAX`]. A
/// transaction that exceeds it is rejected as too large. It is a constant, and small enough that the replies to a batch
/// can always be encoded.
pub const BATCH_RESULT_BYTES_MAX: usize = 8 * TXN_RESULT_BYTES_MAX;
/// The maximum number of bytes that one batch may write. Each written or deleted key counts with its whole new value,
/// which for an append is more than was sent. Overwritten values count too, because the change log keeps them. A
/// request that exceeds the limit is rejected. It is a constant, and large enough for any single transaction.
///
/// The values that a transaction has read count against the requests after it, even if the transaction was rejected.
pub const BATCH_WRITTEN_BYTES_MAX: usize =
    KvLimits::APPLIED.txn_operations_max * (KvLimits::APPLIED.key_bytes_max + KvLimits::APPLIED.value_bytes_max);

// A transaction must be able to return a value and the value that it replaces.
const _: () = assert!(
    2 * (2 * ITEM_OVERHEAD_BYTES + KvLimits::APPLIED.key_bytes_max + KvLimits::APPLIED.value_bytes_max)
        <= TXN_RESULT_BYTES_MAX
);

/// The limits on the commands that a node proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvLimits {
    /// The maximum length of a key, in bytes.
    pub key_bytes_max: usize,
    /// The maximum length of a value, in bytes. The result of an append is limited by [`KvLimits::APPLIED`].
    pub value_bytes_max: usize,
    /// The maximum number of comparisons in a transaction, and of operations in each branch.
    pub txn_operations_max: usize,
}

impl KvLimits {
    /// The limits for applied commands, equal on all nodes. Never change them within the life of a log. A value may be
    /// as long as etcd's largest request, 1.5 MiB.
    pub const APPLIED: KvLimits =
        KvLimits { key_bytes_max: 4096, value_bytes_max: 1536 << 10, txn_operations_max: 128 };

    /// Returns these limits, capped at [`KvLimits::APPLIED`]. Except for an append, a proposed command must never be
    /// rejected for its size later.
    pub(crate) fn within_applied(&self) -> KvLimits {
        let applied = KvLimits::APPLIED;
        KvLimits {
            key_bytes_max: self.key_bytes_max.min(applied.key_bytes_max),
            value_bytes_max: self.value_bytes_max.min(applied.value_bytes_max),
            txn_operations_max: self.txn_operations_max.min(applied.txn_operations_max),
        }
    }
}

impl Default for KvLimits {
    fn default() -> KvLimits {
        KvLimits::APPLIED
    }
}

/// The quantity that a size limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quantity {
    /// The length of a key, in bytes.
    KeyBytes,
    /// The length of a value or of the result of an append, in bytes.
    ValueBytes,
    /// The number of comparisons or operations of a transaction.
    Operations,
    /// The bytes returned by the reads of a transaction.
    ResultBytes,
    /// The bytes written by a batch, up to and including this request. The request can be retried in another batch.
    BatchBytes,
    /// The keys and values that an operation visits; see [`KEY_WORK_BYTES`](crate::mvcc::KEY_WORK_BYTES).
    WorkBytes,
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Quantity::KeyBytes => "size of the key in bytes",
            Quantity::ValueBytes => "size of the value in bytes",
            Quantity::Operations => "number of operations in the transaction",
            Quantity::ResultBytes => "size of the result in bytes",
            Quantity::BatchBytes => "number of bytes that the batch reads and writes",
            Quantity::WorkBytes => "number of bytes that the request scans",
        })
    }
}
