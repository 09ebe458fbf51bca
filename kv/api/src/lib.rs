//! The commands and replies of the key-value store, with their limits.
//!
//! ```text
//!   kv-client ── Request ──▶ kv-service ── Batch ──▶ the log ──▶ kv-machine
//!             ◀── Reply ───             ◀── Replies ────────────
//! ```
//!
//! The same types travel in the native protocol, are stored in the log, and form the JSON of the HTTP API. A
//! new operation is another variant of [`Operation`] or [`Command`], executed in `kv-machine`.
//!
//! [`protocol`] has the other bodies, the headers and the error codes of the HTTP API. [`wire`] has the frames of the
//! native protocol. Clients and servers share both modules.
//!
//! Keys and values are bytes. As in etcd, a key has a `version` (the number of writes since it was created), a
//! `create_revision` and a `mod_revision`, and each command that changes something increases the store's revision by
//! one.

#![warn(missing_docs)]

mod auth;
mod check;
mod command;
mod credentials;
mod engine_catalog;
mod import;
mod item;
mod json;
mod key_set;
mod limits;
pub mod mvcc;
mod name;
pub mod protocol;
mod range;
mod relation;
mod reply;
mod request;
#[cfg(feature = "schema")]
pub mod schema;
mod scope;
mod session;
mod watch_position;
pub mod wire;

pub use auth::{Grant, UserRole};
pub use check::CommandError;
pub use command::{Command, Compare, Expect, Operation, Target, Txn};
pub use credentials::{Credentials, Secret};
pub use engine_catalog::{EngineCatalog, UnknownEngine};
pub use import::{IMPORT_ITEMS_MAX, ImportError, ImportReply, ImportRequest, ImportStep, ImportedLease};
pub use item::{Change, Item, ScanItem, ScanPage};
pub use key_set::KeySet;
pub use limits::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, ITEM_OVERHEAD_BYTES, KvLimits, Quantity, TXN_ORDERED_BYTES_MAX,
    TXN_RESULT_BYTES_MAX,
};
pub use name::{NAME_BYTES_MAX, ShownName};
pub use range::KeyRange;
pub use relation::Relation;
pub use reply::{Deleted, DeletedPage, OperationResult, Reply, SessionLimit, TxnReply, Written};
pub use request::{Batch, Replies, Request};
pub use scope::Scope;
pub use session::{SessionId, SessionIdError, SessionInfo, SessionOwner, SessionPage, SessionTag};
pub use watch_position::{WatchPosition, WatchPositionError};
