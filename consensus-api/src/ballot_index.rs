//! The ballot of every entry in the log, held in memory as ranges.

use serde::{Deserialize, Serialize};

use crate::entries::Entries;
use crate::ids::{Ballot, LogId, LogIndex};

/// Maps indexes to ballots. Stores maximal ranges of equal ballots.
///
/// ```text
///   index   1  2  3  4  5  6  7  8  9
///   ballot  1  1  1  4  4  ·  ·  6  6     ranges: 1–3 at 1, 4–5 at 4, 8–9 at 6
/// ```
///
/// A leader's entries share its ballot, so a log of millions of entries has a handful of ranges. Raft looks up terms
/// here and backs off by whole terms; Multi-Paxos looks up which slots it has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BallotIndex {
    // In order. Ranges do not overlap, and adjacent ranges differ in ballot.
    ranges: Vec<BallotRange>,
}

/// Consecutive entries with the same ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BallotRange {
    /// The first index of the range.
    pub first: LogIndex,
    /// The last index of the range, inclusive.
    pub last: LogIndex,
    /// The ballot of every entry in the range.
    pub ballot: Ballot,
}

impl BallotIndex {
    /// Returns the position of the first range that ends at or after `index`. Tries the last range first: most lookups
    /// are for recent entries.
    #[inline]
    fn position(&self, index: LogIndex) -> usize {
        match self.ranges.last() {
            Some(last) if index > last.last => self.ranges.len(),
            Some(last) if index >= last.first => self.ranges.len() - 1,
            _ => self.ranges.partition_point(|range| range.last < index),
        }
    }

    /// Returns the ballot of the entry at `index`, if there is one.
    #[inline]
    pub fn get(&self, index: LogIndex) -> Option<Ballot> {
        self.range_at(index).map(|range| range.ballot)
    }

    /// Returns the range that contains `index`.
    #[inline]
    pub fn range_at(&self, index: LogIndex) -> Option<BallotRange> {
        self.ranges.get(self.position(index)).filter(|range| range.first <= index).copied()
    }

