//! Finds the changes that the last compaction has made unreadable.
//!
//! ```text
//!   change log   … earlier revisions │ the revision of the compaction │ later revisions …
//!                                    first                            end
//! ```
//!
//! No read or new watch needs the changes before `first`, or the items that the changes before `end` have replaced.

use std::ops::ControlFlow;

use super::change_log::Segment;
use crate::error::KvError;
use crate::state::store::Store;
use crate::tables::block::scan_changes;
use crate::tables::record::change_bytes;

/// Returns `first` and the number `end`, or `None` if there was no compaction. All changes must be in the tables.
pub(crate) fn bounds(store: &Store) -> Result<Option<(Segment, u64)>, KvError> {
    let state = store.read();
    let Some(compacted) = state.compacted() else { return Ok(None) };
    let Some(segment) = state.change_log.segment_of(compacted) else {
        let start = state.change_log.start();
        return Ok(Some((start, start.number)));
    };
    // A restored cluster has skipped revisions, so it may have no change at or after the compaction.
    let (mut first, mut end) = (Segment { revision: state.revision + 1, ..segment }, segment.number);
    let numbers = segment.number..state.change_log.next_number();
    drop(state);
    scan_changes(&*store.tables, numbers, |number, change| {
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
    Ok(Some((first, end)))
}
