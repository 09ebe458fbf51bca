//! The promises to one ballot (phase 1b). They are used by [`prepare_phase`](crate::prepare_phase) for all open slots
//! and by [`prepare_new_config`](crate::prepare_new_config) for the slots of a new configuration.
//!
//! ```text
//!   Prepare{from: cursor} ──▶ acceptor ──▶ Promise{11–13 under 2.1, next: Some(15)}   cursor = 15, requested next
//!                                      ──▶ Promise{15–90 under 3.2, next: None}       complete: counts
//! ```
//!
//! A promise reports ranges of slots with their ballots. A slot and a ballot identify a value, so the values themselves
//! are needed only where the proposer lacks them ([`inherited`](crate::inherited)). A promise covers every slot from
//! its first page on, so an acceptor that has promised is not asked again when it becomes a voter for other slots.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Ballot, BallotRange, LogIndex, MonoTime, NodeId, SharedEntry};

use crate::message::{NewLeader, Promise};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct PromiseSet {
    acceptors: BTreeMap<NodeId, Report>,
    /// At a leader, this holds the inherited value of each slot that is neither known to be chosen nor proposed again
    /// yet.
    pub(crate) reported: BTreeMap<LogIndex, SharedEntry>,
}

/// One acceptor's promise, as far as it has arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Report {
    /// The first slot of the first page.
    first: LogIndex,
    /// The first slot of the next page.
    cursor: LogIndex,
    requested_at: Option<MonoTime>,
    is_complete: bool,
    chosen_through: LogIndex,
    compacted_through: LogIndex,
    /// The accepted ranges, in slot order.
    accepted: Vec<BallotRange>,
    /// The slots that the acceptor knew to be chosen when it reported them. A later page may show more to be chosen,
    /// but with other values than an earlier page has reported.
    chosen: Option<BallotRange>,
    pub(crate) new_leader: NewLeader,
}

impl Report {
    fn from(first: LogIndex) -> Report {
        Report { first, cursor: first, ..Report::default() }
    }

    fn range_at(&self, slot: LogIndex) -> Option<BallotRange> {
        let at = self.accepted.partition_point(|range| range.last < slot);
        self.accepted.get(at).copied().filter(|range| range.first <= slot)
    }

    /// Returns the ballot under which the acceptor has accepted `slot`.
    pub(crate) fn ballot_at(&self, slot: LogIndex) -> Option<Ballot> {
        self.range_at(slot).map(|range| range.ballot)
    }

    /// Returns the last slot that the acceptor has accepted, or zero.
    pub(crate) fn last(&self) -> LogIndex {
        self.accepted.last().map_or(LogIndex::ZERO, |range| range.last)
    }
}

impl PromiseSet {
    /// Collects the promises of these acceptors for slots from `from` on.
    pub(crate) fn new(acceptors: impl Iterator<Item = NodeId>, from: LogIndex) -> PromiseSet {
        let acceptors = acceptors.map(|acceptor| (acceptor, Report::from(from))).collect();
        PromiseSet { acceptors, reported: BTreeMap::new() }
    }

    /// Collects this acceptor's promise too.
    pub(crate) fn include(&mut self, acceptor: NodeId, from: LogIndex) {
        self.acceptors.entry(acceptor).or_insert_with(|| Report::from(from));
    }

    /// Drops this acceptor's promise.
    pub(crate) fn forget(&mut self, acceptor: NodeId) {
        self.acceptors.remove(&acceptor);
    }

    /// Drops this acceptor's promise, and collects it again for the slots from `from` on. The request is
    /// [due](Self::due) an interval after the last page, because the acceptor may keep giving the same useless promise.
    pub(crate) fn renew(&mut self, acceptor: NodeId, from: LogIndex) {
        if let Some(report) = self.acceptors.get_mut(&acceptor) {
            *report = Report { requested_at: report.requested_at, ..Report::from(from) };
        }
    }

    /// Drops incomplete promises: their slots have been proposed for since.
    pub(crate) fn forget_incomplete(&mut self) {
        self.acceptors.retain(|_, report| report.is_complete);
    }

    /// Returns the acceptors other than `me` whose next page must be requested now, and its first slot. A page is
    /// small, so a request is repeated every interval, as a vote request is in Raft.
    pub(crate) fn due(&mut self, me: NodeId, now: MonoTime, interval: Duration) -> Vec<(NodeId, LogIndex)> {
        let mut due = Vec::new();
        for (node, report) in &mut self.acceptors {
            let is_due = report.requested_at.is_none_or(|at| now.since(at) >= interval);
            if *node != me && !report.is_complete && is_due {
                report.requested_at = Some(now);
                due.push((*node, report.cursor));
            }
        }
        due
    }

