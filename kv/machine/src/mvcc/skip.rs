//! Lets a watch skip the changes of other keys, with the [sorted keys](crate::state::history::sorted_keys) of the change log.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use kv_api::KeyRange;

use super::history::History;
use crate::state::history::sorted_keys::{PART_CHANGES, Part};
use crate::state::store::ReadError;

/// If more than one in this many changes of a part are wanted, reading all changes in order is cheaper.
const CHANGES_PER_WANTED_MIN: usize = 16;
/// Skipping this many bytes of a part counts as much work as visiting one change. So a page passes at most 2 MiB of
/// parts, however long the keys are, and the next watch still finds these parts in memory.
const SKIPPED_BYTES_PER_VISIT: usize = 512;

/// Changes of other keys, which a watch has skipped.
pub(super) struct Skipped {
    pub(super) last_revision: u64,
    pub(super) bytes: u64,
    /// The work, as a number of visited changes.
    pub(super) work: usize,
}

/// One page's way through the change log.
pub(super) struct Skipper<'a> {
    history: &'a History<'a>,
    keys: &'a KeyRange,
    /// The current part, and the sorted numbers of its wanted changes unless they are too many.
    part: Option<(Arc<Part>, Option<Vec<u64>>)>,
}

impl<'a> Skipper<'a> {
    pub(super) fn new(history: &'a History<'a>, keys: &'a KeyRange) -> Skipper<'a> {
        Skipper { history, keys, part: None }
    }

    /// Advances `numbers` over changes of other keys that follow `revision` without a gap. Also returns the number before
    /// which the caller must visit every change, before it calls this method again.
    pub(super) fn skip(
        &mut self,
        numbers: &mut Range<u64>,
        revision: u64,
    ) -> Result<(Option<Skipped>, u64), ReadError> {
        let part_end = (numbers.start + 1).next_multiple_of(PART_CHANGES);
        if self.part.as_ref().is_none_or(|(part, _)| !part.numbers().contains(&numbers.start)) {
            // A watch that is nearly up to date reads from memory.
            let is_worthwhile = numbers.end - numbers.start >= PART_CHANGES && *self.keys != KeyRange::default();
            if !is_worthwhile {
                return Ok((None, numbers.end));
            }
            // Changing to a thread that may wait for a part costs less than visiting all its changes.
            if !self.history.may_block {
                return Err(ReadError::Removed);
            }
            self.enter_part(numbers.start, part_end)?;
        }
        let Some((part, Some(wanted))) = &self.part else { return Ok((None, part_end)) };
        let next = wanted.get(wanted.partition_point(|number| *number < numbers.start)).copied();
        let (others, visit_end) = (numbers.start..next.unwrap_or(part_end), next.map_or(part_end, |next| next + 1));
        if others.is_empty() {
            return Ok((None, visit_end));
        }
        let (first_revision, last_revision, bytes) = part.extent(others.clone());
        if first_revision > revision + 1 {
            return Ok((None, part_end));
        }
        numbers.start = others.end;
        // The cast is exact: a count within a part.
        let part_bytes = part.memory_bytes() * (others.end - others.start) as usize / PART_CHANGES as usize;
        let work = part_bytes.div_ceil(SKIPPED_BYTES_PER_VISIT);
        Ok((Some(Skipped { last_revision, bytes, work }), visit_end))
    }

    fn enter_part(&mut self, number: u64, end: u64) -> Result<(), ReadError> {
        let log_start = self.history.state()?.change_log.start().number;
        let first = (end - PART_CHANGES).max(log_start).min(number);
        let part = self.history.store.sorted_keys.get_or_read(number, first, |part| {
            let mut rest = first..end;
            while !rest.is_empty() {
                self.history.walk(&mut rest, |_, change| {
                    part.push(change.revision(), change.key(), change.value_bytes());
                    ControlFlow::Continue(())
                })?;
            }
            Ok::<_, ReadError>(())
        })?;
        let wanted_max = PART_CHANGES as usize / CHANGES_PER_WANTED_MIN;
        let mut wanted: Vec<u64> = part.numbers_in(self.keys).take(wanted_max + 1).collect();
        wanted.sort_unstable();
        let is_sparse = wanted.len() <= wanted_max && !part.has_gap();
        self.part = Some((part, is_sparse.then_some(wanted)));
        Ok(())
    }
}
