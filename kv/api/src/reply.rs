//! The replies to commands.

use serde::{Deserialize, Serialize};

use crate::{Quantity, ScanItem, SessionId, mvcc};

/// The result of a put or an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "PutReply"))]
pub struct Written {
    /// The key's version after the write, from 1.
    pub version: u64,
    /// The revision of the change, and so the key's `mod_revision`.
    pub revision: u64,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "DeleteReply"))]
pub struct Deleted {
    /// Whether the key existed.
    pub deleted: bool,
    /// The revision of the change, or the store's revision if nothing changed.
    pub revision: u64,
}

/// The result of deleting the first keys with a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "DeletePrefixReply"))]
pub struct DeletedPage {
    /// The number of deleted keys.
    pub deleted: u64,
    /// Whether the page has ended before the last key with the prefix, so that another request must follow.
    pub more: bool,
    /// The revision of the change, or the store's revision if nothing changed.
    pub revision: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TxnReply {
    /// Whether all comparisons held, so that the `then` branch ran.
    pub succeeded: bool,
    /// The revision of the changes, or the store's revision if nothing changed.
    pub revision: u64,
    /// One result for each operation of the executed branch.
    pub results: Vec<OperationResult>,
}

/// The reply to a command. It is the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// A put or an append succeeded; see [`Written`].
    Written {
        /// The key's version after the write.
        version: u64,
        /// The revision of the change.
        revision: u64,
    },
    /// A delete was executed; see [`Deleted`].
    Deleted {
        /// Whether the key existed.
        deleted: bool,
        /// The revision of the change, or the store's revision if nothing changed.
        revision: u64,
    },
    /// The condition did not hold, and nothing changed.
    Mismatch {
        /// The key's current version, or zero if the key does not exist.
        version: u64,
        /// The revision of the key's last change, or zero if the key does not exist.
        mod_revision: u64,
    },
    /// A transaction was executed; see [`TxnReply`].
    Txn {
        /// Whether all comparisons held, so that the `then` branch ran.
        succeeded: bool,
        /// The revision of the changes, or the store's revision if nothing changed.
        revision: u64,
        /// One result for each operation of the executed branch.
        results: Vec<OperationResult>,
    },
    /// The command, or the value that it would write, is over a limit. Nothing changed.
    TooLarge {
        /// The quantity that is too large.
        what: Quantity,
        /// The actual size, in the unit of `what`.
        found: u64,
        /// The maximum size, in the same unit.
        limit: u64,
    },
    /// The bytes are not a valid command. Nothing changed.
    Malformed,
    /// The session was opened.
    SessionOpened {
        /// The id of the new session.
        session: SessionId,
        /// The session expires after this many milliseconds of log time without a request.
        ttl_ms: u64,
    },
    /// The session was renewed.
    KeptAlive {
        /// The session's time to live, in milliseconds.
        ttl_ms: u64,
        /// The first request number for a client that takes over the session. It is above all numbers used before,
        /// including those of requests that are still in flight, unless a client skipped numbers.
        next_number: u64,
    },
    /// The session is closed, and its ephemeral keys are deleted.
    SessionClosed {
        /// Whether the session was open.
        existed: bool,
        /// The revision at which the ephemeral keys were deleted, or the store's revision if there were none.
        revision: u64,
    },
    /// The request's session has expired, was closed or was never opened. The request was not applied now. Whether an
    /// earlier copy of it was applied is unknown.
    SessionExpired,
    /// A limit was reached, and nothing changed. The request can be retried under the same number.
    SessionFull {
        /// The limit that was reached.
        limit: SessionLimit,
    },
    /// The client has already acknowledged the reply to this request number, or its user has since lost a role to read.
    /// The request is not applied again.
    Forgotten,
    /// An ephemeral write needs a session. Nothing changed.
    SessionNeeded,
    /// The reply to [`Command::Mvcc`](crate::Command::Mvcc), unless its session or a full batch rejects it.
    Mvcc(Box<Result<mvcc::Reply, mvcc::Rejection>>),
}

/// A limit on sessions that a request has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SessionLimit {
    /// The cluster has the maximum number of open sessions.
    #[error(
        "{max} sessions are open, which is the maximum for a cluster; end unused ones ('kv-service session list' shows \
         them), or wait until they expire"
    )]
    Sessions {
        /// The maximum number of sessions in a cluster.
        max: u64,
    },
    /// The client's address has the maximum number of open sessions.
    #[error(
        "{max} sessions of this client's address are open, which is the maximum for one address; end unused ones \
         ('kv-service session list' shows them), or wait until they expire"
    )]
    SessionsOfClient {
        /// The maximum number of sessions for one address.
        max: u64,
    },
    /// The session has too many unacknowledged replies.
    #[error(
        "the session has too many unacknowledged replies; acknowledge them (over HTTP with Quorate-Acked-Below), then retry"
    )]
    Replies,
    /// All sessions together have too many unacknowledged replies.
    #[error("the cluster holds too many unacknowledged replies; acknowledge this session's replies, or retry later")]
    RepliesOfAll,
    /// The session owns the maximum number of ephemeral keys.
    #[error("a session can own at most {max} ephemeral keys; delete some, or use another session")]
    Keys {
        /// The maximum number of ephemeral keys for one session.
        max: u64,
    },
    /// One log entry would end too many sessions or repeat too many replies.
    #[error("the log entry that carried the request has reached its work limit; retry")]
    Entry,
    /// The user has the maximum number of open sessions.
    #[error(
        "{max} sessions of this user are open, which is the maximum for one user; end unused ones, or wait until they \
         expire"
    )]
    SessionsOfUser {
        /// The maximum number of sessions for one user.
        max: u64,
    },
    /// The sessions of the user, or of the address of a client that is no user, have too many unacknowledged replies.
    #[error(
        "the sessions of this user or address hold too many unacknowledged replies; acknowledge the replies, or end \
         unused sessions"
    )]
    RepliesOfClient,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(tag = "op", rename_all = "snake_case", deny_unknown_fields)
)]
pub enum OperationResult {
    /// The result of a get.
    #[cfg_attr(feature = "schema", schemars(rename = "get"))]
    Got {
        /// The item, or `None` if the key does not exist.
        item: Option<ScanItem>,
    },
    /// The result of a put or an append.
    Written {
        /// The key's version after the write.
        version: u64,
    },
    /// The result of a delete.
    Deleted {
        /// Whether the key existed.
        deleted: bool,
    },
    /// The result of a scan.
    #[cfg_attr(feature = "schema", schemars(rename = "scan"))]
    Scanned {
        /// The items, in key order.
        items: Vec<ScanItem>,
        /// Whether the range has more items.
        more: bool,
    },
}

impl Reply {
    /// Returns whether the request was rejected only because a limit was reached. The session does not remember such a
    /// request, so it can be retried under the same number.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Reply::SessionFull { .. } | Reply::TooLarge { what: Quantity::BatchBytes, .. })
    }
}
