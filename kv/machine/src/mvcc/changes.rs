//! Reads pages of changes for the watches of the native API.
//!
//! ```text
//!   change log   segment │ segment │ segment │ … current revision
//!   request               from ───────► tables ──────► memory        a page ends between any two changes
//! ```
//!
//! Several keys may change at one revision (a transaction, the end of a session), with megabytes of values. So a
//! position counts the changes within its revision. Their order is the same on every node.

use std::ops::ControlFlow;

use kv_api::{Change, KeyRange};

use super::history::{ChangeRef, History, Record};
use super::skip::{Skipped, Skipper};
use crate::state::history::change_log::Segment;
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::ReadError;
use crate::tables::record::change_bytes;

/// The maximum number of changes that a page visits in memory, rounded up to a whole revision. The state machine waits
/// meanwhile. Skipped changes count with their work.
const RECENT_CHANGES_MAX: usize = 4096;
/// The number of changes that are visited at a time before the first revision of a page, and after its limit.
const STEP_CHANGES: u64 = 32;

/// A position in the changes of a range: before the first change that was not read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ChangePosition {
    /// The first revision that was not completely read. Zero is the same as 1.
    pub revision: u64,
    /// The number of changes in the range that were already read at that revision.
    pub changes_read: u64,
}

impl From<u64> for ChangePosition {
    /// Returns the position before all changes of a revision.
    fn from(revision: u64) -> ChangePosition {
        ChangePosition { revision, changes_read: 0 }
    }
}

/// The result of [`KvReader::changes`](crate::KvReader::changes).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// All changes in the range between the requested position and `next`.
    Page {
        /// The changes, ordered by revision and, within a revision, in the order in which they were made.
        changes: Vec<Change>,
        /// The position at which the next page starts. If there are no more changes, it is the start of the next
        /// revision.
        next: ChangePosition,
        /// Whether the next page can be read at once.
        more: bool,
        /// How many bytes this node had ever written to its change log up to `next`, including changes outside of the
        /// range. The node removes old changes by this measure. Zero if nothing was read.
        log_bytes: u64,
    },
    /// The next change alone exceeds the byte limit. Read it with a limit of `bytes`.
    TooLarge {
        /// The size of the change, including the flat overhead of an item.
        bytes: usize,
    },
    /// The requested revision was evicted from the change log.
    Compacted {
        /// The oldest remaining revision, or the current revision plus one if none remains.
        first_revision: u64,
    },
}

