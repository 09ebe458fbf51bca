//! Finds the changes that a purge evicts from the change log.
//!
//! ```text
//!   change log   … earlier revisions │ the revision of the compaction │ later revisions …
//!                                    first                            end
//! ```
//!
//! No read or new watch needs the changes before `first`, or the items that the changes before `end` have replaced. A
//! purge for a full disk removes more: `first` is near the end of the log, and `end` is the end.

use std::ops::ControlFlow;
use std::sync::OnceLock;

use consensus_api::Tables;

use super::change_log::Segment;
use crate::error::KvError;
use crate::state::State;
use crate::tables::block::scan_changes;
use crate::tables::record::change_bytes;

/// The extent of a purge. It is fixed when the purge begins, so that the purge ends although changes keep arriving.
pub(crate) enum Purge {
    /// `first` and the number `end`.
    Known(Segment, u64),
    /// The bounds lie within a segment, whose revisions only the tables have.
    Compacted { search: Search, bounds: OnceLock<(Segment, u64)> },
}

pub(crate) struct Search {
    compacted: u64,
    segment: Segment,
    next_number: u64,
    next_revision: u64,
}

impl Purge {
    /// See [`KvReader::request_purge`](crate::KvReader::request_purge).
    pub(crate) fn of_history(state: &State) -> Purge {
        Purge::Known(state.change_log.start_after_purge(), state.change_log.next_number())
    }

    /// See [`KvReader::request_purge_of_compacted`](crate::KvReader::request_purge_of_compacted).
    pub(crate) fn of_compacted(state: &State) -> Purge {
        let log = &state.change_log;
        let Some((compacted, segment)) = state.compacted().and_then(|at| Some((at, log.segment_of(at)?))) else {
            return Purge::Known(log.start(), log.start().number);
        };
        let search = Search { compacted, segment, next_number: log.next_number(), next_revision: state.revision + 1 };
        Purge::Compacted { search, bounds: OnceLock::new() }
    }

    /// Returns `first` and the number `end`, or `None` if [`Purge::find_bounds`] must be called first.
    pub(crate) fn bounds(&self) -> Option<(Segment, u64)> {
        match self {
            Purge::Known(first, end) => Some((*first, *end)),
            Purge::Compacted { bounds, .. } => bounds.get().copied(),
        }
    }

    /// Reads the bounds from the tables, which must have all changes from before the purge.
    pub(crate) fn find_bounds(&self, tables: &dyn Tables) -> Result<(), KvError> {
        if let Purge::Compacted { search, bounds } = self
            && bounds.get().is_none()
        {
            let found = search.run(tables)?;
            bounds.get_or_init(|| found);
        }
        Ok(())
    }
}

impl Search {
    /// Returns `first` and the number `end`. If the segment is evicted meanwhile, they may be too early, but the log
    /// then begins after the true bounds.
    fn run(&self, tables: &dyn Tables) -> Result<(Segment, u64), KvError> {
        let Search { compacted, segment, next_number, next_revision } = *self;
        // A restored cluster has skipped revisions, so it may have no change at or after the compaction.
        let (mut first, mut end) = (Segment { revision: next_revision, ..segment }, segment.number);
        scan_changes(tables, segment.number..next_number, |number, change| {
            if change.revision < compacted {
                first.number = number + 1;
                first.bytes_before += change_bytes(change.key, change.value_bytes()) as u64;
            } else {
                first.revision = first.revision.min(change.revision);
            }
            if change.revision > compacted {
                return ControlFlow::Break(());
            }
            end = number + 1;
            ControlFlow::Continue(())
        })?;
        Ok((first, end))
    }
}
