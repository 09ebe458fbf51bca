//! Linearizable reads without a leader (Charapko, Ailijiang & Demirbas, "Linearizable Quorum Reads in Paxos",
//! HotStorage 2019). Any node asks the voters where their logs end, waits until that index is committed, and reads.
//!
//! ```text
//!   reads ──▶ queued ──▶ querying: one round for all ──query──▶ voters: where does your log end?
//!                           │◀────────────────reports─── 12 · 9 · 10
//!                           ▼
//!                        indexed: the least v such that an election quorum for v+1 reports "v or less"
//!                           │
//!                           └──committed through v──▶ ReadState
//! ```
//!
//! If v+1 was committed before the round began, a write quorum holds it. That quorum shares a voter with the election
//! quorum, and this voter reports v+1 or more. So v covers every entry that was committed before the read arrived. Each
//! protocol must say what a voter reports and which configuration counts for an index ([`LogView`]); the file
//! `quorum_reads.rs` of each engine has that part of the proof.
//!
//! An entry that is reported but not committed delays the read. A voter outside the first quorum may report a lower
//! index, and so may a later round. The lowest read index counts, because every report was made after the read had
//! arrived. The query is therefore repeated while reads wait.
//!
//! Reads wait for the round in flight, but rounds to a distant quorum [overlap](crate::reads). A report counts only in its
//! own round. It may precede the reads of a later round, and so miss a write that they must see.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId, ReadState, WriteQuorum};

use crate::reads::{OPEN_ROUNDS_MAX, OverlapTimer};

/// The reading node's view of the log.
pub trait LogView {
    /// Returns the node's commit index.
    fn commit(&self) -> LogIndex;

    /// Returns the size of the cluster's write quorums.
    fn write_quorum(&self) -> WriteQuorum;

    /// Returns the configuration whose reports count for an index above the commit index, or `None` if it is not known
    /// yet.
    fn config_at(&self, index: LogIndex) -> Option<&Membership>;
}

/// A node's batches of quorum reads. [`Limits::reads_max`](consensus_api::Limits::reads_max) bounds their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct QuorumReads {
    round: u64,
    // The version of the configuration under which the reports were collected.
    config_version: u64,
    // When the current round's query was last sent; `None` if there is no current round.
    sent_at: Option<MonoTime>,
    overlap: OverlapTimer,
    // The reports of the current round.
    reports: Reports,
    // The earlier rounds that have no quorum yet, oldest first.
    earlier: VecDeque<EarlierRound>,
    // The commit index of each node that has reported.
    commits: BTreeMap<NodeId, LogIndex>,
    // The batches that wait for the next round.
    queued: Vec<u64>,
    // The batches that wait for the reports of the current round.
    querying: Vec<u64>,
    // The batches that wait until their read index is committed. The indexes never decrease.
    indexed: VecDeque<(LogIndex, u64)>,
}

type Reports = BTreeMap<NodeId, LogIndex>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct EarlierRound {
    round: u64,
    reports: Reports,
    batches: Vec<u64>,
}

impl QuorumReads {
    /// Adds a batch, which waits for the next round.
    pub fn push(&mut self, context: u64) {
        self.queued.push(context);
    }

