//! The key-value state machine. It is deterministic, and runs over any ordered tables and under any engine.
//!
//! ```
//! use std::sync::Arc;
//!
//! use consensus_api::{Ballot, Entry, LogIndex, LogTime, Payload, RequestId, StateMachine};
//! use kv_machine::{Command, Expect, KvMachine, Reply};
//! use memory::MemoryTables;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut machine = KvMachine::open(Arc::new(MemoryTables::new()))?;
//! let command = Command::Put { key: "k".into(), value: "v".into(), expect: Expect::Any };
//! let payload = Payload::Command { id: RequestId::default(), data: command.encode()?.into() };
//! let entry = Entry { index: LogIndex(1), ballot: Ballot::ZERO, log_time: LogTime::default(), payload };
//!
//! let replies = machine.apply(&[Arc::new(entry)])?;
//! assert_eq!(Reply::decode(&replies[0])?, Reply::Written { version: 1, revision: 1 });
//! assert_eq!(machine.reader().get(b"k")?.unwrap().value, "v".into());
//! # Ok(())
//! # }
//! ```
//!
//! The modules form layers. Each module imports only from the rows below its own:
//!
//! ```text
//!   restore     prepares a backup for a new cluster; `salvage` makes one of damaged tables
//!      │
//!   apply       committed entries ──► KvMachine ──► executor ──► replies
//!      │
//!   reader      KvReader: gets, scans and watches on other threads, while entries are applied
//!      │
//!   mvcc        the keys at any revision: staged changes, etcd's operations, the history
//!      │
//!   sessions    the owners of keys: sessions with their replies, and leases
//!      │
//!   state       the index and the recent changes in memory; loaded from the tables; the table writer
//!      │
//!   tables      the stored format, over RocksDB or memory
//!      │
//!   auth, error
//! ```
//!
//! The tables store items in the order of their changes, not of their keys. A write is appended to a block, where it
//! serves both as the data and as the history for watches. An in-memory index finds the current item of each key. The log makes commands
//! durable, so the tables may lag. They always hold the state as of some index, even after a power failure or in a
//! snapshot, and the machine continues from that index.
//!
//! Sessions make writes exactly-once (Raft thesis §6.3). A watch reads the recent changes ([`KvReader::changes`]), and
//! can resume after a restart or an installed snapshot.
//!
//! The result of a command depends only on the state, the command and constants, never on a node's configuration or
//! clock: all replicas must give the same reply to any bytes.

#![warn(missing_docs)]
#![warn(clippy::disallowed_methods, clippy::disallowed_macros)]

mod apply;
mod auth;
mod error;
pub mod mvcc;
mod reader;
mod restore;
mod salvage;
mod sessions;
mod state;
mod tables;

pub use apply::lookahead::UNCERTAIN_RENEWAL;
pub use apply::machine::{KvMachine, applied_state, count_keys, read_applied};
pub use auth::{AUTH_CHANGED_REPLY, AuthChange, AuthState, PasswordHash, ROOT_ROLE, User, batch_in};
pub use error::KvError;
/// Commands and replies.
pub use kv_api::*;
pub use mvcc::changes::{ChangePosition, Changes};
pub use reader::KvReader;
pub use reader::list::{EncodedBytes, ListLimits, Listed, Listing};
pub use restore::strip_cluster_state;
pub use salvage::{Salvaged, salvage, salvage_without_metadata};
pub use sessions::accounts::ACCOUNT_REPLY_BYTES_MAX;
pub use sessions::expiry::{EXPIRY_POLL_INTERVAL, Expiry};
pub use sessions::leases::{LEASE_KEY_BYTES_MAX, LEASE_KEYS_MAX, LEASES_MAX, LEASES_PER_USER_MAX};
pub use sessions::{
    SESSION_KEYS_MAX, SESSION_REPLIES_MAX, SESSION_REPLY_BYTES_MAX, SESSION_REPLY_BYTES_SHARE, SESSION_TTL_MS_DEFAULT,
    SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSIONS_MAX, SESSIONS_PER_CLIENT_MAX, SESSIONS_REPLY_BYTES_MAX,
};
pub use state::IndexProgress;
pub use state::history::change_log::CHANGE_LOG_BYTES_DEFAULT;
pub use state::history::retention::{HistoryRetention, HistoryUsage};
pub use state::scan::ScanLimits;
pub use tables::digest::digest_of;
pub use tables::record::change_bytes;
pub use tables::schema;
