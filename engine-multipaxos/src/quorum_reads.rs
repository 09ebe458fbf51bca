//! Linearizable reads without a leader (Charapko, Ailijani & Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage
//! 2019): any node asks the acceptors which slots they have accepted, waits until these are chosen, and reads.
//!
//! ```text
//!   reads ──▶ queued ──▶ querying: one round for all ──ReadQuery──▶ acceptors: what is the last slot that you accepted?
//!                           │◀───────────────────ReadReport──── 12 · 9 · 10
//!                           ▼
//!                        indexed: the least v such that a quorum of the configuration that decides v+1 reports "v or less"
//!                           │
//!                           └──chosen through v──▶ ReadState
//! ```
//!
//! **Why it is linearizable.** Say a write was acknowledged before the read arrived, or another read has seen it: it
//! was chosen in some slot s, and so was everything below. Suppose that s > v. Then v+1 was chosen, so a quorum of its
//! configuration had accepted something there, durably, before this round began. The acceptors that report v or less
//! are an election quorum; the two share an acceptor, and that one has reported v+1 or more. So s ≤ v, and a node that has
//! applied v has applied the write. An acceptor reports at least the slots that it knows to be chosen, because it may
//! have learnt s, or received it in a snapshot, instead of accepting it. A report waits for no disk: it promises
//! nothing, and to report more than is durable only makes the read wait.
//!
//! **Which nodes are asked.** Every voter of the configurations that this node knows, and more when it learns of more.
//! It knows which one decides v+1 once it knows everything up to α below to be chosen. Until then the round stays open,
//! and this node learns from those that have answered. Why not only the configuration in force here:
//!
//! ```text
//!   {4, 5, 6} is chosen at t, and in force from t+α on; 3 of {1, 2, 3} was cut off before t
//!   a read at 3: 1, 2 and 3 answer, and neither 1 nor 2 has accepted anything above t+α−1, their last slot
//!   3 learns up to there and serves the read: it misses the values that 4, 5 and 6 have chosen since
//! ```
//!
//! By the rule the read waits: t+α is decided by 4, 5 and 6, as 3 finds when it has learnt t, and then it asks them.
//!
//! **Why accepted and not chosen slots are reported.** A leader gets slot 7 accepted by one other of three, counts two,
//! acknowledges the write, and stops before it has sent the new commit index. The two others know nothing above 6 to be
//! chosen, and a read at 6 misses the write. But one of them has accepted 7.
//!
//! **The wait** (the paper's rinse phase). A slot that is accepted and not chosen, perhaps by a single acceptor, delays
//! the read until something is chosen there. An acceptor outside the first quorum may report less, and so may a later
//! round; the least report counts, because each was given after the read had arrived. So while reads wait the query is
//! repeated every heartbeat interval.
//!
//! It may be that no leader proposes for that slot. C leads, is the only one to accept 8, and is cut off; A is elected
//! by A and B, which have nothing at 8; C returns and follows A, and B dies. A and C are a quorum that has accepted 8,
//! A has nothing to propose, and the read would wait for the next write. So the query contains the slot for which reads
//! wait, and a leader that receives it proposes no-ops up to there, within its limits.
//!
//! One round is in flight at a time. If others know more to be chosen than this node, it learns that from them, page after
//! page, and from another one if the first does not answer. So if no slot is open, reads are served without a leader,
//! however far this node lags.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId, ReadState, WriteQuorum};

use crate::MultiPaxosProtocol;
use crate::log::Log;
use crate::message::{Message, ReadQuery, ReadReport};
use crate::role::RoleState;

/// This node's read batches that need no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct QuorumReads {
    round: u64,
    sent_at: MonoTime,
    // Of the current round.
    reports: BTreeMap<NodeId, LogIndex>,
    // How far each node that has answered knows the log to be chosen.
    known: BTreeMap<NodeId, LogIndex>,
    // They wait for the next round.
    queued: Vec<u64>,
    // They wait for the reports of the current round.
    querying: Vec<u64>,
    // They wait until everything up to their read index is chosen. The indexes never decrease.
    indexed: VecDeque<(LogIndex, u64)>,
}