    /// Returns the ranges that end at or after `from`, in order. The first range is clipped to `from`.
    pub fn iter_from(&self, from: LogIndex) -> impl DoubleEndedIterator<Item = BallotRange> + '_ {
        let ranges = self.ranges[self.position(from)..].iter();
        ranges.map(move |range| BallotRange { first: range.first.max(from), ..*range })
    }

    /// Returns the first index that holds an entry.
    pub fn first(&self) -> Option<LogIndex> {
        self.ranges.first().map(|range| range.first)
    }

    /// Returns the last index that holds an entry.
    pub fn last(&self) -> Option<LogIndex> {
        self.last_range().map(|range| range.last)
    }

    /// Returns the range with the highest indexes, or `None` if there are no entries.
    #[inline]
    pub fn last_range(&self) -> Option<&BallotRange> {
        self.ranges.last()
    }

    /// Returns the first index at or after `from` that holds no entry.
    pub fn first_hole(&self, from: LogIndex) -> LogIndex {
        let mut hole = from;
        for range in self.iter_from(from) {
            if range.first > hole {
                break;
            }
            hole = range.last.next();
        }
        hole
    }

    /// Returns whether a Raft log's entries after `snapshot` follow an entry other than the snapshot's last entry.
    ///
    /// If the log still has its own entry at that index, comparing the two terms is enough. After a trim the entry is
    /// gone, and a decreasing term reveals the conflict: if the snapshot ends in 19 at term 3 and the log continues
    /// with 20 at term 2, the log's 19 was a different entry.
    pub fn conflicts_with(&self, snapshot: LogId) -> bool {
        match self.get(snapshot.index) {
            Some(own) => own.round != snapshot.ballot.round,
            None => self.get(snapshot.index.next()).is_some_and(|next| next.round < snapshot.ballot.round),
        }
    }

    /// Adds an entry or replaces the entry at `index`.
    #[inline]
    pub fn set(&mut self, index: LogIndex, ballot: Ballot) {
        if let Some(last) = self.ranges.last_mut()
            && last.ballot == ballot
            && last.last.next() == index
        {
            last.last = index;
        } else {
            self.set_anywhere(index, ballot);
        }
    }

    fn set_anywhere(&mut self, index: LogIndex, ballot: Ballot) {
        if self.get(index) != Some(ballot) {
            self.clear(index);
            self.insert(index, ballot);
        }
    }

    /// Adds the entries `first..=last`, replacing any existing entries at their indexes.
    #[inline]
    pub fn set_range(&mut self, first: LogIndex, last: LogIndex, ballot: Ballot) {
        self.set(first, ballot);
        match self.ranges.last_mut().filter(|range| range.last == first) {
            Some(range) => range.last = last,
            None => (first.0 + 1..=last.0).for_each(|index| self.set(LogIndex(index), ballot)),
        }
    }

    /// Adds entries, replacing any existing entries at their indexes.
    pub fn set_all(&mut self, entries: &Entries) {
        entries.ranges().for_each(|(entry, last)| self.set_range(entry.index, last, entry.ballot));
    }

    /// Adds an entry at an index that holds none.
    fn insert(&mut self, index: LogIndex, ballot: Ballot) {
        let at = self.position(index);
        let follows = at > 0 && self.ranges[at - 1].ballot == ballot && self.ranges[at - 1].last.next() == index;
        let precedes = self.ranges.get(at).is_some_and(|range| range.ballot == ballot && range.first == index.next());
        match (follows, precedes) {
            (true, true) => self.ranges[at - 1].last = self.ranges.remove(at).last,
            (true, false) => self.ranges[at - 1].last = index,
            (false, true) => self.ranges[at].first = index,
            (false, false) => self.ranges.insert(at, BallotRange { first: index, last: index, ballot }),
        }
    }

    /// Removes the entry at `index`.
    fn clear(&mut self, index: LogIndex) {
        let at = self.position(index);
        let Some(range) = self.ranges.get(at).copied().filter(|range| range.first <= index) else { return };
        let before = BallotRange { last: index.previous(), ..range };
        let after = BallotRange { first: index.next(), ..range };
        self.ranges.splice(at..=at, [before, after].into_iter().filter(|range| range.first <= range.last));
    }

    /// Removes every entry from `index` on.
    pub fn remove_from(&mut self, index: LogIndex) {
        self.ranges.truncate(self.position(index) + 1);
        if let Some(last) = self.ranges.pop_if(|last| last.last >= index)
            && last.first < index
        {
            self.ranges.push(BallotRange { last: index.previous(), ..last });
        }
    }

    /// Removes every entry up to and including `index`.
    pub fn trim(&mut self, index: LogIndex) {
        self.ranges.drain(..self.position(index.next()));
        if let Some(first) = self.ranges.first_mut() {
            first.first = first.first.max(index.next());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::ids::NodeId;

    #[derive(Clone, Debug)]
    enum Step {
        Set(u64, u64),
        RemoveFrom(u64),
        Trim(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (1_u64..24, 1_u64..4).prop_map(|(index, round)| Step::Set(index, round)),
            1 => (1_u64..24).prop_map(Step::RemoveFrom),
            1 => (1_u64..24).prop_map(Step::Trim),
        ]
    }

    proptest! {
        #[test]
        fn the_ranges_agree_with_a_plain_map(steps in prop::collection::vec(step(), 0..60)) {
            let mut ballots = BallotIndex::default();
            let mut plain = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Set(index, round) => {
                        ballots.set(LogIndex(index), Ballot::new(round, NodeId(1)));
                        plain.insert(index, round);
                    }
                    Step::RemoveFrom(index) => {
                        ballots.remove_from(LogIndex(index));
                        plain.retain(|at, _| *at < index);
                    }
                    Step::Trim(index) => {
                        ballots.trim(LogIndex(index));
                        plain.retain(|at, _| *at > index);
                    }
                }
                for index in 0..26 {
                    let ballot = ballots.get(LogIndex(index)).map(|ballot| ballot.round);
                    prop_assert_eq!(ballot, plain.get(&index).copied());
                }
                prop_assert_eq!(ballots.first().map(|index| index.0), plain.keys().next().copied());
                prop_assert_eq!(ballots.last().map(|index| index.0), plain.keys().next_back().copied());
                let hole = (3..).find(|index| !plain.contains_key(index));
                prop_assert_eq!(Some(ballots.first_hole(LogIndex(3)).0), hole);
                let listed: Vec<BallotRange> = ballots.iter_from(LogIndex(0)).collect();
                for pair in listed.windows(2) {
                    prop_assert!(pair[0].last < pair[1].first);
                    prop_assert!(pair[0].last.next() < pair[1].first || pair[0].ballot != pair[1].ballot);
                }
            }
        }
    }
}
