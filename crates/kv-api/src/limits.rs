//! The limits on the size of commands.
//!
//! A node's [`KvLimits`] reject a command before it is proposed. They must not affect a committed command, or nodes
//! with different configurations would diverge. So the state machine checks [`KvLimits::APPLIED`], which are constants.
//! Only the state machine can check the result of an append, because only it knows the current value.

use std::fmt;

use bincode::{Decode, Encode};
use consensus_api::Data;

use crate::{Command, Operation, OperationResult, Reply, ScanItem, Target, Txn};

/// The fixed overhead charged for each item or operation, so that many tiny items are bounded too. It is about the size
/// of an item in memory, and more than its encoded size.
pub const ITEM_OVERHEAD_BYTES: usize = 128;
/// The maximum number of bytes that the reads of one transaction may return, counting keys, values and
/// [`ITEM_OVERHEAD_BYTES`] for each item. It is a constant because it affects the result of commands.
pub const TXN_RESULT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of bytes that all reads of one batch may return, counted as for [`TXN_RESULT_BYTES_MAX`]. A
/// transaction that exceeds it is rejected as too large. It is a constant, and small enough that the replies to a batch
/// can always be encoded.
pub const BATCH_RESULT_BYTES_MAX: usize = 8 * TXN_RESULT_BYTES_MAX;
/// The maximum number of bytes that one batch may write. Each written or deleted key counts with its whole new value,
/// which for an append is more than was sent. Overwritten values count too, because the change log keeps them. A
/// request that exceeds the limit is rejected. It is a constant, and large enough for any single transaction.
pub const BATCH_WRITTEN_BYTES_MAX: usize =
    KvLimits::APPLIED.txn_operations_max * (KvLimits::APPLIED.key_bytes_max + KvLimits::APPLIED.value_bytes_max);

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
    /// The limits for applied commands, equal on all nodes. Never change them within the life of a log.
    pub const APPLIED: KvLimits = KvLimits { key_bytes_max: 4096, value_bytes_max: 1 << 20, txn_operations_max: 128 };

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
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
            Quantity::BatchBytes => "number of bytes that the batch writes",
            Quantity::WorkBytes => "number of bytes that the request scans",
        })
    }
}

/// The reason why a command is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// A key is empty.
    #[error("the key is empty; use a key of at least one byte")]
    EmptyKey,
    /// A size exceeds its limit.
    #[error("the {what} is {found}, over the limit of {limit}; make the command smaller, or split it")]
    TooLarge {
        /// The quantity that is too large.
        what: Quantity,
        /// The actual size, in the unit of `what`.
        found: u64,
        /// The maximum size, in the same unit.
        limit: u64,
    },
    /// One branch of a transaction writes a key twice.
    #[error("the transaction writes the key \"{}\" twice in one branch; write it once", .key.escape_ascii())]
    DuplicateKey {
        /// The key that is written twice.
        key: Vec<u8>,
    },
    /// A client sent a [`Command::Mvcc`], which only nodes may propose.
    #[error("this API does not accept mvcc commands; use etcd's API (--etcd)")]
    Mvcc,
}

impl From<CommandError> for Reply {
    /// Returns the reply that the state machine gives if such a command is committed.
    fn from(error: CommandError) -> Reply {
        match error {
            CommandError::TooLarge { what, found, limit } => Reply::TooLarge { what, found, limit },
            CommandError::EmptyKey | CommandError::DuplicateKey { .. } | CommandError::Mvcc => Reply::Malformed,
        }
    }
}