/// The configurations that a node knows, and how far it knows the log to be chosen.
#[derive(Clone, Copy, Debug)]
struct View<'a> {
    chosen_through: LogIndex,
    config_known_through: LogIndex,
    current: &'a Membership,
    // With the first slot that it decides.
    latest: (LogIndex, &'a Membership),
    write_quorum: WriteQuorum,
}

impl<'a> View<'a> {
    fn of(log: &'a Log) -> View<'a> {
        View {
            chosen_through: log.chosen_through(),
            config_known_through: log.config_known_through(),
            current: log.config_at(log.chosen_through().next()),
            latest: (log.effective_from(), &log.configs().committed().latest),
            write_quorum: log.write_quorum,
        }
    }

    /// The configuration that decides a slot above the chosen ones, if it is known.
    fn config_at(&self, slot: LogIndex) -> Option<&'a Membership> {
        match self.latest {
            _ if slot > self.config_known_through => None,
            (from, latest) if slot >= from => Some(latest),
            _ => Some(self.current),
        }
    }
}

impl QuorumReads {
    pub(crate) fn push(&mut self, context: u64) {
        self.queued.push(context);
    }

    fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.querying.is_empty() && self.indexed.is_empty()
    }

    /// Starts the next round if reads are queued and a quorum has answered the current one. `own` is this node's
    /// report, if it is a voter. Returns whether to send the query, of the new round or of the current one again.
    fn next_query(
        &mut self,
        (now, repeat_after): (MonoTime, Duration),
        own: Option<(NodeId, LogIndex)>,
        open: bool,
    ) -> bool {
        // Compared as in `deadline`: clock readings are whole microseconds.
        let is_late = now >= self.sent_at + repeat_after;
        if !open && (!self.queued.is_empty() || !self.indexed.is_empty() && is_late) {
            assert!(self.querying.is_empty(), "round {} was answered by a quorum and not counted", self.round);
            self.round += 1;
            self.querying = std::mem::take(&mut self.queued);
            self.reports = own.into_iter().collect();
        } else if !(open && is_late) {
            return false;
        } else if let Some((node, accepted_through)) = own {
            // This node may have become a voter since the round began.
            self.reports.entry(node).or_insert(accepted_through);
        }
        self.sent_at = now;
        true
    }

    /// Whether no quorum has answered the current round yet.
    fn is_open(&self, view: View<'_>) -> bool {
        self.round > 0 && self.read_index(view).is_none()
    }

    fn record_report(&mut self, node: NodeId, accepted_through: LogIndex) {
        self.reports.insert(node, accepted_through);
    }

    /// This node returns with another disk: its report no longer counts.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.reports.remove(&node);
        self.known.remove(&node);
    }

    /// The node from which to learn the chosen values after `chosen_through`, and how far it knows them. `late` does not
    /// answer, and is the last choice.
    fn catch_up_source(&self, chosen_through: LogIndex, late: Option<NodeId>) -> Option<(NodeId, LogIndex)> {
        let ahead = self.known.iter().filter(|(_, known)| **known > chosen_through);
        let best = ahead.max_by_key(|(node, known)| (Some(**node) != late, **known, **node));
        best.map(|(node, known)| (*node, *known))
    }

    /// Applies the current round's reports to the reads that arrived before it.
    fn apply_reports(&mut self, view: View<'_>) {
        let Some(read_index) = self.read_index(view) else { return };
        for (index, _) in self.indexed.iter_mut().rev().take_while(|(index, _)| *index > read_index) {
            *index = read_index;
        }
        self.indexed.extend(self.querying.drain(..).map(|context| (read_index, context)));
    }

    /// The least slot, from the chosen ones on, such that a quorum of the configuration that decides the next slot has
    /// reported it or less.
    fn read_index(&self, view: View<'_>) -> Option<LogIndex> {
        let mut candidates: Vec<LogIndex> =
            self.reports.values().map(|report| *report.max(&view.chosen_through)).collect();
        candidates.sort_unstable();
        let within = |node: NodeId, limit: LogIndex| self.reports.get(&node).is_some_and(|report| *report <= limit);
        candidates.into_iter().find(|limit| {
            let members = view.config_at(limit.next());
            members.is_some_and(|members| {
                members.quorums().for_elections(view.write_quorum).reached(|node| within(node, *limit))
            })
        })
    }

    /// Removes the reads whose slots are all chosen.
    fn take_chosen(&mut self, chosen_through: LogIndex) -> impl Iterator<Item = ReadState> {
        let chosen = self.indexed.partition_point(|(index, _)| *index <= chosen_through);
        self.indexed.drain(..chosen).map(|(index, context)| ReadState { context, index })
    }

    /// The highest slot that a read waits for; zero if there is none.
    fn awaited(&self, chosen_through: LogIndex) -> LogIndex {
        let highest = self.indexed.back().map(|(index, _)| *index);
        highest.filter(|index| *index > chosen_through).unwrap_or_default()
    }

    /// When to repeat a query. Also if all reads are queued: the reads of the current round may be served already, and
    /// its queries lost.
    pub(crate) fn deadline(&self, repeat_after: Duration) -> MonoTime {
        if self.is_idle() { MonoTime::NEVER } else { self.sent_at + repeat_after }
    }
}

