//! A gap-free log of recent changes, and its eviction policy.
//!
//! ```text
//!   stored changes    1     4  6  ┃ 7  8  9  10 11 12 …       the change log: all changes, for watches
//!                     └─────┴──┴── changes that were evicted before being replaced
//! ```
//!
//! Most changes are replaced before they are evicted, and are then dropped from their [blocks](super::blocks). A change
//! that is still the current item of its key is kept until a later change replaces it.
//!
//! Reads of older revisions need the *previous* item of each change. So with mvcc commands, a change counts as replaced
//! only once its successor has reached the older half of the log. The newer half then has all its previous items, and a
//! frequently written key still leaves nothing behind. A change that was evicted before that is kept until its
//! successor has been evicted too: from then on, no read can see the state between the two changes.
//!
//! Kept changes are dropped in bulk. An LSM tree merges a file with all files whose keys it overlaps: if each file
//! edited some old blocks, each file would be merged with nearly the whole table.
//!
//! The log is divided into segments, which are evicted as a whole, so that only segments need a byte offset. The log is
//! local: each node keeps as many bytes as it is configured to. Young changes [extend](super::retention) the newer
//! half.

use std::collections::VecDeque;

use consensus_api::LogTime;
use serde::{Deserialize, Serialize};

use super::retention::{Extension, HistoryRetention, HistoryUsage};
use crate::tables::block::Footprint;

/// The default base size of the change log in bytes.
pub const CHANGE_LOG_BYTES_DEFAULT: u64 = 64 << 20;
const SEGMENTS: u64 = 64;
const SEGMENT_BYTES_MAX: u64 = 64 << 10;
/// A segment of this size ends with a large revision.
const LARGE_SEGMENT_BYTES: u64 = 2 * SEGMENT_BYTES_MAX;
/// The maximum number of evicted changes that a small batch keeps, and of kept changes that it drops. Either may
/// edit a block, and later batches wait for the batch.
const KEPT_PER_BATCH_MAX: usize = 4096;
/// The memory charged for a change. A queue doubles its capacity when it grows.
const CHANGE_MEMORY_BYTES: usize = 2 * size_of::<Logged>();

/// The beginning of a segment. A revision never spans two segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Segment {
    /// The number of its first change.
    pub(crate) number: u64,
    pub(crate) revision: u64,
    /// The size of all changes before it, ever.
    pub(crate) bytes_before: u64,
}

/// A change that a later change of the same key has replaced, or a deletion that has nothing left to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) number: u64,
    pub(crate) footprint: Footprint,
}

/// What a change does, with its footprint.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Put(Footprint),
    Deletion(Footprint),
}

/// The changes evicted since the tables were last written.
#[derive(Debug, Default)]
struct Evicted {
    /// The number of changes that are kept.
    kept: usize,
    /// The other changes. The next batch must drop all of them: recovery would take any remainder for kept changes.
    replaced: Vec<Replaced>,
}

/// The metadata of a change, packed into eight bytes because the log may hold a million changes.
#[derive(Clone, Copy, Debug)]
struct Logged(u64);

impl Logged {
    const IS_REPLACED: u64 = 1;
    const IS_DELETION: u64 = 2;
    /// The previous change stays in the tables until this change is evicted.
    const KEEPS_BEFORE: u64 = 4;
    /// A change between the previous one and this one may have been dropped.
    const BEFORE_IS_UNCERTAIN: u64 = 8;
    /// The positions of this change's footprint, of the previous change's footprint, and of that change's number.
    const FOOTPRINT_AT: u32 = 4;
    const BEFORE_FOOTPRINT_AT: u32 = Logged::FOOTPRINT_AT + Footprint::BITS;
    const PREVIOUS_AT: u32 = Logged::BEFORE_FOOTPRINT_AT + Footprint::BITS;