impl Command {
    /// Checks the command against these limits, or against [`KvLimits::APPLIED`] where that is lower.
    ///
    /// # Errors
    /// Fails for an empty key, a size over a limit, or a key that one branch writes twice. Also rejects
    /// [`Command::Mvcc`], which no client may send; it has [its own check](crate::mvcc::Command::check).
    pub fn check(&self, limits: &KvLimits) -> Result<(), CommandError> {
        let limits = limits.within_applied();
        match self {
            Command::Put { key, value, .. } | Command::PutEphemeral { key, value, .. } => {
                limits.check_write(key, value)
            }
            Command::Append { key, suffix, .. } => limits.check_write(key, suffix),
            Command::Delete { key, .. } => limits.check_key(key),
            Command::Txn(txn) => limits.check_txn(txn),
            Command::Mvcc(_) => Err(CommandError::Mvcc),
            Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => Ok(()),
        }
    }

    /// Returns the approximate encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Command::Put { key, value, .. } | Command::PutEphemeral { key, value, .. } => key.len() + value.len(),
            Command::Append { key, suffix, .. } => key.len() + suffix.len(),
            Command::Delete { key, .. } => key.len(),
            Command::Mvcc(command) => command.bytes(),
            Command::Txn(txn) => {
                let compared = txn.compare.iter().map(|compare| match &compare.target {
                    Target::Value(Some(value)) => ITEM_OVERHEAD_BYTES + compare.key.len() + value.len(),
                    _ => ITEM_OVERHEAD_BYTES + compare.key.len(),
                });
                let done =
                    txn.then.iter().chain(&txn.otherwise).map(|operation| ITEM_OVERHEAD_BYTES + operation.bytes());
                compared.sum::<usize>() + done.sum::<usize>()
            }
            Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => 0,
        }
    }

    /// Returns an upper bound on the bytes that the command's reads return, counted as for [`TXN_RESULT_BYTES_MAX`]. If
    /// a batch's sum is within [`BATCH_RESULT_BYTES_MAX`], no request is rejected because of other requests' results.
    pub fn result_bytes_max(&self) -> usize {
        let txn = match self {
            Command::Txn(txn) => txn,
            Command::Mvcc(command) => return command.result_bytes_max(),
            _ => return 0,
        };
        let read = |operation: &Operation| match operation {
            Operation::Get { key } => ITEM_OVERHEAD_BYTES + key.len() + KvLimits::APPLIED.value_bytes_max,
            Operation::Scan { .. } => TXN_RESULT_BYTES_MAX,
            _ => 0,
        };
        let branch = |branch: &[Operation]| branch.iter().map(read).fold(0, usize::saturating_add);
        branch(&txn.then).max(branch(&txn.otherwise)).min(TXN_RESULT_BYTES_MAX)
    }

    /// Returns an upper bound on the bytes that the command writes, counted as for [`BATCH_WRITTEN_BYTES_MAX`]. The
    /// result of an append counts as a value of maximum length. If a batch's sum is within [`BATCH_WRITTEN_BYTES_MAX`],
    /// no request is rejected because of other requests' writes.
    pub fn written_bytes_max(&self) -> usize {
        match self {
            Command::Append { key, .. } => key.len() + KvLimits::APPLIED.value_bytes_max,
            Command::Txn(txn) => {
                let branch = |branch: &[Operation]| branch.iter().map(Operation::written_bytes_max).sum();
                usize::max(branch(&txn.then), branch(&txn.otherwise))
            }
            Command::Mvcc(command) => command.written_bytes_max(),
            // The ephemeral keys of a session have their own limit.
            _ => self.bytes(),
        }
    }
}

impl ScanItem {
    /// Returns the number of bytes that the item counts towards a limit, including [`ITEM_OVERHEAD_BYTES`].
    pub fn bytes(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.key.len() + self.item.value.len()
    }
}

impl Reply {
    /// Returns the number of bytes that the reads returned, counted as for [`TXN_RESULT_BYTES_MAX`].
    pub fn result_bytes(&self) -> usize {
        let results = match self {
            Reply::Txn { results, .. } => results,
            Reply::Mvcc(reply) => return (**reply).as_ref().map_or(0, |reply| reply.result_bytes()),
            _ => return 0,
        };
        let read = |result: &OperationResult| match result {
            OperationResult::Got { item: Some(found) } => found.bytes(),
            OperationResult::Scanned { items, .. } => items.iter().map(ScanItem::bytes).sum(),
            OperationResult::Got { item: None } | OperationResult::Written { .. } | OperationResult::Deleted { .. } => {
                0
            }
        };
        results.iter().map(read).sum()
    }
}

