//! Reads the recent changes in order of their revisions, for watches.
//!
//! ```text
//!   change log   segment │ segment │ segment │ … current revision
//!   request               from ───────► tables ──────► memory        a page ends between any two changes
//! ```
//!
//! Several keys may change at one revision (a transaction, the end of a session), with megabytes of values. So a
//! position counts the changes within its revision. Their order is the same on every node.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::Data;
use kv_api::{Change, ITEM_OVERHEAD_BYTES, Item, KeyRange};

use crate::error::KvError;
use crate::state::change_log::Segment;
use crate::state::scan::ScanLimits;
use crate::state::store::{Removed, Store};
use crate::tables::read;
use crate::tables::record::{StoredChange, StoredValue, change_bytes, number_in};
use crate::tables::schema::CHANGES;

/// The maximum number of changes read from memory at a time, rounded up to a whole revision. The state machine waits
/// meanwhile.
const RECENT_CHANGES_MAX: usize = 4096;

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
    store: &Store,
    range: &KeyRange,
    from: ChangePosition,
    limits: ScanLimits,
) -> Result<Changes, KvError> {
    // Revisions start at 1.
    let from = ChangePosition { revision: from.revision.max(1), ..from };
    store.repeat_if_removed(|| {
        let (from, segment, present, recent_from) = {
            let state = store.read();
            let from = from.max(state.first_revision().into());
            let present = state.revision;
            if from.revision > present {
                return Ok(Ok(Changes::Page { changes: Vec::new(), next: from, more: false, log_bytes: 0 }));
            }
            let Some(segment) = state.change_log.segment_of(from.revision) else {
                let first = state.change_log.start();
                let is_empty = first.number == state.change_log.next_number();
                let first_revision = if is_empty { present + 1 } else { first.revision };
                return Ok(Ok(Changes::Compacted { first_revision }));
            };
            (from, segment, present, state.recent_from())
        };
        let mut page = PageBuilder::new(range, from, limits, segment);
        if segment.number < recent_from
            && let Err(removed) = read_tables(store, &mut page, segment.number..recent_from)?
        {
            return Ok(Err(removed));
        }
        // Changes may have been evicted from memory while the tables were read. They are in the tables by now, and
        // memory holds whole revisions, so the next page continues in the tables.
        let ends_here = page.is_finished || (segment.number < recent_from && page.reached.is_some());
        let read = if ends_here { Ok(()) } else { read_recent(store, &mut page, segment.number.max(recent_from)) };
        Ok(read.map(|()| page.finish(present)))
    })
}

