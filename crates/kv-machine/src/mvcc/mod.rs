//! The rules of etcd's v3 API for keys, and reads of older revisions.
//!
//! ```text
//!   command ─┐                                ┌─► index of the current items
//!            ├─► Evaluator ─► View (revision) ┤
//!   read ────┘                                └─► History: the change log, and the item that each change has replaced
//!   watch ─────► events ──────────────────────────┘
//! ```
//!
//! A command sees only the current state, because each node keeps its own amount of history.

pub(crate) mod changes;
mod evaluator;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod overlay;
pub(crate) mod selection;
pub(crate) mod view;

/// Commands and replies.
pub use kv_api::mvcc::*;

pub(crate) use evaluator::Evaluator;

use crate::error::KvError;
use crate::state::store::Removed;

/// Why an operation or a read has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// See [`Removed`].
    #[error("the tables do not have it")]
    Removed,
    #[error(transparent)]
    Failed(#[from] KvError),
}

impl From<Removed> for OpError {
    fn from(_: Removed) -> OpError {
        OpError::Removed
    }
}

/// Rejects a revision outside of `first_revision..=present`.
pub(crate) fn check_revision(revision: i64, first_revision: u64, present: u64) -> Result<u64, Rejection> {
    match u64::try_from(revision) {
        Ok(revision) if revision > present => Err(Rejection::FutureRevision),
        Ok(revision) if revision >= first_revision => Ok(revision),
        _ => Err(Rejection::Compacted { first_revision }),
    }
}