    /// Returns the first slot of the next page of this acceptor's promise, if a page is missing.
    pub(crate) fn cursor(&self, acceptor: NodeId) -> Option<LogIndex> {
        self.acceptors.get(&acceptor).filter(|report| !report.is_complete).map(|report| report.cursor)
    }

    /// Returns whether this is the next missing page.
    pub(crate) fn expects(&self, from: NodeId, promise: &Promise) -> bool {
        self.cursor(from) == Some(promise.from)
    }

    /// Adds an [expected](Self::expects) page. Returns the first slot of the next page, if there is one.
    pub(crate) fn add_page(&mut self, from: NodeId, promise: &Promise, now: MonoTime) -> Option<LogIndex> {
        let report = self.acceptors.get_mut(&from)?;
        report.chosen_through = report.chosen_through.max(promise.chosen_through);
        report.compacted_through = report.compacted_through.max(promise.compacted_through);
        report.accepted.extend(&promise.accepted);
        if let Some(range) = promise.accepted.first().filter(|range| range.first <= promise.chosen_through) {
            report.chosen = Some(BallotRange { last: range.last.min(promise.chosen_through), ..*range });
        }
        report.new_leader = promise.new_leader;
        report.is_complete = promise.next.is_none();
        report.requested_at = Some(now);
        report.cursor = promise.next?;
        Some(report.cursor)
    }

    /// Returns the complete promises that report everything accepted from `first` on. An acceptor that knows `first` to
    /// be chosen may have compacted the slot, so its promise counts only after the proposer has caught up.
    pub(crate) fn covering(&self, first: LogIndex) -> BTreeMap<NodeId, &Report> {
        self.complete().filter(|(_, report)| report.first <= first && report.chosen_through < first).collect()
    }

    /// Returns the ranges that acceptors have reported as chosen.
    pub(crate) fn chosen_ranges(&self) -> impl Iterator<Item = BallotRange> {
        self.acceptors.values().filter_map(|report| report.chosen)
    }

    /// Returns the acceptors that report `slot` under `ballot`, and the last slot up to which all of them continue to
    /// do so.
    pub(crate) fn accepted_under(&self, slot: LogIndex, ballot: Ballot) -> (Vec<NodeId>, LogIndex) {
        let (mut nodes, mut last) = (Vec::new(), LogIndex(u64::MAX));
        for (node, report) in &self.acceptors {
            if let Some(range) = report.range_at(slot).filter(|range| range.ballot == ballot) {
                nodes.push(*node);
                last = last.min(range.last);
            }
        }
        (nodes, last)
    }

    /// Drops the inherited values up to `slot`.
    pub(crate) fn drop_through(&mut self, slot: LogIndex) {
        if self.reported.first_key_value().is_some_and(|(first, _)| *first <= slot) {
            self.reported = self.reported.split_off(&slot.next());
        }
    }

    /// Returns the last slot with an inherited value.
    pub(crate) fn last_reported(&self) -> Option<LogIndex> {
        self.reported.keys().next_back().copied()
    }

    /// Returns the node from which to learn the chosen values after `known`, and how far it knows them. A node whose
    /// log still holds the values comes first, because a snapshot takes longer; then `current`, whose pages are in
    /// flight; then the node that knows most.
    pub(crate) fn catch_up_source(&self, known: LogIndex, current: Option<NodeId>) -> Option<(LogIndex, NodeId)> {
        let ahead = self.complete().filter(|(_, report)| report.chosen_through > known);
        let best = ahead.max_by_key(|(node, report)| {
            (report.compacted_through <= known, Some(*node) == current, report.chosen_through, *node)
        });
        best.map(|(node, report)| (report.chosen_through, node))
    }

    /// Returns the commit index in this acceptor's promise, or zero.
    pub(crate) fn chosen_through(&self, acceptor: NodeId) -> LogIndex {
        self.acceptors.get(&acceptor).map_or(LogIndex::ZERO, |report| report.chosen_through)
    }

    /// Returns whether this acceptor's promise is complete.
    pub(crate) fn has_promised(&self, acceptor: NodeId) -> bool {
        self.acceptors.get(&acceptor).is_some_and(|report| report.is_complete)
    }

    fn complete(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.acceptors.iter().filter(|(_, report)| report.is_complete).map(|(node, report)| (*node, report))
    }
}