impl Operation {
    fn written_key(&self) -> Option<&Data> {
        match self {
            Operation::Put { key, .. }
            | Operation::PutEphemeral { key, .. }
            | Operation::Append { key, .. }
            | Operation::Delete { key } => Some(key),
            Operation::Get { .. } | Operation::Scan { .. } => None,
        }
    }

    /// Returns the total length of the operation's keys and values.
    fn bytes(&self) -> usize {
        match self {
            Operation::Get { key } | Operation::Delete { key } => key.len(),
            Operation::Put { key, value } | Operation::PutEphemeral { key, value } => key.len() + value.len(),
            Operation::Append { key, suffix } => key.len() + suffix.len(),
            Operation::Scan { start, end, .. } => start.len() + end.as_ref().map_or(0, |end| end.len()),
        }
    }

    fn written_bytes_max(&self) -> usize {
        match self {
            Operation::Get { .. } | Operation::Scan { .. } => 0,
            Operation::Append { key, .. } => key.len() + KvLimits::APPLIED.value_bytes_max,
            _ => self.bytes(),
        }
    }
}

impl KvLimits {
    /// Checks the length of a key.
    ///
    /// # Errors
    /// Fails if the key is empty or longer than `key_bytes_max`.
    pub fn check_key(&self, key: &[u8]) -> Result<(), CommandError> {
        if key.is_empty() {
            return Err(CommandError::EmptyKey);
        }
        Quantity::KeyBytes.check(key.len(), self.key_bytes_max)
    }

    fn check_write(&self, key: &[u8], value: &[u8]) -> Result<(), CommandError> {
        self.check_key(key)?;
        Quantity::ValueBytes.check(value.len(), self.value_bytes_max)
    }

    fn check_txn(&self, txn: &Txn) -> Result<(), CommandError> {
        for operations in [txn.compare.len(), txn.then.len(), txn.otherwise.len()] {
            Quantity::Operations.check(operations, self.txn_operations_max)?;
        }
        for compare in &txn.compare {
            self.check_key(&compare.key)?;
        }
        self.check_branch(&txn.then)?;
        self.check_branch(&txn.otherwise)
    }

    fn check_branch(&self, branch: &[Operation]) -> Result<(), CommandError> {
        for operation in branch {
            match operation {
                Operation::Get { key } | Operation::Delete { key } => self.check_key(key)?,
                Operation::Put { key, value } | Operation::PutEphemeral { key, value } => {
                    self.check_write(key, value)?
                }
                Operation::Append { key, suffix } => self.check_write(key, suffix)?,
                // The bounds may be empty, but must not exceed the maximum key length.
                Operation::Scan { start, end, .. } => {
                    Quantity::KeyBytes.check(start.len(), self.key_bytes_max)?;
                    Quantity::KeyBytes.check(end.as_ref().map_or(0, |end| end.len()), self.key_bytes_max)?;
                }
            }
        }
        let mut written: Vec<&Data> = branch.iter().filter_map(Operation::written_key).collect();
        written.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        match written.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(CommandError::DuplicateKey { key: pair[0].to_vec() }),
            None => Ok(()),
        }
    }
}

impl Quantity {
    /// Checks a size against its limit.
    ///
    /// # Errors
    /// Returns [`CommandError::TooLarge`] if `found` exceeds `limit`.
    pub fn check(self, found: usize, limit: usize) -> Result<(), CommandError> {
        let (what, is_over) = (self, found > limit);
        if is_over { Err(CommandError::TooLarge { what, found: found as u64, limit: limit as u64 }) } else { Ok(()) }
    }
}
