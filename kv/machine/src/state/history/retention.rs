//! Decides how far the [change log](super::change_log) grows beyond its base size, so that it keeps young changes.
//!
//! ```text
//!   change log   │ half of the base size │ half of the base size + extension │
//!                                        └ from here on, the changes are young and have their previous items
//! ```
//!
//! Changes have no timestamp. Instead, a few marks record how long the log was at some log time. The marks are not
//! stored: after a restart or an installed snapshot, all changes count as new. The log time is never ahead of real time
//! either, so both only keep changes longer.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::LogTime;

/// The number of marks within one [`HistoryRetention::age`].
const MARKS: u64 = 64;
/// The extension shrinks by at most this many bytes for each byte of new changes. A compaction may release gigabytes,
/// and the state machine waits while they are evicted.
const SHRINK_FACTOR: u64 = 16;

/// How long a node keeps changes beyond the [base size](crate::KvMachine::limit_change_log) of its change log. The
/// default keeps no such changes. The setting is local to the node, and affects no reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryRetention {
    /// Changes stay for at least this long, unless they are compacted or a limit is reached.
    pub age: Duration,
    /// The size of the change log in bytes, beyond which young changes are evicted too.
    pub bytes_max: u64,
    /// The memory for the metadata of the changes in bytes, beyond which young changes are evicted too.
    pub memory_bytes_max: usize,
    /// Whether the age applies only once the cluster has executed an mvcc command.
    pub needs_mvcc: bool,
}

/// The extent of a node's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryUsage {
    /// The oldest revision from which a new watch can start, or zero before the first change.
    pub oldest_revision: u64,
    /// The size of the changes in the change log, in bytes.
    pub bytes: u64,
    /// The memory that the metadata of these changes uses, in bytes.
    pub memory_bytes: u64,
}

/// Records that the first `end_bytes` of all changes were made by `time`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    time: LogTime,
    end_bytes: u64,
}

/// The bytes that the change log keeps in addition to its base size.
#[derive(Debug, Default)]
pub(in crate::state) struct Extension {
    /// The marks that are younger than the age, oldest first.
    marks: VecDeque<Mark>,
    /// The size of all changes that are known to be older than the age.
    old_bytes: u64,
    bytes: u64,
    /// The size of all changes at the last call to [`Extension::resize`].
    resized_at_bytes: u64,
}

impl Extension {
    pub(in crate::state) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::state) fn clear(&mut self) {
        self.bytes = 0;
    }

    /// Records that all changes have the size `end_bytes` now. Returns the size of the changes older than `age`.
    pub(in crate::state) fn advance(&mut self, now: LogTime, end_bytes: u64, age: Duration) -> u64 {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let elapsed_ms = |mark: &Mark| now.millis.saturating_sub(mark.time.millis);
        if self.marks.back().is_none_or(|last| elapsed_ms(last) > age_ms / MARKS) {
            self.marks.push_back(Mark { time: now, end_bytes });
        }
        while let Some(oldest) = self.marks.front().copied()
            && elapsed_ms(&oldest) > age_ms
        {
            self.old_bytes = oldest.end_bytes;
            self.marks.pop_front();
        }
        self.old_bytes
    }

    /// Grows to `wanted_bytes` at once, or shrinks towards it. The extension never exceeds `bytes_max`.
    pub(in crate::state) fn resize(&mut self, wanted_bytes: u64, bytes_max: u64, end_bytes: u64) {
        let step_bytes = SHRINK_FACTOR.saturating_mul(end_bytes - self.resized_at_bytes);
        self.bytes = wanted_bytes.max(self.bytes.saturating_sub(step_bytes)).min(bytes_max);
        self.resized_at_bytes = end_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_marks_find_the_old_changes_and_never_include_a_young_change() {
        let mut extension = Extension::default();
        for millis in 0..10_000_u64 {
            let old_bytes = extension.advance(LogTime { millis }, millis, Duration::from_millis(640));
            assert!((millis.saturating_sub(660)..=millis.saturating_sub(640)).contains(&old_bytes), "{millis}");
            assert!(extension.marks.len() as u64 <= MARKS + 1);
        }
    }

    #[test]
    fn the_extension_grows_at_once_and_shrinks_with_new_changes() {
        let mut extension = Extension::default();
        extension.resize(5000, 1000, 0);
        assert_eq!(extension.bytes(), 1000);
        extension.resize(0, 1000, 10);
        assert_eq!(extension.bytes(), 1000 - 10 * SHRINK_FACTOR);
    }
}