/// Offers the changes with these numbers to the page.
fn read_tables(
    store: &Store,
    page: &mut PageBuilder<'_>,
    numbers: std::ops::Range<u64>,
) -> Result<Result<(), Removed>, KvError> {
    let mut expected = numbers.start;
    let (start, end) = (numbers.start.to_be_bytes(), numbers.end.to_be_bytes());
    let mut removed = false;
    read::scan(&*store.tables, CHANGES, &start, Some(&end), |key, stored| {
        let number = number_in(key)?;
        if number != expected {
            return Ok(ControlFlow::Break(()));
        }
        let change = StoredChange::parse(number, stored)?;
        let value_bytes = change.item.map_or(0, |item| item.value.len());
        let step = page.offer(change.revision, change.key, value_bytes, || {
            let Some(stored) = change.item else { return Ok(Some(None)) };
            let value = match stored.value {
                StoredValue::Inline(value) => Some(Bytes::copy_from_slice(value)),
                StoredValue::Long { .. } => store.long_value(number)?,
            };
            Ok(value.map(|value| {
                let (version, create_revision, session) = (stored.version, stored.create_revision, stored.session);
                Some(Item { value: Data(value), version, create_revision, mod_revision: change.revision, session })
            }))
        })?;
        expected += 1;
        removed = matches!(step, Step::Removed);
        Ok(if matches!(step, Step::Continue) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    // The change log has no gaps, so a missing change was evicted during the read.
    let is_complete = expected == numbers.end || page.is_finished;
    Ok(if removed || !is_complete { Err(Removed) } else { Ok(()) })
}

/// Offers the recent changes from `number` on to the page.
fn read_recent(store: &Store, page: &mut PageBuilder<'_>, number: u64) -> Result<(), Removed> {
    let state = store.read();
    let mut revision = None;
    for (count, number) in (number..state.change_log.next_number()).enumerate() {
        let Some(change) = state.recent_change(number) else { return Err(Removed) };
        if count >= RECENT_CHANGES_MAX && revision != Some(change.revision) {
            break;
        }
        revision = Some(change.revision);
        let value_bytes = change.item.as_ref().map_or(0, |item| item.value.len());
        let offered = page.offer(change.revision, &change.key, value_bytes, || Ok(Some(change.item.clone())));
        if !matches!(offered, Ok(Step::Continue)) {
            break;
        }
    }
    Ok(())
}

enum Step {
    Continue,
    /// The page is complete.
    Finished,
    /// The change was removed from the tables.
    Removed,
}

struct PageBuilder<'a> {
    range: &'a KeyRange,
    from: ChangePosition,
    limits: ScanLimits,
    /// The position before the next change in the range, once that change is offered.
    next: ChangePosition,
    changes: Vec<Change>,
    bytes: usize,
    /// The last revision that was offered, from `from` on.
    reached: Option<u64>,
    log_bytes: u64,
    /// The size of the change that does not fit.
    full: Option<usize>,
    /// The revision of the change after a gap.
    gap: Option<u64>,
    is_finished: bool,
}

impl<'a> PageBuilder<'a> {
    fn new(range: &'a KeyRange, from: ChangePosition, limits: ScanLimits, segment: Segment) -> PageBuilder<'a> {
        PageBuilder {
            range,
            from,
            limits,
            next: from.revision.into(),
            changes: Vec::new(),
            bytes: 0,
            reached: None,
            log_bytes: segment.bytes_before,
            full: None,
            gap: None,
            is_finished: false,
        }
    }

    /// Adds the next change if it is in the range. `item` reads it, and returns `None` if it was removed.
    fn offer(
        &mut self,
        revision: u64,
        key: &[u8],
        value_bytes: usize,
        item: impl FnOnce() -> Result<Option<Option<Item>>, KvError>,
    ) -> Result<Step, KvError> {
        let log_bytes = self.log_bytes + change_bytes(key, value_bytes) as u64;
        if revision < self.from.revision {
            self.log_bytes = log_bytes;
            return Ok(Step::Continue);
        }
        // Each revision has a change. A restored cluster has skipped revisions after its backup.
        if revision > self.reached.map_or(self.from.revision, |reached| reached + 1) {
            (self.gap, self.is_finished) = (Some(revision), true);
            return Ok(Step::Finished);
        }
        if revision != self.next.revision {
            self.next = revision.into();
        }
        if self.range.contains(key) {
            if self.next >= self.from {
                // Check the size before copying.
                let bytes = ITEM_OVERHEAD_BYTES + key.len() + value_bytes;
                if self.changes.len() >= self.limits.items_max.max(1) || self.bytes + bytes > self.limits.bytes_max {
                    (self.full, self.is_finished) = (Some(bytes), true);
                    return Ok(Step::Finished);
                }
                let Some(item) = item()? else { return Ok(Step::Removed) };
                self.changes.push(Change { revision, key: Bytes::copy_from_slice(key).into(), item });
                self.bytes += bytes;
            }
            self.next.changes_read += 1;
        }
        (self.reached, self.log_bytes) = (Some(revision), log_bytes);
        Ok(Step::Continue)
    }

    /// Builds the result. `present` is the revision at which the read began.
    fn finish(self, present: u64) -> Changes {
        let PageBuilder { changes, next, log_bytes, full, gap, reached, .. } = self;
        match (full, reached) {
            (Some(bytes), _) if changes.is_empty() => Changes::TooLarge { bytes },
            (Some(_), _) => Changes::Page { changes, next, more: true, log_bytes },
            (None, None) => Changes::Compacted { first_revision: gap.unwrap_or(present + 1) },
            // After a gap, the next page reports the missing revisions as compacted.
            (None, Some(reached)) => {
                Changes::Page { changes, next: (reached + 1).into(), more: reached < present, log_bytes }
            }
        }
    }
}