    fn new(kind: Kind, replaced: Option<Replaced>) -> Logged {
        let own = match kind {
            Kind::Put(footprint) => footprint.to_bits() << Logged::FOOTPRINT_AT,
            Kind::Deletion(footprint) => (footprint.to_bits() << Logged::FOOTPRINT_AT) | Logged::IS_DELETION,
        };
        let Some(Replaced { number, footprint }) = replaced else { return Logged(own) };
        // At 100,000 changes per second, 48 bits last for 89 years.
        assert!(number.leading_zeros() >= Logged::PREVIOUS_AT, "the change number {number} is too large");
        let before = (number << Logged::PREVIOUS_AT) | (footprint.to_bits() << Logged::BEFORE_FOOTPRINT_AT);
        Logged(own | before | Logged::KEEPS_BEFORE)
    }

    fn has(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    fn footprint(self) -> Footprint {
        Footprint::from_bits(self.0 >> Logged::FOOTPRINT_AT)
    }

    /// Returns the number of the change that this change replaced, or zero.
    fn previous(self) -> u64 {
        self.0 >> Logged::PREVIOUS_AT
    }

    /// Returns the replaced change, if this change keeps it in the tables.
    fn before(self) -> Option<Replaced> {
        let footprint = Footprint::from_bits(self.0 >> Logged::BEFORE_FOOTPRINT_AT);
        self.has(Logged::KEEPS_BEFORE).then_some(Replaced { number: self.previous(), footprint })
    }
}

#[derive(Debug)]
pub(crate) struct ChangeLog {
    /// The base size.
    bytes_max: u64,
    retention: HistoryRetention,
    extension: Extension,
    segments: VecDeque<Segment>,
    /// The metadata of each change in the log.
    logged: VecDeque<Logged>,
    /// The position of the next change.
    end: Segment,
    keeps_previous: bool,
    /// From this number on, each change keeps its previous change. It is never before the start of the log.
    previous_from: u64,
    evicted: Evicted,
    /// The kept changes that are no longer needed, in the order in which they may be dropped.
    obsolete: VecDeque<Replaced>,
    /// The size of the changes that were evicted since the last removal began.
    evicted_bytes: u64,
    is_removing: bool,
}

impl ChangeLog {
    /// Creates an empty log that begins at `start`.
    pub(crate) fn starting_at(start: Segment) -> ChangeLog {
        ChangeLog {
            bytes_max: CHANGE_LOG_BYTES_DEFAULT,
            retention: HistoryRetention::default(),
            extension: Extension::default(),
            segments: VecDeque::new(),
            logged: VecDeque::new(),
            end: start,
            keeps_previous: false,
            previous_from: start.number,
            evicted: Evicted::default(),
            obsolete: VecDeque::new(),
            evicted_bytes: 0,
            is_removing: false,
        }
    }

    /// Queues a change before the log that recovery has found to be no longer needed. A deletion must follow the item
    /// that it deleted.
    pub(crate) fn restore_obsolete(&mut self, change: Replaced) {
        self.obsolete.push_back(change);
    }

