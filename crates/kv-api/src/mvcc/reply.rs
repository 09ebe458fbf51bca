//! Replies to commands and reads.

use bincode::{Decode, Encode};

use crate::{Quantity, ScanItem};

#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct Reply {
    /// The store's revision afterwards. Within a transaction, it is the old one until the first change.
    pub revision: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// `count` is that of all keys in the range, before filters and limit.
    Range {
        items: Vec<ScanItem>,
        more: bool,
        count: u64,
    },
    Put {
        previous: Option<ScanItem>,
    },
    DeleteRange {
        deleted: u64,
        previous: Vec<ScanItem>,
    },
    /// One reply for each operation of the executed branch.
    Txn {
        succeeded: bool,
        replies: Vec<Reply>,
    },
    /// The lease was granted or renewed.
    Lease {
        ttl_s: u64,
    },
    /// Any other command was executed.
    Done,
}

/// Why a command or a read has no reply. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Rejection {
    #[error("the key is empty; name a key of at least one byte")]
    EmptyKey,
    #[error("the transaction may write a key twice; write it once")]
    DuplicateKey,
    #[error("the {what} has {found}, over the limit of {limit}; make it smaller or split the request")]
    TooLarge { what: Quantity, found: u64, limit: u64 },
    #[error("the key has no value or lease to keep; create it first")]
    KeyNotFound,
    #[error("the revision is compacted; use {first_revision} or a later one")]
    Compacted { first_revision: u64 },
    #[error("the store has not reached the revision; use an earlier one")]
    FutureRevision,
    #[error("the lease has ended or never existed; grant a new one")]
    LeaseNotFound,
    #[error("the lease exists; choose another id")]
    LeaseExists,
    #[error("the cluster has {max} leases, which is its limit; revoke some, or let keys share a lease")]
    TooManyLeases { max: u64 },
    #[error("the lease has {keys} keys and no room for more; use another lease")]
    LeaseFull { keys: u64 },
}
