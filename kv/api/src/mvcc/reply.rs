//! Replies to commands and reads.

use serde::{Deserialize, Serialize};

use super::ALARMS_MAX;
use crate::{Quantity, ScanItem};

/// The reply to a successful command or read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The store's revision after the operation. Within a transaction, it is the old revision until the first change.
    pub revision: u64,
    /// The result of the operation.
    pub outcome: Outcome,
}

/// The result of a command or a read, by kind of operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The result of a range read.
    Range {
        /// The items, after filtering, sorting and limiting.
        items: Vec<ScanItem>,
        /// Whether the limit left out further items.
        more: bool,
        /// The number of keys in the range, before the filters and the limit apply.
        count: u64,
    },
    /// The result of a put.
    Put {
        /// The replaced item, if it existed and was requested.
        previous: Option<ScanItem>,
    },
    /// The result of a range delete.
    DeleteRange {
        /// The number of deleted keys.
        deleted: u64,
        /// The deleted items, if they were requested.
        previous: Vec<ScanItem>,
    },
    /// The result of a transaction.
    Txn {
        /// Whether all comparisons held, so that the `then` branch ran.
        succeeded: bool,
        /// One reply for each operation of the executed branch.
        replies: Vec<Reply>,
    },
    /// The lease was granted or renewed.
    Lease {
        /// The lease's time to live, in seconds.
        ttl_s: u64,
    },
    /// Any other command was executed.
    Done,
}

/// The reason why a command or a read was rejected. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// A key, or the start of a range, is empty.
    #[error("the key is empty; use a key of at least one byte")]
    EmptyKey,
    /// The transaction may write a key twice.
    #[error("the transaction may write a key twice; write each key only once")]
    DuplicateKey,
    /// A size exceeds its limit.
    #[error("the {what} is {found}, over the limit of {limit}; {}", size_remedy(*.what))]
    TooLarge {
        /// The quantity that is too large.
        what: Quantity,
        /// The actual size, in the unit of `what`.
        found: u64,
        /// The maximum size, in the same unit.
        limit: u64,
    },
    /// A put keeps the value or the lease of a key that does not exist.
    #[error("cannot keep the value or lease of a key that does not exist; create the key first")]
    KeyNotFound,
    /// The requested revision has been compacted.
    #[error("the revision has been compacted; use revision {first_revision} or later")]
    Compacted {
        /// The oldest revision that is still available.
        first_revision: u64,
    },
    /// The store has not reached the requested revision yet.
    #[error("the store has not reached this revision yet; use an earlier revision")]
    FutureRevision,
    /// The lease has ended or never existed.
    #[error("the lease has expired, was revoked or never existed; grant a new lease")]
    LeaseNotFound,
    /// A lease with this id already exists.
    #[error("a lease with this id already exists; choose another id")]
    LeaseExists,
    /// The cluster has the maximum number of leases.
    #[error("the cluster has reached its limit of {max} leases; revoke unused leases, or let keys share a lease")]
    TooManyLeases {
        /// The maximum number of leases.
        max: u64,
    },
    /// No more keys can be attached to the lease.
    #[error("the lease is full with {keys} keys; use another lease")]
    LeaseFull {
        /// The number of keys that the lease has.
        keys: u64,
    },
    /// The user may not use the lease; see [`Command::for_user`](super::Command::for_user).
    #[error("the lease belongs to another user, or has a key that this user may not write; grant a new lease")]
    LeaseDenied,
    /// The user has the maximum number of leases.
    #[error("this user has reached its limit of {max} leases; revoke unused leases, or let keys share a lease")]
    TooManyLeasesOfUser {
        /// The maximum number of leases for one user.
        max: u64,
    },
    /// The cluster has [`ALARMS_MAX`] alarms.
    #[error("the cluster has reached its limit of {ALARMS_MAX} alarms; clear some with 'etcdctl alarm disarm'")]
    TooManyAlarms,
}

fn size_remedy(what: Quantity) -> &'static str {
    match what {
        Quantity::ResultBytes => "ask for less at a time; the limit of a read also depends on --memory-mb",
        _ => "make the request smaller, or split it",
    }
}
