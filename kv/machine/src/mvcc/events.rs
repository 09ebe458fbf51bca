//! Reads pages of events for watches. Unlike the pages of [`changes`](super::changes), they contain whole revisions,
//! unless a revision has megabytes of events.

use std::ops::ControlFlow;

use kv_api::Item;
use kv_api::mvcc::{Event, EventPage, EventQuery, Rejection};

use super::OpError;
use super::history::{History, Record};
use super::skip::Skipper;
use crate::state::scan::charge_bytes;
use crate::state::store::ReadError;

/// A page ends with the revision in which it has scanned this many changes, inside or outside its range.
const PAGE_CHANGES: usize = 4096;
const LAST_STEP_CHANGES: u64 = 32;
/// A page ends within its only revision at this size. The previous items of a range delete may be the whole store.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Ends a page before a revision that would probably not fit, so that its changes are not read in vain.
#[derive(Default)]
struct Forecast {
    /// The revision of the last change that was passed, and of the last wanted change.
    revision: u64,
    wanted_revision: u64,
    /// The number of revisions with wanted changes, and the size of those changes.
    revisions: usize,
    bytes: usize,
    is_full: bool,
}

impl Forecast {
    fn accept(&mut self, revision: u64, wanted_bytes: Option<usize>, bytes_max: usize) -> ControlFlow<()> {
        if revision != self.revision {
            self.is_full = self.bytes.checked_div(self.revisions).is_some_and(|mean| self.bytes + mean > bytes_max);
            self.revision = revision;
        }
        if let Some(bytes) = wanted_bytes {
            self.revisions += usize::from(std::mem::replace(&mut self.wanted_revision, revision) != revision);
            self.bytes += bytes;
        }
        if self.is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Reads a page. Revisions before `compacted` are rejected, and the events at `compacted` have no previous items.
pub(crate) fn read(history: &History<'_>, query: &EventQuery, compacted: u64) -> Result<EventPage, OpError> {
    if query.from_revision < compacted {
        return Err(Rejection::Compacted { first_revision: compacted }.into());
    }
    let state = history.state()?;
    let mut revision = query.from_revision.max(state.first_revision());
    let (current, end) = (state.revision, state.change_log.next_number());
    drop(state);
    let mut events = Vec::new();
    if revision > current {
        return Ok(EventPage { events, next_revision: revision, changes_passed: 0 });
    }
    let mut numbers = history.seek(revision)? + query.changes_passed..end;
    // `earlier` counts the events before `revision`.
    let (mut earlier, mut bytes, mut passed) = (0, 0, 0);
    let (mut skipper, mut forecast) = (Skipper::new(history, &query.keys), Forecast::default());
    let bytes_max = query.bytes_max.min(PAGE_BYTES_MAX);
    'page: while !numbers.is_empty() && !forecast.is_full {
        if !history.may_block && passed > 2 * PAGE_CHANGES {
            return Err(ReadError::Removed.into());
        }
        // A page that has done its work only looks for the end of its revision.
        let (skipped, visit_end) = match passed < PAGE_CHANGES {
            true => skipper.skip(&mut numbers, revision)?,
            false => (None, numbers.end.min(numbers.start + LAST_STEP_CHANGES.max((passed - PAGE_CHANGES) as u64))),
        };
        if let Some(skipped) = skipped {
            passed += skipped.work;
            if skipped.last_revision != revision {
                (revision, earlier) = (skipped.last_revision, events.len());
            }
        }
        let mut visited = numbers.start..visit_end;
        // The skipped changes may end within a revision.
        forecast.revision = revision;
        let chunk = history.next_chunk(&mut visited, &query.keys, |at, bytes| forecast.accept(at, bytes, bytes_max))?;
        numbers.start = visited.start;
        for (next, record) in chunk {
            if next != revision {
                // After a gap, the next page reports the missing revisions as compacted.
                if next > revision + 1 || passed >= PAGE_CHANGES {
                    break 'page;
                }
                (revision, earlier) = (next, events.len());
            }
            passed += 1;
            let Some(record) = record else { continue };
            if earlier == 0 && bytes > PAGE_BYTES_MAX {
                let changes_passed = record.number - history.seek(revision)?;
                return Ok(EventPage { events, next_revision: revision, changes_passed });
            }
            let event = event_of(history, record, query.with_previous && revision > compacted)?;
            bytes += event_bytes(&event);
            if earlier > 0 && (events.len() >= query.events_max || bytes > bytes_max) {
                events.truncate(earlier);
                return Ok(EventPage { events, next_revision: revision, changes_passed: 0 });
            }

            events.push(event);
        }
    }
    Ok(EventPage { events, next_revision: revision + 1, changes_passed: 0 })
}

fn event_of(history: &History<'_>, record: Record, with_previous: bool) -> Result<Event, OpError> {
    let previous = if with_previous { history.previous(&record)? } else { None };
    Ok(Event { change: record.load(history)?, previous })
}

fn event_bytes(Event { change, previous }: &Event) -> usize {
    let bytes = |item: &Item| charge_bytes(&change.key, item.value.len());
    change.item.as_ref().map_or(charge_bytes(&change.key, 0), bytes) + previous.as_ref().map_or(0, bytes)
}