/// Reads the changes in the range from a position on.
pub(crate) fn read(
    history: &History<'_>,
    range: &KeyRange,
    from: ChangePosition,
    limits: ScanLimits,
) -> Result<Changes, ReadError> {
    let (store, state) = (history.store, history.state()?);
    // Revisions start at 1.
    let from = ChangePosition { revision: from.revision.max(1), ..from }.max(state.first_revision().into());
    let (current, end) = (state.revision, state.change_log.next_number());
    if from.revision > current {
        return Ok(Changes::Page { changes: Vec::new(), next: from, more: false, log_bytes: 0 });
    }
    let Some(segment) = state.change_log.segment_of(from.revision) else {
        return Ok(Changes::Compacted { first_revision: state.revision_from(0) });
    };
    drop(state);
    // Only segments and the ends of pages have a byte offset, so the walk begins at one of them.
    let resumed =
        (from.changes_read > 0).then(|| store.page_ends.get(range, from.revision, from.changes_read)).flatten();
    let segment = resumed.unwrap_or(segment);
    let mut numbers = segment.number..end;
    let mut page = PageBuilder::new(range, from, limits, segment);
    page.next.changes_read = resumed.map_or(0, |_| from.changes_read);
    let mut skipper = Skipper::new(history, range);
    while page.stop.is_none() && !numbers.is_empty() {
        let (skipped, visit_end) = match page.reached.filter(|_| page.recent_changes < RECENT_CHANGES_MAX) {
            Some(reached) => skipper.skip(&mut numbers, reached)?,
            None => (None, numbers.end.min(numbers.start + STEP_CHANGES)),
        };
        skipped.into_iter().for_each(|skipped| page.skip(skipped));
        let mut visited = numbers.start..visit_end;
        history.walk(&mut visited, |number, change| {
            page.stop = page.offer(number, change).break_value();
            if page.stop.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        numbers.start = visited.start;
    }
    if matches!(page.stop, Some(Stop::Full { .. })) && page.next.changes_read > 0 {
        let next = Segment { number: numbers.start, revision: page.next.revision, bytes_before: page.log_bytes };
        store.page_ends.insert(range, page.next.changes_read, next);
    }
    page.finish(history, current)
}

/// Why a page ends before a change.
#[derive(Clone, Copy)]
enum Stop {
    /// The change has this size, and does not fit.
    Full { bytes: usize },
    /// The change has this revision, and the revisions before it were skipped by a restore.
    Gap { revision: u64 },
    /// The page has reached [`RECENT_CHANGES_MAX`].
    RecentLimit,
}

/// A page whose long values are still to be read.
struct PageBuilder<'a> {
    range: &'a KeyRange,
    from: ChangePosition,
    limits: ScanLimits,
    /// The position before the next change in the range, once that change is offered.
    next: ChangePosition,
    records: Vec<Record>,
    bytes: usize,
    /// The last revision that was accepted, from `from` on.
    reached: Option<u64>,
    log_bytes: u64,
    /// The number of changes that were offered from memory.
    recent_changes: usize,
    stop: Option<Stop>,
}

impl<'a> PageBuilder<'a> {
    fn new(range: &'a KeyRange, from: ChangePosition, limits: ScanLimits, segment: Segment) -> PageBuilder<'a> {
        PageBuilder {
            range,
            from,
            limits,
            next: from.revision.into(),
            records: Vec::new(),
            bytes: 0,
            reached: None,
            log_bytes: segment.bytes_before,
            recent_changes: 0,
            stop: None,
        }
    }

    fn skip(&mut self, Skipped { last_revision, bytes, work }: Skipped) {
        if last_revision != self.next.revision {
            self.next = last_revision.into();
        }
        self.reached = Some(last_revision);
        self.log_bytes += bytes;
        self.recent_changes += work;
    }

    /// Adds the next change if it is in the range, or breaks if the page ends before it.
    fn offer(&mut self, number: u64, change: ChangeRef<'_>) -> ControlFlow<Stop> {
        let (revision, key, value_bytes) = (change.revision(), change.key(), change.value_bytes());
        if self.recent_changes >= RECENT_CHANGES_MAX && self.reached.is_some_and(|reached| reached != revision) {
            return ControlFlow::Break(Stop::RecentLimit);
        }
        self.recent_changes += usize::from(matches!(change, ChangeRef::Recent(_)));
        let log_bytes = self.log_bytes + change_bytes(key, value_bytes) as u64;
        if revision < self.from.revision {
            self.log_bytes = log_bytes;
            return ControlFlow::Continue(());
        }
        // Each revision has a change, except those that a restored cluster has skipped after its backup.
        if revision > self.reached.map_or(self.from.revision, |reached| reached + 1) {
            return ControlFlow::Break(Stop::Gap { revision });
        }
        if revision != self.next.revision {
            self.next = revision.into();
        }
        if self.range.contains(key) {
            if self.next >= self.from {
                let bytes = charge_bytes(key, value_bytes);
                if self.records.len() >= self.limits.items_max.max(1) || self.bytes + bytes > self.limits.bytes_max {
                    return ControlFlow::Break(Stop::Full { bytes });
                }
                self.records.push(change.to_record(number));
                self.bytes += bytes;
            }
            self.next.changes_read += 1;
        }
        (self.reached, self.log_bytes) = (Some(revision), log_bytes);
        ControlFlow::Continue(())
    }

    /// Reads the long values, and builds the result. `current` is the revision at which the read began.
    fn finish(self, history: &History<'_>, current: u64) -> Result<Changes, ReadError> {
        let PageBuilder { records, next, log_bytes, stop, reached, .. } = self;
        let changes: Vec<Change> = records.into_iter().map(|record| record.load(history)).collect::<Result<_, _>>()?;
        Ok(match (stop, reached) {
            (Some(Stop::Full { bytes }), _) if changes.is_empty() => Changes::TooLarge { bytes },
            (Some(Stop::Full { .. }), _) => Changes::Page { changes, next, more: true, log_bytes },
            (Some(Stop::Gap { revision }), None) => Changes::Compacted { first_revision: revision },
            (_, None) => Changes::Compacted { first_revision: current + 1 },
            // After a gap, the next page reports the missing revisions as compacted.
            (_, Some(reached)) => {
                Changes::Page { changes, next: (reached + 1).into(), more: reached < current, log_bytes }
            }
        })
    }
}