    /// Returns whether no batch is waiting.
    pub fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.querying.is_empty() && self.indexed.is_empty()
    }

    /// Returns the latest round.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Returns whether reports of this round may be recorded. Reports that an earlier boot has requested may not.
    pub fn awaits(&self, round: u64) -> bool {
        round == self.round || self.earlier.iter().any(|earlier| earlier.round == round)
    }

    /// Returns the highest report of the current round, if the round has no read index yet.
    pub fn highest_open_report(&self, view: &impl LogView) -> Option<LogIndex> {
        self.reports.values().copied().max().filter(|_| self.read_index(view).is_none())
    }

    /// Returns the round whose query is to be sent now to all voters. `own` is this node's report, if it is a voter.
    ///
    /// A repeated query also goes to the voters that have reported. The round may depend on a configuration that this
    /// node must learn first, and only a new report shows that a voter has committed more entries.
    pub fn next_query(
        &mut self,
        view: &impl LogView,
        (now, repeat_after): (MonoTime, Duration),
        own: Option<(NodeId, LogIndex)>,
    ) -> Option<u64> {
        self.apply_reports(view);
        let is_open = self.sent_at.is_some() && self.read_index(view).is_none();
        if self.sent_at.is_some() && !is_open {
            self.overlap.record_quorum(now);
        }
        self.start_or_repeat((now, repeat_after), own, is_open).then_some(self.round)
    }

    /// Starts the next round if reads need it, unless they should wait for the quorum of a current round that is `open`.
    /// Returns whether to send a query, either for the new round or as a retry.
    fn start_or_repeat(
        &mut self,
        (now, repeat_after): (MonoTime, Duration),
        own: Option<(NodeId, LogIndex)>,
        open: bool,
    ) -> bool {
        let is_late = now >= self.repeat_deadline(repeat_after);
        let overlaps = open && now >= self.overlap_deadline();
        if overlaps {
            let (reports, batches) = (std::mem::take(&mut self.reports), std::mem::take(&mut self.querying));
            self.earlier.push_back(EarlierRound { round: self.round, reports, batches });
        }
        if overlaps || !open && (!self.queued.is_empty() || !self.indexed.is_empty() && is_late) {
            assert!(self.querying.is_empty(), "round {} was answered by a quorum and not counted", self.round);
            self.overlap.start_round(now);
            self.round += 1;
            self.querying = std::mem::take(&mut self.queued);
            self.reports = own.into_iter().collect();
        } else if !(open && is_late) {
            return false;
        } else if let Some((node, last)) = own {
            // This node may have become a voter since the round began.
            self.reports.entry(node).or_insert(last);
        }
        self.sent_at = Some(now);
        true
    }

    /// Records that the node holds no committed entry above `last`, in reply to `round`. The node's lowest
    /// report counts; otherwise a steady flow of writes could keep the round open.
    ///
    /// `configs` are the configurations that may be in effect. The report is ignored unless they name exactly one disk
    /// for the node. Otherwise the connection may lead to a new disk, whose report must not count for the old disk.
    /// Returns whether the report counts.
    ///
    /// # Panics
    /// Unless the reads [await](Self::awaits) the round.
    pub fn record_report<'a>(
        &mut self,
        (node, round): (NodeId, u64),
        last: LogIndex,
        configs: impl IntoIterator<Item = &'a Membership>,
    ) -> bool {
        let mut stores = configs.into_iter().filter_map(|members| Some(members.members.get(&node)?.store));
        let has_one_disk = stores.next().is_some_and(|first| stores.all(|store| store == first));
        if has_one_disk {
            let report = self.reports_of(round).entry(node).or_insert(last);
            *report = last.min(*report);
        }
        has_one_disk
    }

    fn reports_of(&mut self, round: u64) -> &mut Reports {
        let Some(earlier) = self.earlier.iter_mut().find(|earlier| earlier.round == round) else {
            assert_eq!(round, self.round, "a report of a round that has ended");
            return &mut self.reports;
        };
        &mut earlier.reports
    }

    /// Records a node's commit index, for [`catch_up_source`](Self::catch_up_source).
    pub fn record_commit(&mut self, node: NodeId, commit: LogIndex) {
        self.commits.insert(node, commit);
    }

    /// Discards the commit indexes. Call this when no node has supplied the missing entries: the next attempt then
    /// waits for a new report, instead of following the last refusal at once.
    pub fn forget_commits(&mut self) {
        self.commits.clear();
    }

    /// Discards the report of a node that has rejoined with a new disk.
    pub fn forget(&mut self, node: NodeId) {
        self.reports.remove(&node);
        self.earlier.iter_mut().for_each(|earlier| earlier.reports.retain(|it, _| *it != node));
        self.commits.remove(&node);
    }

    /// Records the latest committed configuration; call this before each [`next_query`](Self::next_query). If the
    /// configuration has changed, all reports and read indexes are discarded, and every batch waits for a new round.
    pub fn observe_config(&mut self, committed: &Membership) {
        if committed.version == self.config_version {
            return;
        }
        let indexed = self.indexed.drain(..).map(|(_, context)| context);
        let earlier = self.earlier.drain(..).flat_map(|earlier| earlier.batches);
        let queued = indexed.chain(earlier).chain(self.querying.drain(..)).chain(self.queued.drain(..)).collect();
        let (round, overlap) = (self.round, self.overlap);
        *self = QuorumReads { round, overlap, config_version: committed.version, queued, ..QuorumReads::default() };
    }

    /// Returns the node from which to fetch the committed entries after `commit`, and its commit index. Picks `avoided`
    /// only if no other node is ahead.
    pub fn catch_up_source(&self, commit: LogIndex, avoided: Option<NodeId>) -> Option<(NodeId, LogIndex)> {
        let ahead = self.commits.iter().filter(|(_, known)| **known > commit);
        let best = ahead.max_by_key(|(node, known)| (Some(**node) != avoided, **known, **node));
        best.map(|(node, known)| (*node, *known))
    }

    /// Gives the read index of each round that has a quorum to the reads that arrived before that round.
    ///
    /// Rounds without a new report count too, because a lagging node may have learned the configuration that they lacked.
    /// Under steady writes, that node would otherwise have to catch up with the latest round, which keeps being replaced.
    fn apply_reports(&mut self, view: &impl LogView) {
        let read_index_of = |(at, earlier): (usize, &EarlierRound)| Some((at, lowest_index(&earlier.reports, view)?));
        while let Some((at, read_index)) = self.earlier.iter().enumerate().find_map(read_index_of) {
            self.end_earlier_rounds(at + 1, read_index);
        }
        let Some(read_index) = self.read_index(view) else { return };
        self.end_earlier_rounds(self.earlier.len(), read_index);
        self.indexed.extend(self.querying.drain(..).map(|context| (read_index, context)));
    }

    /// Gives a read index to the batches of the `count` oldest rounds, and to the earlier batches that have a higher index.
    fn end_earlier_rounds(&mut self, count: usize, read_index: LogIndex) {
        for (index, _) in self.indexed.iter_mut().rev().take_while(|(index, _)| *index > read_index) {
            *index = read_index;
        }
        let batches = self.earlier.drain(..count).flat_map(|earlier| earlier.batches);
        self.indexed.extend(batches.map(|context| (read_index, context)));
    }

    /// Returns the lowest index, from the commit index on, for which an election quorum of the next index has reported
    /// at most that index in the current round.
    pub fn read_index(&self, view: &impl LogView) -> Option<LogIndex> {
        lowest_index(&self.reports, view)
    }

    /// Removes and returns the batches whose read index is committed.
    pub fn take_ready(&mut self, view: &impl LogView) -> impl Iterator<Item = ReadState> {
        // A node that is a quorum by itself has all reports as soon as a round starts.
        self.apply_reports(view);
        let ready = self.indexed.partition_point(|(index, _)| *index <= view.commit());
        self.indexed.drain(..ready).map(|(index, context)| ReadState { context, index })
    }

    /// Returns the highest index above `commit` that a read waits for, or zero if there is none.
    pub fn awaited(&self, commit: LogIndex) -> LogIndex {
        let highest = self.indexed.back().map(|(index, _)| *index);
        highest.filter(|index| *index > commit).unwrap_or_default()
    }

    /// Returns when to repeat the query, or to start an overlapping round.
    pub fn deadline(&self, repeat_after: Duration) -> MonoTime {
        self.repeat_deadline(repeat_after).min(self.overlap_deadline())
    }

    /// This deadline also applies if all reads are queued: the reads of the current round may have been served already,
    /// and its queries lost.
    fn repeat_deadline(&self, repeat_after: Duration) -> MonoTime {
        if self.is_idle() { MonoTime::NEVER } else { self.sent_at.unwrap_or_default() + repeat_after }
    }

    /// Returns when queued reads start a round although the current round has no quorum, or [`MonoTime::NEVER`].
    pub fn overlap_deadline(&self) -> MonoTime {
        let is_wanted = !self.queued.is_empty() && self.earlier.len() + 1 < OPEN_ROUNDS_MAX;
        if is_wanted { self.overlap.deadline() } else { MonoTime::NEVER }
    }
}

