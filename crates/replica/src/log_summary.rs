//! Tells every member which entries the other members have stored, for monitoring. No decision depends on it.
//!
//! Once a second, each replica sends a [`LogSummary`] to all members. A summary has a bounded size and no payloads, and
//! comes from the ballots that the writer keeps in memory. So it needs no disk, and reading the summaries needs no
//! peer. The engine's task never waits for a lock here: it skips a summary instead, because the next one replaces it.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Ballot, BallotRange, EngineName, EngineSet, LogIndex, Membership, MonoTime, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::holes::StoredIndexes;

/// The maximum number of ranges that a [`LogSummary`] lists.
const RANGES_MAX: usize = 32;

/// The ballots of the newest part of a node's durable log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    /// The last trimmed index.
    pub base_index: LogIndex,
    /// The first index that `ranges` describes. It follows `base_index`, unless the log has more than 32 ranges.
    pub listed_from: LogIndex,
    /// The highest index that the node knows to be committed. It exceeds the last range if the node's disk lags.
    pub commit_index: LogIndex,
    /// The last 32 ranges, in order. From `listed_from` on, an index that precedes a range and is in none is a hole.
    pub ranges: Vec<SummaryRange>,
}

/// Consecutive entries with the same ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryRange {
    /// The first index of the range.
    pub first: LogIndex,
    /// The last index of the range, inclusive.
    pub last: LogIndex,
    /// The ballot of every entry in the range.
    pub ballot: Ballot,
    /// The engine that ran in the ballot's era.
    pub engine: EngineName,
}

/// The last known summary of a node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedLog {
    /// The summary, as the node sent it.
    pub summary: LogSummary,
    /// The time since the summary arrived. It is zero for this node's log.
    pub age: Duration,
}

impl LogSummary {
    /// Summarises a log. The work does not depend on the number or the size of the entries.
    pub(crate) fn of(stored: &StoredIndexes, commit_index: LogIndex, engines: EngineSet) -> LogSummary {
        let base_index = stored.base();
        let with_engine = |BallotRange { first, last, ballot }: BallotRange| {
            let engine = engines.in_era(ballot.era()).name;
            SummaryRange { first, last, ballot, engine }
        };
        let mut newest = stored.ranges().rev();
        let mut ranges: Vec<SummaryRange> = newest.by_ref().take(RANGES_MAX).map(with_engine).collect();
        ranges.reverse();
        let listed_from = newest.next().map_or(base_index, |omitted| omitted.last).next();
        LogSummary { base_index, listed_from, commit_index, ranges }
    }
}

/// The last summary of each peer, with the time of its arrival.
#[derive(Debug, Default)]
pub(crate) struct PeerLogs(Mutex<BTreeMap<NodeId, (LogSummary, MonoTime)>>);

impl PeerLogs {
    /// Keeps a member's summary, and forgets the summaries of nodes that are not members. Ignores the summary if it is
    /// too long, or if another thread is reading.
    pub(crate) fn add(&self, peer: NodeId, summary: LogSummary, membership: &Membership, now: MonoTime) {
        if summary.ranges.len() <= RANGES_MAX
            && let Some(mut logs) = self.0.try_lock()
        {
            logs.insert(peer, (summary, now));
            logs.retain(|node, _| membership.members.contains_key(node));
        }
    }

    pub(crate) fn read(&self, now: MonoTime) -> BTreeMap<NodeId, ReportedLog> {
        let logs = self.0.lock().clone();
        logs.into_iter().map(|(peer, (summary, at))| (peer, ReportedLog { summary, age: now.since(at) })).collect()
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{BallotIndex, Member, StoreId};

    use consensus_api::{EngineInfo, Era};

    use super::*;

    /// Summarises a log whose entries are given as an index and a round.
    fn summarise(base: u64, entries: impl IntoIterator<Item = (u64, u64)>) -> LogSummary {
        let mut ballots = BallotIndex::default();
        entries.into_iter().for_each(|(index, round)| ballots.set(LogIndex(index), Ballot::new(round, NodeId(1))));
        let engines = EngineSet::new(const { &[EngineInfo::new("first"), EngineInfo::new("second")] });
        LogSummary::of(&StoredIndexes::new(LogIndex(base), ballots), LogIndex(base), engines)
    }

    fn voters(ids: [u64; 2]) -> Membership {
        let member = |id: u64| (NodeId(id), Member { address: id.to_string(), store: StoreId(id.into()), priority: 0 });
        Membership::of_voters(ids.map(member))
    }

    #[test]
    fn a_summary_starts_after_the_base_and_names_the_engine_of_each_range() {
        let switched = Era::FIRST.next(1).first_ballot().round + 1;
        let summary = summarise(2, [(2, 1), (3, 1), (4, 1), (5, switched), (8, switched)]);
        let ranges: Vec<_> = summary.ranges.iter().map(|it| (it.first.0, it.last.0, it.engine.as_str())).collect();
        assert_eq!(ranges, [(3, 4, "first"), (5, 5, "second"), (8, 8, "second")]);
        assert_eq!((summary.base_index, summary.listed_from), (LogIndex(2), LogIndex(3)));
    }

    #[test]
    fn a_summary_lists_only_the_newest_ranges_and_says_where_they_begin() {
        let summary = summarise(0, (1..=100).map(|number| (2 * number, 1)));
        assert_eq!((summary.ranges.len(), summary.ranges[0].first), (RANGES_MAX, LogIndex(138)));
        assert_eq!(summary.listed_from, LogIndex(137));
    }

    #[test]
    fn a_summary_ages_until_its_sender_is_removed() {
        let (logs, at) = (PeerLogs::default(), MonoTime::from_micros);
        logs.add(NodeId(2), summarise(7, []), &voters([1, 2]), at(10));
        let expected = ReportedLog { summary: summarise(7, []), age: Duration::from_micros(20) };
        assert_eq!(logs.read(at(30)), BTreeMap::from([(NodeId(2), expected)]));
        logs.add(NodeId(3), summarise(8, []), &voters([1, 3]), at(40));
        assert_eq!(logs.read(at(50)).into_keys().collect::<Vec<_>>(), [NodeId(3)]);
    }

    #[test]
    fn adding_a_summary_does_not_wait_for_a_reader() {
        let logs = PeerLogs::default();
        let reader = logs.0.lock();
        logs.add(NodeId(2), summarise(7, []), &voters([1, 2]), MonoTime::default());
        assert!(reader.is_empty());
    }
}