impl MultiPaxosProtocol {
    /// Serves reads that are ready, and sends queries for the others.
    pub(crate) fn run_quorum_reads(&mut self) {
        if self.quorum_reads.is_idle() {
            return;
        }
        // A node that is no voter because it has another disk reports nothing: it has lost the slots that it accepted.
        let own = self.is_voter().then_some((self.config.node, self.accepted_through()));
        let (repeat_after, chosen_through) = (self.config.timing.heartbeat_interval, self.log.chosen_through());
        if !self.is_catching_up()
            && let late = self.catch_up_source()
            && let Some((source, through)) = self.quorum_reads.catch_up_source(chosen_through, late)
        {
            self.request_chosen(source, through);
        }
        self.quorum_reads.apply_reports(View::of(&self.log));
        self.propose_through(self.quorum_reads.awaited(chosen_through));
        let is_open = self.quorum_reads.is_open(View::of(&self.log));
        if self.quorum_reads.next_query((self.now, repeat_after), own, is_open) {
            let (round, awaited) = (self.quorum_reads.round, self.quorum_reads.awaited(chosen_through));
            let query = ReadQuery { boot: self.config.boot, round, awaited };
            for voter in self.other_voters() {
                if !self.quorum_reads.reports.contains_key(&voter) {
                    self.send(voter, Message::ReadQuery(query));
                }
            }
        }
        // Again, for a node that is a quorum by itself.
        self.quorum_reads.apply_reports(View::of(&self.log));
        self.output.read_states.extend(self.quorum_reads.take_chosen(chosen_through));
    }

    /// Reports the accepted slots. A leader also ensures that the slot for which reads wait gets chosen.
    pub(crate) fn on_read_query(&mut self, from: NodeId, query: ReadQuery) {
        let (accepted_through, chosen_through) = (self.accepted_through(), self.log.chosen_through());
        let ReadQuery { boot, round, awaited } = query;
        self.send(from, Message::ReadReport(ReadReport { boot, round, accepted_through, chosen_through }));
        if let RoleState::Leader(leader) = &mut self.role {
            leader.commit_notice.await_index(accepted_through);
        }
        self.propose_through(awaited);
    }

    pub(crate) fn on_read_report(&mut self, from: NodeId, report: ReadReport) {
        if (report.boot, report.round) != (self.config.boot, self.quorum_reads.round) {
            return;
        }
        self.quorum_reads.record_report(from, report.accepted_through);
        self.quorum_reads.known.insert(from, report.chosen_through);
    }

    /// The last slot that this node has accepted, or knows to be chosen without having accepted it.
    fn accepted_through(&self) -> LogIndex {
        self.log.last_index().max(self.log.chosen_through())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use consensus_api::{Member, StoreId};

    use super::*;

    fn voters(ids: &[u64]) -> Membership {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        Membership::of_voters(ids.iter().map(|id| (NodeId(*id), member.clone())))
    }

    /// The view of a node that knows of no change, and of no chosen slot.
    fn view_of(members: &Membership) -> View<'_> {
        let config_known_through = LogIndex(100);
        View {
            chosen_through: LogIndex::ZERO,
            config_known_through,
            current: members,
            latest: (LogIndex::ZERO, members),
            write_quorum: WriteQuorum::Majority,
        }
    }

