//! Reads and writes of keys.

use std::ops::RangeInclusive;

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use super::LeaseId;
use crate::{KeyRange, Relation};

/// An operation on keys, like etcd's `RequestOp`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Reads a range of keys.
    Range(Range),
    /// Writes one key.
    Put(Put),
    /// Deletes a range of keys.
    DeleteRange(DeleteRange),
    /// Runs a transaction, which may be nested in another transaction.
    Txn(Txn),
}

/// A read of a key range, like etcd's `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The keys to read.
    pub keys: KeyRange,
    /// The revision to read at. Zero reads the current state, and a negative revision counts as compacted.
    ///
    /// Nodes keep different amounts of history. So in a command, a range with a revision is only checked, and returns
    /// nothing: the node that proposes the command reads it beforehand.
    pub revision: i64,
    /// The maximum number of items to return. It applies after filtering and sorting.
    pub limit: Option<u64>,
    /// The property by which the items are sorted.
    pub sort_by: SortBy,
    /// Whether to sort in descending order.
    pub is_descending: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to return only the count, without items.
    pub count_only: bool,
    /// Only items whose `mod_revision` lies in this range are returned.
    pub mod_revisions: RangeInclusive<u64>,
    /// Only items whose `create_revision` lies in this range are returned.
    pub create_revisions: RangeInclusive<u64>,
}

impl Range {
    /// Creates a read of the current items of these keys, in key order.
    pub fn new(keys: KeyRange) -> Range {
        Range {
            keys,
            revision: 0,
            limit: None,
            sort_by: SortBy::Key,
            is_descending: false,
            keys_only: false,
            count_only: false,
            mod_revisions: 0..=u64::MAX,
            create_revisions: 0..=u64::MAX,
        }
    }
}

/// The property by which a range is sorted. Items that compare equal stay in key order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortBy {
    /// Sorts by key, bytewise.
    Key,
    /// Sorts by the number of writes since the key was created.
    Version,
    /// Sorts by the revision at which the key was created.
    CreateRevision,
    /// Sorts by the revision at which the key last changed.
    ModRevision,
    /// Sorts by value, bytewise.
    Value,
}

/// A write of one key, like etcd's `PutRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key to write. It must not be empty.
    pub key: Data,
    /// The new value. `None` keeps the current value, and the key must then exist.
    pub value: Option<Data>,
    /// The lease to attach the key to, if any.
    pub lease: Option<LeaseId>,
    /// Whether to keep the key's current lease or session instead of using `lease`. The key must then exist.
    pub keeps_lease: bool,
    /// Whether the reply includes the replaced item.
    pub returns_previous: bool,
}

/// A delete of a key range, like etcd's `DeleteRangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange {
    /// The keys to delete.
    pub keys: KeyRange,
    /// Whether the reply includes the deleted items.
    pub returns_previous: bool,
}

/// A transaction, like etcd's `TxnRequest`. All comparisons, including nested comparisons, see the state before the
/// outermost transaction. Operations see the effects of earlier operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons that must all hold. An empty list always holds.
    pub compare: Vec<Compare>,
    /// The operations to run if all comparisons hold.
    pub then: Vec<Op>,
    /// The operations to run if a comparison fails.
    pub otherwise: Vec<Op>,
}

/// A comparison that must hold for each key in a range. If the range has no keys, numbers are compared as zero, and a
/// comparison of values never holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to examine.
    pub keys: KeyRange,
    /// The property to compare, and the constant.
    pub target: Target,
    /// The relation to test between the property and the constant.
    pub relation: Relation,
}

/// A property of a key, and the constant to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// Compares the number of writes since the key was created.
    Version(i64),
    /// Compares the revision at which the key was created.
    CreateRevision(i64),
    /// Compares the revision at which the key last changed.
    ModRevision(i64),
    /// Compares the value bytewise.
    Value(Data),
    /// Compares the id of the key's lease, which is zero if the key has no lease.
    Lease(i64),
}

impl Op {
    /// Returns whether `test` holds for this operation or for any nested operation, in either branch.
    pub fn any(&self, test: &impl Fn(&Op) -> bool) -> bool {
        test(self) || matches!(self, Op::Txn(txn) if txn.then.iter().chain(&txn.otherwise).any(|op| op.any(test)))
    }

    /// Returns whether the operation is or contains a put or a delete, in either branch.
    pub fn may_write(&self) -> bool {
        self.any(&|op| matches!(op, Op::Put(_) | Op::DeleteRange(_)))
    }
}
