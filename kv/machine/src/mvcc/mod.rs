//! The rules of etcd's v3 API for keys, and reads of older revisions.
//!
//! ```text
//!   command ─┐                ┌─► Overlay: the changes that the command has staged
//!            ├─► Evaluator ───┤                     ┌─► index of the current items
//!   read ────┘                └─► View (revision) ──┤
//!                                                   └─► History: the change log, and the item that each change replaced
//!   watch ─────► events (etcd), changes (native) ───────────┘
//! ```
//!
//! A command sees only the current state, because each node keeps its own amount of history.

pub(crate) mod changes;
pub(crate) mod comparisons;
mod evaluator;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod lazy_item;
pub(crate) mod ordered;
pub(crate) mod overlay;
pub(crate) mod selection;
mod skip;
pub(crate) mod view;

/// Commands and replies.
pub use kv_api::mvcc::*;

pub(crate) use evaluator::Evaluator;
pub use evaluator::{READ_RESULT_BYTES_MAX, SMALL_READ_WORK_BYTES_MAX};

use crate::state::store::ReadError;

/// Why an operation or a read has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Rejects a revision outside of `first_revision..=current`.
pub(crate) fn check_revision(revision: i64, first_revision: u64, current: u64) -> Result<u64, Rejection> {
    match u64::try_from(revision) {
        Ok(revision) if revision > current => Err(Rejection::FutureRevision),
        Ok(revision) if revision >= first_revision => Ok(revision),
        _ => Err(Rejection::Compacted { first_revision }),
    }
}