    fn next_query(reads: &mut QuorumReads, own: u64, open: bool) -> bool {
        reads.next_query((MonoTime::default(), Duration::from_millis(1)), Some((NodeId(1), LogIndex(own))), open)
    }

    #[test]
    fn a_later_report_may_lower_a_read_index_but_never_raises_it() {
        let voters = voters(&[1, 2, 3]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(next_query(&mut reads, 10, false));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.querying, [1], "one node is not a quorum");
        reads.record_report(NodeId(2), LogIndex(12));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(12), 1)]);
        reads.record_report(NodeId(3), LogIndex(9));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(10), 1)]);
        reads.push(2);
        assert!(next_query(&mut reads, 15, false));
        reads.record_report(NodeId(2), LogIndex(14));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.indexed, [(LogIndex(10), 1), (LogIndex(15), 2)]);
        assert_eq!(reads.take_chosen(LogIndex(12)).count(), 1);
    }

    #[test]
    fn a_report_of_an_earlier_disk_does_not_count() {
        let voters = voters(&[1, 2, 3]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(next_query(&mut reads, 10, false));
        reads.record_report(NodeId(2), LogIndex(10));
        reads.forget(NodeId(2));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.querying, [1]);
    }

    #[test]
    fn a_node_that_becomes_a_voter_during_a_round_reports_too() {
        let voters = voters(&[1, 2]);
        let mut reads = QuorumReads::default();
        reads.push(1);
        assert!(reads.next_query((MonoTime::default(), Duration::from_millis(1)), None, false));
        reads.record_report(NodeId(2), LogIndex(10));
        reads.apply_reports(view_of(&voters));
        assert_eq!(reads.querying, [1]);
        let later = MonoTime::from_micros(1000);
        assert!(reads.next_query((later, Duration::from_millis(1)), Some((NodeId(1), LogIndex(9))), true));
        reads.apply_reports(view_of(&voters));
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

    /// By enumeration of all sets of answers that five acceptors may have given.
    #[test]
    fn the_read_index_is_the_lowest_maximum_over_a_quorum() {
        let voters = voters(&[1, 2, 3, 4, 5]);
        for case in 0..4_u64.pow(5) {
            let answer = |at: u64| (case / 4_u64.pow(at as u32)) % 4;
            // Three is no answer.
            let given: Vec<(NodeId, LogIndex)> =
                (0..5).filter(|at| answer(*at) < 3).map(|at| (NodeId(at + 1), LogIndex(answer(at)))).collect();
            let subsets = (0_u32..1 << given.len()).map(|subset| {
                (0..given.len()).filter(|bit| subset & (1 << bit) != 0).map(|bit| given[bit].1).collect::<Vec<_>>()
            });
            let lowest = subsets.filter(|subset| subset.len() >= 3).filter_map(|subset| subset.into_iter().max()).min();
            let reads = QuorumReads { reports: given.iter().copied().collect(), ..QuorumReads::default() };
            assert_eq!(reads.read_index(view_of(&voters)), lowest);
        }
    }

    #[test]
    fn a_report_counts_by_the_configuration_of_the_next_slot_once_that_is_known() {
        let (old, new) = (voters(&[1, 2, 3]), voters(&[4, 5, 6]));
        let answers = |given: &[(u64, u64)]| QuorumReads {
            reports: given.iter().map(|(node, slot)| (NodeId(*node), LogIndex(*slot))).collect(),
            ..QuorumReads::default()
        };
        let unaware = View { config_known_through: LogIndex(11), ..view_of(&old) };
        let reads = answers(&[(1, 11), (2, 11), (3, 4)]);
        assert_eq!(reads.read_index(unaware), None, "the configuration of 12 is not known");
        let aware = View {
            chosen_through: LogIndex(9),
            config_known_through: LogIndex(17),
            current: &old,
            latest: (LogIndex(12), &new),
            write_quorum: WriteQuorum::Majority,
        };
        assert_eq!(reads.read_index(aware), None, "4, 5 and 6 decide 12, and have not answered");
        assert_eq!(answers(&[(1, 11), (3, 4), (4, 14), (5, 13)]).read_index(aware), Some(LogIndex(14)));
        assert_eq!(answers(&[(1, 10), (3, 4)]).read_index(aware), Some(LogIndex(10)), "1, 2 and 3 decide 11");
    }
}
