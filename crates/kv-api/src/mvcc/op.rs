//! Reads and writes of keys.

use std::ops::RangeInclusive;

use bincode::{Decode, Encode};
use consensus_api::Data;

use super::LeaseId;
use crate::{KeyRange, Relation};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Op {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Range {
    pub keys: KeyRange,
    /// Zero reads the present state, and a negative revision counts as compacted.
    ///
    /// Nodes keep different amounts of history. So in a command, a range with a revision is only checked, and returns
    /// nothing: the node that proposes the command reads it beforehand.
    pub revision: i64,
    /// Applies after the filters and the sorting.
    pub limit: Option<u64>,
    pub sort_by: SortBy,
    pub is_descending: bool,
    pub keys_only: bool,
    pub count_only: bool,
    pub mod_revisions: RangeInclusive<u64>,
    pub create_revisions: RangeInclusive<u64>,
}

impl Range {
    /// Reads the present items of these keys, in order.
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

/// Equal items stay in the order of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SortBy {
    Key,
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Put {
    pub key: Data,
    /// `None` keeps the value; the key must exist.
    pub value: Option<Data>,
    pub lease: Option<LeaseId>,
    /// Keeps the key's lease or session instead; the key must exist.
    pub keeps_lease: bool,
    pub returns_previous: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeleteRange {
    pub keys: KeyRange,
    pub returns_previous: bool,
}

/// All comparisons, nested ones too, see the state before the outermost transaction. Operations see earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub then: Vec<Op>,
    pub otherwise: Vec<Op>,
}

/// Must hold for each key of the range. Without keys, numbers are compared as zero, and no comparison of values holds.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Compare {
    pub keys: KeyRange,
    pub target: Target,
    pub relation: Relation,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Target {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Data),
    Lease(i64),
}

impl Op {
    /// Whether `test` holds for this operation or one within it, in either branch.
    pub fn any(&self, test: &impl Fn(&Op) -> bool) -> bool {
        test(self) || matches!(self, Op::Txn(txn) if txn.then.iter().chain(&txn.otherwise).any(|op| op.any(test)))
    }

    pub fn may_write(&self) -> bool {
        self.any(&|op| matches!(op, Op::Put(_) | Op::DeleteRange(_)))
    }
}
