//! Finds the holes in the durable log, for any engine. A hole is a range of missing entries below the last entry.
//!
//! A running node also replaces entries that a later leader has overruled. Such entries are not counted here, because
//! the node never applies them: they only hold its commit index back.

use consensus_api::{BallotIndex, BallotRange, LogIndex, Write};

/// The maximum number of ranges that [`Holes`] lists.
const RANGES_MAX: usize = 64;

/// The ranges of missing entries between the base and the last entry of the durable log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holes {
    /// The first and the last index of each of the first 64 holes.
    pub ranges: Vec<(LogIndex, LogIndex)>,
    /// The number of missing entries in all holes, including unlisted holes.
    pub entries: u64,
}

/// The indexes of the log that hold an entry.
#[derive(Debug, Default)]
pub(crate) struct StoredIndexes {
    base: LogIndex,
    ballots: BallotIndex,
}

impl StoredIndexes {
    pub(crate) fn new(base: LogIndex, ballots: BallotIndex) -> StoredIndexes {
        StoredIndexes { base, ballots }
    }

    pub(crate) fn write(&mut self, writes: &[Write]) {
        for write in writes {
            if let Some(from) = write.remove_from {
                self.ballots.remove_from(from);
            }
            self.ballots.set_all(&write.entries);
        }
    }

    pub(crate) fn trim(&mut self, base: LogIndex) {
        self.base = self.base.max(base);
        self.ballots.trim(base);
    }

    /// Returns the last trimmed index.
    pub(crate) fn base(&self) -> LogIndex {
        self.base
    }

    /// Returns the ranges of entries after the base, in order.
    pub(crate) fn ranges(&self) -> impl DoubleEndedIterator<Item = BallotRange> + '_ {
        self.ballots.iter_from(self.base.next())
    }

    pub(crate) fn holes(&self) -> Holes {
        let (mut holes, mut next) = (Holes::default(), self.base.next());
        for range in self.ballots.iter_from(next) {
            if next < range.first && holes.ranges.len() < RANGES_MAX {
                holes.ranges.push((next, range.first.previous()));
            }
            holes.entries += range.first.0 - next.0;
            next = range.last.next();
        }
        holes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use consensus_api::{Ballot, Entry, LogTime, Payload};

    use super::*;

    fn write(indexes: impl IntoIterator<Item = u64>) -> Write {
        let (ballot, log_time) = (Ballot::ZERO, LogTime::default());
        let entry = |index| Arc::new(Entry { index: LogIndex(index), ballot, log_time, payload: Payload::Noop });
        Write { entries: indexes.into_iter().map(entry).collect(), ..Write::default() }
    }

    #[test]
    fn a_hole_ends_when_it_is_filled_trimmed_or_removed() {
        let mut stored = StoredIndexes::default();
        stored.write(&[write([3, 4, 6]), write([10])]);
        let ranges = [(1, 2), (5, 5), (7, 9)].map(|(first, last)| (LogIndex(first), LogIndex(last)));
        assert_eq!(stored.holes(), Holes { ranges: ranges.to_vec(), entries: 6 });
        stored.trim(LogIndex(2));
        assert_eq!(stored.holes().ranges, ranges[1..]);
        stored.write(&[write([5])]);
        assert_eq!(stored.holes().ranges, ranges[2..]);
        stored.write(&[Write { remove_from: Some(LogIndex(8)), ..Write::default() }]);
        assert_eq!(stored.holes(), Holes::default());
    }

    #[test]
    fn all_holes_are_counted_and_the_first_ones_are_listed() {
        let mut stored = StoredIndexes::default();
        stored.write(&[write((1..=100).map(|number| 2 * number))]);
        assert_eq!((stored.holes().ranges.len(), stored.holes().entries), (RANGES_MAX, 100));
    }
}
