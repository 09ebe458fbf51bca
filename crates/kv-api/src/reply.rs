//! Items and replies.

use bincode::{Decode, Encode};
use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::{Quantity, SessionId, mvcc};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Item {
    pub value: Data,
    /// The number of writes since the key was created, from 1.
    pub version: u64,
    pub create_revision: u64,
    /// The revision of the last change.
    pub mod_revision: u64,
    /// The session that owns an ephemeral key, which is deleted when the session ends. `None` for a permanent key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionId>,
}

/// A key and its item; one object in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct ScanItem {
    pub key: Data,
    #[serde(flatten)]
    pub item: Item,
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct ScanPage {
    pub items: Vec<ScanItem>,
    /// Whether the range has more items: continue with [`crate::KeyRange::after`] the last one.
    pub more: bool,
    /// The store's revision at the time of the read.
    pub revision: u64,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Change {
    /// All changes of one transaction have the same revision.
    pub revision: u64,
    pub key: Data,
    /// The new item, or `None` if the key was deleted.
    pub item: Option<Item>,
}

/// The result of a put or an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub version: u64,
    /// The revision of the change, and so the key's `mod_revision`.
    pub revision: u64,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    /// Whether the key existed.
    pub deleted: bool,
    /// The revision of the change, or the store's revision if nothing changed.
    pub revision: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnReply {
    pub succeeded: bool,
    /// The revision of the changes, or the store's revision if nothing changed.
    pub revision: u64,
    /// One for each operation of the executed branch.
    pub results: Vec<OperationResult>,
}

/// The reply to a command, equal on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// See [`Written`].
    Written { version: u64, revision: u64 },
    /// See [`Deleted`].
    Deleted { deleted: bool, revision: u64 },
    /// The condition did not hold, and nothing changed. Both numbers are zero if the key does not exist.
    Mismatch { version: u64, mod_revision: u64 },
    /// See [`TxnReply`].
    Txn { succeeded: bool, revision: u64, results: Vec<OperationResult> },
    /// The command, or the value that it would write, is over a limit. Nothing changed.
    TooLarge { what: Quantity, found: u64, limit: u64 },
    /// The bytes are no valid command. Nothing changed.
    Malformed,
    /// The session is open. It ends after `ttl_ms` without a request, by the log's time.
    SessionOpened { session: SessionId, ttl_ms: u64 },
    /// The session was renewed. A client that takes it over numbers its requests from `next_number` on: above all
    /// numbers that were used before, also by requests that are still on their way.
    KeptAlive { ttl_ms: u64, next_number: u64 },
    /// The session has ended, and its ephemeral keys were deleted at this revision. Without such keys, this is the
    /// store's revision.
    SessionClosed { existed: bool, revision: u64 },
    /// The request's session has expired, was closed or was never opened. The request was not applied now. Whether an
    /// earlier copy of it was applied is unknown.
    SessionExpired,
    /// A limit was reached, and nothing changed. The request can be retried under the same number.
    SessionFull { limit: SessionLimit },
    /// The client has acknowledged the reply to this number already. The request is not applied again.
    Forgotten,
    /// An ephemeral write needs a session. Nothing changed.
    SessionNeeded,
    /// The reply to [`Command::Mvcc`](crate::Command::Mvcc), unless its session or a full batch rejects it.
    Mvcc(Box<Result<mvcc::Reply, mvcc::Rejection>>),
}

/// A limit on sessions that a request has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum SessionLimit {
    #[error(
        "{max} sessions are open, the most for a cluster; end unused ones ('kv-service session list' shows them), or wait \
         until they expire"
    )]
    Sessions { max: u64 },
    #[error(
        "{max} sessions of this client's address are open, the most for one address; end unused ones ('kv-service session \
         list' shows them), or wait until they expire"
    )]
    SessionsOfClient { max: u64 },
    #[error(
        "the session has too many unacknowledged replies; acknowledge them (over HTTP with Quorate-Acked-Below), then retry"
    )]
    Replies,
    #[error("all sessions together have too many unacknowledged replies; acknowledge replies, or retry later")]
    RepliesOfAll,
    #[error("the session owns {max} ephemeral keys, the most for one session; delete some, or use another session")]
    Keys { max: u64 },
    /// On the sessions that end, or the replies that are repeated, by one entry of the log.
    #[error("too much work for one entry of the log; retry")]
    Entry,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum OperationResult {
    /// The item of a get, or `None` if the key does not exist.
    #[serde(rename = "get")]
    Got { item: Option<ScanItem> },
    /// The new version of a key after a put or an append.
    Written { version: u64 },
    /// Whether the deleted key existed.
    Deleted { deleted: bool },
    /// The items of a scan, and whether the range has more.
    #[serde(rename = "scan")]
    Scanned { items: Vec<ScanItem>, more: bool },
}

impl Reply {
    /// Whether the request was rejected only because a limit was reached. Its session does not remember it, so it can
    /// be retried under the same number.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Reply::SessionFull { .. } | Reply::TooLarge { what: Quantity::BatchBytes, .. })
    }
}