    pub(crate) fn limit(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub(crate) fn set_retention(&mut self, retention: HistoryRetention) {
        (self.retention, self.extension) = (retention, Extension::default());
    }

    pub(crate) fn retention(&self) -> HistoryRetention {
        self.retention
    }

    /// Returns the extent of the log, regardless of compactions.
    #[inline]
    pub(crate) fn usage(&self) -> HistoryUsage {
        let start = self.start();
        let memory_bytes =
            self.logged.capacity() * size_of::<Logged>() + self.segments.capacity() * size_of::<Segment>();
        HistoryUsage {
            oldest_revision: start.revision,
            bytes: self.end.bytes_before - start.bytes_before,
            memory_bytes: memory_bytes as u64,
        }
    }

    /// Extends the log so that [`ChangeLog::trim`] keeps the young changes from the revision `compacted` on, with their
    /// previous items. While `is_space_low`, the log returns to its base size. The memory of the deleted keys,
    /// `deletions_bytes`, is charged evenly to all changes.
    pub(crate) fn retain_young(
        &mut self,
        now: LogTime,
        compacted: Option<u64>,
        is_space_low: bool,
        deletions_bytes: usize,
    ) {
        let HistoryRetention { age, bytes_max, memory_bytes_max, needs_mvcc } = self.retention;
        if age.is_zero() || (needs_mvcc && !self.keeps_previous) {
            return;
        }
        let end_bytes = self.end.bytes_before;
        let first = compacted.and_then(|revision| self.segment_of(revision)).unwrap_or(self.start());
        let young_bytes = end_bytes - self.extension.advance(now, end_bytes, age).max(first.bytes_before);
        let wanted_bytes = if is_space_low { 0 } else { young_bytes.saturating_sub(self.bytes_max / 2) };
        let change_memory_bytes = CHANGE_MEMORY_BYTES + deletions_bytes.div_ceil(self.logged.len().max(1));
        let bytes_max = bytes_max.min(self.bytes_within(memory_bytes_max / change_memory_bytes));
        self.extension.resize(wanted_bytes, bytes_max.saturating_sub(self.bytes_max), end_bytes);
    }

    /// Returns the size of the newest segments that have at most `changes_max` changes, or `u64::MAX` if the whole log
    /// has no more changes than that.
    fn bytes_within(&self, changes_max: usize) -> u64 {
        if self.logged.len() <= changes_max {
            return u64::MAX;
        }
        let at = self.segments.partition_point(|segment| self.end.number - segment.number > changes_max as u64);
        self.segments.get(at).map_or(0, |first| self.end.bytes_before - first.bytes_before)
    }

    /// Returns the number of the next change.
    pub(crate) fn next_number(&self) -> u64 {
        self.end.number
    }

    /// Returns the position at which the log begins.
    pub(crate) fn start(&self) -> Segment {
        self.segments.front().copied().unwrap_or(self.end)
    }

    /// Adds the next change.
    pub(crate) fn push(&mut self, revision: u64, bytes: usize, kind: Kind, replaced: Option<Replaced>) {
        let segment_bytes = (self.bytes_max / SEGMENTS).min(SEGMENT_BYTES_MAX);
        let is_full = |last: &Segment| self.end.bytes_before - last.bytes_before >= segment_bytes;
        if self.segments.back().is_none_or(|last| revision != self.end.revision && is_full(last)) {
            self.segments.push_back(Segment { revision, ..self.end });
        }
        self.logged.push_back(Logged::new(kind, replaced));
        self.end =
            Segment { number: self.end.number + 1, revision, bytes_before: self.end.bytes_before + bytes as u64 };
    }

    /// Makes the newer half of the log keep its previous items from now on.
    pub(crate) fn keep_previous(&mut self) {
        self.release_unless_kept();
        self.keeps_previous = true;
    }

    /// Releases all previous items, unless the log keeps them. Each release misses the CPU's cache, and the misses
    /// overlap only if many changes are released together.
    fn release_unless_kept(&mut self) {
        if !self.keeps_previous {
            self.release_previous(self.end.number);
        }
    }

    /// Returns the change number from which no previous item is missing.
    pub(crate) fn previous_from(&self) -> u64 {
        self.previous_from
    }

    /// Finishes recovery, during which each change was linked to its key's last stored change. Before `previous_from`,
    /// the true previous change may have been dropped. A reader detects that from the version of a put, but a deletion
    /// has no version.
    pub(crate) fn restore_previous_from(&mut self, previous_from: Option<u64>) {
        let (start, end) = (self.start().number, previous_from.unwrap_or(u64::MAX).min(self.end.number));
        for (_, logged) in (start..end).zip(&mut self.logged) {
            if logged.has(Logged::IS_DELETION) && logged.before().is_some_and(|before| before.number < start) {
                logged.0 |= Logged::BEFORE_IS_UNCERTAIN;
            }
        }
        self.release_previous(end);
    }

    /// Returns the number of the change that change `number` replaced, if known. See
    /// [`ChangeLog::restore_previous_from`].
    pub(crate) fn previous_of(&self, number: u64) -> Option<u64> {
        // The cast is exact: an offset in memory.
        let logged = self.logged.get(number.checked_sub(self.start().number)? as usize)?;
        (logged.previous() > 0 && !logged.has(Logged::BEFORE_IS_UNCERTAIN)).then_some(logged.previous())
    }

    /// Makes the changes before `end` release their previous changes that are still in the log. Without mvcc commands,
    /// they also release those that were evicted.
    fn release_previous(&mut self, end: u64) {
        let start = self.start().number;
        for number in self.previous_from..end {
            // The casts are exact: offsets in memory.
            let logged = &mut self.logged[(number - start) as usize];
            let Some(before) = logged.before().filter(|before| before.number >= start || !self.keeps_previous) else {
                continue;
            };
            logged.0 &= !Logged::KEEPS_BEFORE;
            match before.number.checked_sub(start) {
                Some(at) => self.logged[at as usize].0 |= Logged::IS_REPLACED,
                None => self.obsolete.push_back(before),
            }
        }
        self.previous_from = self.previous_from.max(end);
    }

    /// Evicts the oldest changes if the log is too large. Never evicts the last segment or a change from `keep_from`
    /// on: a watch that has read everything before a large slice of entries must be able to continue. A large revision
    /// stays until half of the log follows it. Otherwise, the next write could evict a range delete before any watch
    /// has read it.
    pub(crate) fn trim(&mut self, keep_from: u64) {
        self.release_unless_kept();
        if self.previous_from < keep_from {
            let middle = self.end.bytes_before.saturating_sub(self.bytes_max / 2 + self.extension.bytes());
            let older = self.segments.partition_point(|segment| segment.bytes_before <= middle);
            let newer_from = older.checked_sub(1).map_or(0, |last| self.segments[last].number);
            self.release_previous(newer_from.min(keep_from));
        }
        self.evict_beyond(self.bytes_max + self.extension.bytes(), keep_from);
    }

    /// Returns the log to its base size, until the next call to [`ChangeLog::retain_young`].
    pub(crate) fn release_extension(&mut self) {
        self.extension.clear();
    }

    /// Returns the position from which on the log has a 64th of its base size, or only its last segment.
    pub(crate) fn start_after_purge(&self) -> Segment {
        let bytes_before = self.end.bytes_before.saturating_sub(self.bytes_max / SEGMENTS);
        let at = self.segments.partition_point(|segment| segment.bytes_before < bytes_before);
        self.segments.get(at).or(self.segments.back()).copied().unwrap_or(self.end)
    }

    /// Takes one step of a purge, which evicts exactly the changes before `first`, and removes the items that the
    /// changes before the number `end` have replaced. `first` must be the first change of a revision or the end of the
    /// log, and must not be after `end`.
    ///
    /// Returns true once all of these are evicted or obsolete. Take the dropped changes after each step, and repeat the
    /// step until it returns true and [`ChangeLog::has_obsolete`] is false.
    pub(crate) fn purge_before(&mut self, first: Segment, end: u64) -> bool {
        let start = self.start();
        self.release_previous(end);
        let at = self.segments.partition_point(|segment| segment.number < first.number);
        if at > 0 && self.segments.get(at).is_none_or(|next| next.number != first.number) {
            self.segments.insert(at, first);
        }
        while let [Some(oldest), Some(next)] = [0, 1].map(|at| self.segments.get(at).copied())
            && next.number <= first.number
            && self.evicted.kept + self.evicted.replaced.len() < KEPT_PER_BATCH_MAX
        {
            self.evict_segment(oldest, next);
        }
        let is_evicted = start.number >= first.number;
        if is_evicted {
            // Watches read only the log, and recovery finds the replacing change there.
            for (_, logged) in (start.number..end).zip(&mut self.logged) {
                self.obsolete.extend(logged.before());
                logged.0 &= !Logged::KEEPS_BEFORE;
            }
        }
        self.is_removing = self.has_obsolete();
        is_evicted
    }

    /// Returns whether changes that are no longer needed wait to be dropped.
    pub(crate) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    fn evict_beyond(&mut self, bytes_max: u64, keep_from: u64) {
        // Evict changes faster than they are added, or the log would stay too large.
        let kept_max = (KEPT_PER_BATCH_MAX as u64).max(2 * (self.end.number - keep_from));
        while let [Some(first), Some(second)] = [0, 1].map(|at| self.segments.get(at).copied())
            && second.number <= keep_from
            && (self.evicted.kept as u64) < kept_max
            && self.end.bytes_before - first.bytes_before > bytes_max
            && (second.bytes_before - first.bytes_before < LARGE_SEGMENT_BYTES
                || self.end.bytes_before - second.bytes_before >= self.bytes_max / 2)
        {
            self.evict_segment(first, second);
        }
    }

    /// Evicts the first segment, which `second` follows.
    fn evict_segment(&mut self, first: Segment, second: Segment) {
        self.release_previous(second.number);
        self.evicted_bytes += second.bytes_before - first.bytes_before;
        for number in first.number..second.number {
            if let Some(logged) = self.logged.pop_front() {
                self.evict(number, logged);
            }
        }
        self.segments.pop_front();
    }

    fn evict(&mut self, number: u64, logged: Logged) {
        // Queue the previous item first. If a deletion were removed before the item that it deleted, a power failure in
        // between would bring the item back.
        self.obsolete.extend(logged.before());
        let change = Replaced { number, footprint: logged.footprint() };
        if logged.has(Logged::IS_REPLACED) {
            self.evicted.replaced.push(change);
        } else {
            self.evicted.kept += 1;
            self.obsolete.extend(logged.has(Logged::IS_DELETION).then_some(change));
        }
    }

    /// Returns the changes that the next batch drops. That batch adds `added` changes.
    pub(crate) fn take_dropped(&mut self, added: usize) -> Vec<Replaced> {
        let Evicted { kept, replaced: mut dropped } = std::mem::take(&mut self.evicted);
        dropped.extend(self.take_obsolete(added + kept));
        dropped
    }

    /// Returns the obsolete changes to drop now, in a batch that adds or keeps `added` changes.
    pub(in crate::state) fn take_obsolete(&mut self, added: usize) -> Vec<Replaced> {
        if !self.is_removing && self.evicted_bytes > self.bytes_max / 2 {
            (self.is_removing, self.evicted_bytes) = (true, 0);
        }
        if !self.is_removing {
            return Vec::new();
        }
        // Remove items faster than they are added, or the removal would never finish.
        let count = self.obsolete.len().min(KEPT_PER_BATCH_MAX.max(2 * added));
        let taken = self.obsolete.drain(..count).collect();
        self.is_removing = !self.obsolete.is_empty();
        taken
    }

    /// Returns the size of all changes ever made.
    pub(crate) fn end_bytes(&self) -> u64 {
        self.end.bytes_before
    }

    /// Returns the revision of the first segment that begins at this number or later.
    pub(crate) fn revision_from(&self, number: u64) -> Option<u64> {
        let at = self.segments.partition_point(|segment| segment.number < number);
        self.segments.get(at).map(|segment| segment.revision)
    }

    /// Returns the segment that contains the first change at or after this revision, or `None` if some of those changes
    /// were evicted.
    pub(crate) fn segment_of(&self, revision: u64) -> Option<Segment> {
        let after = self.segments.partition_point(|segment| segment.revision <= revision);
        self.segments.get(after.checked_sub(1)?).copied()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn of_changes(bytes_max: u64) -> ChangeLog {
        let mut log = ChangeLog::starting_at(Segment { number: 1, ..Segment::default() });
        log.limit(bytes_max);
        log
    }

    fn change(number: u64) -> Option<Replaced> {
        Some(Replaced { number, footprint: Footprint::of(b"k", 1 << 20) })
    }

    fn put(value_bytes: usize) -> Kind {
        Kind::Put(Footprint::of(b"k", value_bytes))
    }

    fn deletion() -> Kind {
        Kind::Deletion(Footprint::of(b"k", 0))
    }

    fn take_evicted(log: &mut ChangeLog) -> Evicted {
        std::mem::take(&mut log.evicted)
    }

    fn obsolete(log: &ChangeLog) -> Vec<u64> {
        log.obsolete.iter().map(|obsolete| obsolete.number).collect()
    }

    #[test]
    fn only_with_mvcc_commands_is_an_evicted_item_kept_until_its_successor_is_evicted_too() {
        for (has_mvcc, expected) in [(false, vec![1]), (true, vec![])] {
            let mut log = of_changes(250);
            if has_mvcc {
                log.keep_previous();
            }
            for number in 1..=6 {
                log.push(number, 100, put(1), change(1).filter(|_| number == 5));
                log.trim(number);
            }
            assert_eq!((log.start().number, obsolete(&log)), (5, expected));
        }
    }

    #[test]
    fn an_evicted_current_item_is_kept_and_becomes_obsolete_before_its_deletion() {
        let mut log = of_changes(250);
        // 1 and 2 write a key each, 3 replaces 2, and 5 deletes the key of 1.
        for (number, kind, replaced) in
            [(1, put(1 << 20), None), (2, put(1 << 20), None), (3, put(1), change(2)), (4, put(1), None)]
        {
            log.push(number, 100, kind, replaced);
            log.trim(number);
        }
        let Evicted { kept, replaced } = take_evicted(&mut log);
        assert_eq!((kept, replaced, obsolete(&log), log.start().number), (1, Vec::from_iter(change(2)), vec![], 3));
        log.push(5, 100, deletion(), change(1));
        for number in 6..8 {
            log.push(number, 100, put(1), None);
            log.trim(number);
        }
        assert_eq!((take_evicted(&mut log).kept, obsolete(&log)), (3, vec![1, 5]));
        assert_eq!((log.start().number, log.segment_of(5)), (6, None));
        assert_eq!(log.segment_of(6).unwrap().number, 6);
        log.limit(0);
        log.trim(7);
        assert_eq!(log.start().number, 7, "the last change must stay");
    }

    #[test]
    fn a_revision_that_is_larger_than_the_log_stays_until_half_of_the_log_follows_it() {
        let mut log = of_changes(100_000);
        (0..20).for_each(|_| log.push(1, 10_000, deletion(), None));
        for revision in 2..=6 {
            assert!(log.segment_of(1).is_some(), "before revision {revision}");
            let number = log.next_number();
            log.push(revision, 10_000, put(1), None);
            log.trim(number);
        }
        assert_eq!(log.start().revision, 2);
    }

    #[test]
    fn obsolete_items_are_removed_in_large_but_bounded_batches() {
        let mut log = of_changes(1_000_000);
        let mut removed = Vec::new();
        for number in 1..=60_000_u64 {
            // The replaced change was already evicted, since the log holds 10,000 changes.
            log.push(number, 100, put(1), number.checked_sub(12_000).filter(|before| *before > 0).and_then(change));
            log.trim(number);
            take_evicted(&mut log);
            removed.push(log.take_obsolete(1).len());
        }
        let batches: Vec<&usize> = removed.iter().filter(|count| **count > 0).collect();
        assert!(batches.len() < 100 && batches.iter().all(|count| **count <= KEPT_PER_BATCH_MAX), "{batches:?}");
        assert!(log.obsolete.len() < 10_000 && removed.iter().sum::<usize>() > 25_000);
    }

    #[test]
    fn a_log_that_became_too_large_shrinks_in_steps() {
        let mut log = of_changes(1 << 40);
        for number in 1..=30_000 {
            log.push(number, 100, put(1), None);
        }
        log.limit(100_000);
        let mut steps = 0;
        while log.start().number < 28_000 {
            // The tables are not written after each entry.
            (0..3).for_each(|_| log.trim(30_000));
            let kept = take_evicted(&mut log).kept;
            assert!((1..2 * KEPT_PER_BATCH_MAX).contains(&kept), "{kept}");
            steps += 1;
        }
        assert!(steps > 5);
    }
}
