//! The tables and their keys.
//!
//! ```text
//!   changes   number of a change  →  a block of changes up to that number (see `block` and `record`)
//!   remaining number of a change  →  the changes that are still needed in the blocks near that number (see `marks`)
//!   values    number of a change  →  its value, if that is long
//!   meta      "progress"          →  see `Progress`
//!             "members"           →  membership
//!             "duplicates"        →  the hedged commands that have taken effect, if any
//!             "auth"              →  users and roles, once there have been any
//!             "restored-at"       →  the revision at which a restored cluster has continued
//!             "mvcc"              →  last compaction, URLs and alarms, from the first mvcc command on
//!             "import"          →  the progress of the last import, if any (see `import`)
//!             "local/position"    →  index and ballot of the last applied entry
//!             "local/change-log"  →  the first change of the gap-free log (see `change_log`)
//!             "local/previous"    →  with "mvcc": the change from which all previous items are kept
//!   sessions  kind, session, …    →  session state for exactly-once writes, and leases (see `session_store`)
//! ```
//!
//! Keys of `meta` that begin with `local/` differ between replicas, and the digest skips them: two Paxos replicas may
//! hold the same value under different ballots. The digest also skips the changes, since each node keeps as many
//! old changes as it is configured to. The progress record contains a hash of the current items instead.

use consensus_api::{LogIndex, LogTime, Table};
use serde::{Deserialize, Serialize};

pub use super::marks::read_marks;

/// The names of the tables, by number. Open a store with these.
pub const TABLES: [&str; 5] = ["changes", "meta", "sessions", "values", "remaining"];
/// The metadata: one record for each of the `_KEY` constants in this module.
pub const META: Table = Table(1);
/// The sessions and leases. They are part of the replicated state, and so of the digest.
pub const SESSIONS: Table = Table(2);
/// The blocks of changes, each keyed by the number of its last change (big endian).
pub const CHANGES: Table = Table(0);
/// The values longer than 4,096 bytes, keyed by the number of the change that wrote them.
pub const VALUES: Table = Table(3);
/// For each block that still holds dropped changes, the set of its other changes; see [`read_marks`].
pub const REMAINING: Table = Table(4);

/// Holds a [`Progress`].
pub const PROGRESS_KEY: &[u8] = b"progress";
/// Holds a [`consensus_api::AppliedMembership`].
pub const MEMBERS_KEY: &[u8] = b"members";
/// Holds a [`consensus_api::DuplicateFilter`], unless the filter is empty.
pub const DUPLICATES_KEY: &[u8] = b"duplicate-filter";
/// Holds an [`AuthState`](crate::AuthState).
pub const AUTH_KEY: &[u8] = b"auth";
/// The key of the revision at which a restored cluster has continued. Other clusters have no such record.
pub const RESTORED_KEY: &[u8] = b"restored-at";
/// Holds a [`consensus_api::LogId`].
pub const POSITION_KEY: &[u8] = b"local/position";
/// Holds the start of the change log.
pub const HISTORY_KEY: &[u8] = b"local/change-log";
/// Holds the last compaction, the members' URLs and the alarms.
pub const MVCC_KEY: &[u8] = b"mvcc";
/// Holds the change number from which the tables have the previous item of every change.
pub const PREVIOUS_KEY: &[u8] = b"local/previous";
/// Holds the progress of the last import.
pub const IMPORT_KEY: &[u8] = b"import";
/// The prefix of local metadata.
pub const LOCAL_PREFIX: &[u8] = b"local/";

/// The record of how far the tables have advanced. It is equal on all replicas that have applied the same entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The index of the last entry that the tables include.
    pub index: LogIndex,
    /// The highest log time so far.
    pub log_time: LogTime,
    /// The value of [`consensus_api::AppliedState::hash`] at `index`.
    pub hash: u64,
    /// The revision at `index`.
    pub revision: u64,
    /// The number of changes so far.
    pub changes: u64,
    /// The number of keys.
    pub keys: u64,
    /// The sum of the items' hashes, modulo 2⁶⁴. A sum can be updated for each change without reading the other items.
    pub items_hash: u64,
}