fn lowest_index(reports: &Reports, view: &impl LogView) -> Option<LogIndex> {
    let mut candidates: Vec<LogIndex> = reports.values().map(|report| view.commit().max(*report)).collect();
    candidates.sort_unstable();
    let within = |node: NodeId, limit: LogIndex| reports.get(&node).is_some_and(|report| *report <= limit);
    candidates.into_iter().find(|limit| {
        let members = view.config_at(limit.next());
        members.is_some_and(|members| {
            members.quorums().for_elections(view.write_quorum()).reached(|node| within(node, *limit))
        })
    })
}

#[cfg(test)]
mod tests {
    use consensus_api::{Member, StoreId};

    use super::*;
    use crate::reads::OVERLAP_AFTER;

    struct View<'a> {
        commit: LogIndex,
        members: &'a Membership,
    }

    impl LogView for View<'_> {
        fn commit(&self) -> LogIndex {
            self.commit
        }

        fn write_quorum(&self) -> WriteQuorum {
            WriteQuorum::Majority
        }

        fn config_at(&self, _: LogIndex) -> Option<&Membership> {
            Some(self.members)
        }
    }

    fn voters(ids: &[u64]) -> Membership {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        Membership::of_voters(ids.iter().map(|id| (NodeId(*id), member.clone())))
    }

    fn view_of(members: &Membership) -> View<'_> {
        View { commit: LogIndex::ZERO, members }
    }

    fn next_query(reads: &mut QuorumReads, own: u64, open: bool) -> bool {
        reads.start_or_repeat((MonoTime::default(), Duration::from_millis(1)), Some((NodeId(1), LogIndex(own))), open)
    }

    #[test]
    fn a_later_report_may_lower_a_read_index_but_never_raises_it() {
        let voters = voters(&[1, 2, 3]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(next_query(&mut reads, 10, false));
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.querying, [1], "one node is not a quorum");
        reads.record_report((NodeId(2), reads.round), LogIndex(12), [&voters]);
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(12), 1)]);
        reads.record_report((NodeId(3), reads.round), LogIndex(9), [&voters]);
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(10), 1)]);
        reads.push(2);
        assert!(next_query(&mut reads, 15, false));
        reads.record_report((NodeId(2), reads.round), LogIndex(14), [&voters]);
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(10), 1), (LogIndex(15), 2)]);
        assert_eq!(reads.take_ready(&View { commit: LogIndex(12), members: &voters }).count(), 1);
    }

    #[test]
    fn a_report_of_an_earlier_disk_does_not_count() {
        let voters = voters(&[1, 2, 3]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(next_query(&mut reads, 10, false));
        reads.record_report((NodeId(2), reads.round), LogIndex(10), [&voters]);
        reads.forget(NodeId(2));
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.querying, [1]);
    }

    #[test]
    fn a_report_counts_only_if_the_configurations_name_one_disk_for_the_node() {
        let (old, mut new) = (voters(&[1, 2, 3]), voters(&[1, 2, 4]));
        new.members.entry(NodeId(2)).and_modify(|member| member.store = StoreId(2));
        let mut reads = QuorumReads::default();
        let counts =
            [1, 2, 3, 4, 5].map(|node| reads.record_report((NodeId(node), reads.round), LogIndex(10), [&old, &new]));
        assert_eq!(counts, [true, false, true, true, false]);
        assert_eq!(reads.reports.into_keys().collect::<Vec<_>>(), [1, 3, 4].map(NodeId));
    }

    #[test]
    fn only_a_new_configuration_restarts_the_reads() {
        let voters = voters(&[1, 2, 3]);
        let mut reads = QuorumReads::default();
        reads.observe_config(&voters);
        reads.push(1);
        assert!(next_query(&mut reads, 10, false));
        reads.record_report((NodeId(2), reads.round), LogIndex(10), [&voters]);
        reads.apply_reports(&view_of(&voters));
        reads.observe_config(&voters);
        assert_eq!(reads.indexed, [(LogIndex(10), 1)]);
        reads.observe_config(&Membership { version: voters.version + 1, ..voters });
        assert_eq!((reads.indexed.len(), reads.reports.len(), reads.queued), (0, 0, vec![1]));
    }

    #[test]
    fn a_node_that_becomes_a_voter_during_a_round_reports_too() {
        let voters = voters(&[1, 2]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(reads.start_or_repeat((MonoTime::default(), Duration::from_millis(1)), None, false));
        reads.record_report((NodeId(2), reads.round), LogIndex(10), [&voters]);
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.querying, [1]);
        let later = MonoTime::from_micros(1000);
        assert!(reads.start_or_repeat((later, Duration::from_millis(1)), Some((NodeId(1), LogIndex(9))), true));
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(10), 1)]);
    }

    #[test]
    fn reads_that_arrive_during_a_round_wait_for_the_next() {
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(next_query(&mut reads, 1, false));
        reads.push(2);
        assert!(!next_query(&mut reads, 1, true), "one round at a time");
        assert_eq!((&reads.querying, &reads.queued), (&vec![1], &vec![2]));
    }

    #[test]
    fn a_report_counts_only_for_the_reads_that_arrived_before_its_round() {
        let (voters, mut reads, mut now) = (voters(&[1, 2, 3]), QuorumReads::default(), MonoTime::default());
        let query = |reads: &mut QuorumReads, context, now| {
            reads.push(context);
            reads.next_query(&view_of(&voters), (now, Duration::from_secs(1)), Some((NodeId(1), LogIndex(10))))
        };
        for round in 1..=OPEN_ROUNDS_MAX as u64 {
            now = now + OVERLAP_AFTER;
            assert_eq!(query(&mut reads, round, now), Some(round));
        }
        assert_eq!(query(&mut reads, 100, now + OVERLAP_AFTER), None, "too many rounds are open");
        // The reports of the first round are lost.
        reads.record_report((NodeId(2), 2), LogIndex(11), [&voters]);
        reads.apply_reports(&view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(11), 1), (LogIndex(11), 2)]);
        assert!(!reads.awaits(2) && reads.awaits(3));
    }

    /// Knows the configuration only of the two indexes after the commit index, like Multi-Paxos with α = 2.
    struct WindowView<'a>(u64, &'a Membership);

    impl LogView for WindowView<'_> {
        fn commit(&self) -> LogIndex {
            LogIndex(self.0)
        }

        fn write_quorum(&self) -> WriteQuorum {
            WriteQuorum::Majority
        }

        fn config_at(&self, index: LogIndex) -> Option<&Membership> {
            (index.0 <= self.0 + 2).then_some(self.1)
        }
    }

    #[test]
    fn a_lagging_node_serves_an_earlier_round_once_it_has_caught_up_with_that_round() {
        let (voters, mut reads, mut now) = (voters(&[1, 2, 3]), QuorumReads::default(), MonoTime::default());
        for (round, report) in [(1, 10), (2, 20), (3, 30)] {
            now = now + OVERLAP_AFTER;
            reads.push(round);
            let own = Some((NodeId(1), LogIndex::ZERO));
            assert_eq!(reads.next_query(&WindowView(0, &voters), (now, Duration::from_secs(1)), own), Some(round));
            reads.record_report((NodeId(2), round), LogIndex(report), [&voters]);
        }
        let mut served_at =
            |commit| Vec::from_iter(reads.take_ready(&WindowView(commit, &voters)).map(|read| read.context));
        assert_eq!([9, 10, 19, 20, 30].map(&mut served_at), [vec![], vec![1], vec![], vec![2], vec![3]]);
    }

    /// Checks every set of reports that five voters may have given.
    #[test]
    fn the_read_index_is_the_lowest_maximum_over_a_quorum() {
        let voters = voters(&[1, 2, 3, 4, 5]);
        for case in 0..4_u64.pow(5) {
            let response = |at: u64| (case / 4_u64.pow(at as u32)) % 4;
            // The value 3 stands for a missing report.
            let given: Vec<(NodeId, LogIndex)> =
                (0..5).filter(|at| response(*at) < 3).map(|at| (NodeId(at + 1), LogIndex(response(at)))).collect();
            let subsets = (0_u32..1 << given.len()).map(|subset| {
                (0..given.len()).filter(|bit| subset & (1 << bit) != 0).map(|bit| given[bit].1).collect::<Vec<_>>()
            });
            let lowest = subsets.filter(|subset| subset.len() >= 3).filter_map(|subset| subset.into_iter().max()).min();
            let reads = QuorumReads { reports: given.iter().copied().collect(), ..QuorumReads::default() };
            assert_eq!(reads.read_index(&view_of(&voters)), lowest);
        }
    }
}
