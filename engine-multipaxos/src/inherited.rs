//! What a proposer inherits from earlier ballots: the slots that the promises show to be chosen, and the values that it
//! must propose again ("Paxos Made Simple" §2.2, phase 2a).
//!
//! ```text
//!                   11 … 40    41     42     43
//!   own log          2.1      2.1     ·      ·
//!   promise of 2     2.1       ·     3.2     ·
//!   promise of 3      ·        ·     3.2    3.2
//!                  chosen    held  fetched  free: a quorum has accepted nothing there
//! ```
//!
//! Only slot 42 crosses the network before this node leads, and only slots 41 and 42 need phase 2. The values that were
//! fetched survive the ballot, because a slot and a ballot identify a value forever. So a candidate that is interrupted
//! continues where it was, however slow its links are.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogIndex, NodeId, SharedEntry};

use crate::MultiPaxosProtocol;
use crate::log_reads::ReadPurpose;
use crate::message::Wanted;
use crate::promises::Report;

/// Whether the nodes that satisfy a predicate are an election quorum for the slots in question.
pub(crate) type IsQuorum<'a> = &'a dyn Fn(&dyn Fn(NodeId) -> bool) -> bool;

/// The values that promises have reported, each under the highest ballot seen. They are bounded by the reported slots,
/// and dropped once there is a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CollectedValues(BTreeMap<LogIndex, SharedEntry>);

impl CollectedValues {
    /// Keeps this value unless the value of a higher ballot is known for its slot.
    pub(crate) fn insert(&mut self, entry: &SharedEntry) {
        let known = self.0.entry(entry.index).or_insert_with(|| entry.clone());
        if known.ballot < entry.ballot {
            *known = entry.clone();
        } else if known.ballot == entry.ballot {
            let same = known.payload == entry.payload && known.log_time == entry.log_time;
            assert!(same, "two values at {} under {}", entry.index, entry.ballot);
        }
    }
}

/// The result of one pass over the open slots.
#[derive(Default)]
struct Selection {
    values: BTreeMap<LogIndex, SharedEntry>,
    /// The slots whose values are in this node's log store, but not in memory.
    stored: Vec<LogIndex>,
    /// The slots whose values are only at other nodes, with their ballots.
    missing: Vec<(LogIndex, Ballot)>,
}

impl MultiPaxosProtocol {
    /// Stores a value that an acceptor has sent. A higher ballot shows that this node's ballot is over: the acceptor no
    /// longer has the value that it reported, and would be asked for it forever.
    pub(crate) fn collect_value(&mut self, entry: &SharedEntry) {
        if entry.ballot > self.ballot {
            self.promise(entry.ballot);
        }
        if self.log.ballot_at(entry.index) == Some(entry.ballot) {
            self.log.assert_same_value(entry);
        }
        self.collected.insert(entry);
    }

    /// Advances over the next slots whose values this node holds, if an acceptor knows them to be chosen. Returns
    /// whether there were any.
    pub(crate) fn choose_known_to_acceptors(&mut self) -> bool {
        let before = self.log.chosen_through();
        if let Some(promises) = self.role.promises().filter(|_| self.options.promise_ranges) {
            promises.chosen_ranges().for_each(|range| self.log.choose_held(range));
        }
        self.log.chosen_through() > before
    }

    /// Advances over the next slots that a write quorum reports under one ballot. That is the definition of "chosen",
    /// and a promise reports only durable slots. Returns whether there were any.
    ///
    /// The ballot must be the same. Say that 1 alone accepts v under 1.1, 2 alone accepts w under 2.2, and 3 alone
    /// accepts v again under 3.3. Then v is on two disks of three, and a leader that 1 and 2 elect must still propose
    /// w.
    ///
    /// Call this only after an election quorum has promised. Two small write quorums need not intersect: while one of
    /// them reports slot 7 here, the other may uphold the lease of a leader that has not counted 7 and serves reads
    /// below it.
    pub(crate) fn choose_accepted_by_quorum(&mut self) -> bool {
        let Some(promises) = self.role.promises().filter(|_| self.options.chosen_by_promises) else { return false };
        let first = self.log.chosen_through().next();
        let chosen_under = |ballot: Ballot| {
            let (nodes, last) = promises.accepted_under(first, ballot);
            self.log.is_quorum(first, &nodes).then_some(last)
        };
        let own = self.log.runs_from(first).next().filter(|own| own.first == first);
        if let Some(own) = own
            && let Some(last) = chosen_under(own.ballot)
        {
            // One configuration at a time: these slots may contain the next one.
            let slots = (first, last.min(own.last).min(self.log.config_known_through()));
            let [before_change, after_change] = self.log.divide_by_config(slots);
            self.log.choose_through(if first <= before_change.1 { before_change.1 } else { after_change.1 });
            return true;
        }
        let collected = self.collected.0.get(&first).filter(|entry| chosen_under(entry.ballot).is_some());
        let Some(entry) = collected.cloned() else { return false };
        self.learn(entry);
        true
    }

    /// Returns the values to propose again from slot `first` on, once a quorum has promised and all of them are
    /// available locally. Until then, requests what is missing, and returns `None`.
    pub(crate) fn inherit(
        &mut self,
        first: LogIndex,
        is_quorum: IsQuorum<'_>,
    ) -> Option<BTreeMap<LogIndex, SharedEntry>> {
        let promises = self.role.promises().filter(|promises| is_quorum(&|node| promises.has_promised(node)))?;
        let (reports, current) = (promises.covering(first), self.catch_up_source());
        if !is_quorum(&|node| reports.contains_key(&node)) {
            let (chosen_through, source) = promises.catch_up_source(self.log.chosen_through(), current)?;
            self.request_chosen(source, chosen_through);
            return None;
        }
        let Selection { values, stored, missing } = self.select(first, &reports, is_quorum);
        if stored.is_empty() && missing.is_empty() {
            self.drop_collected_values();
            return Some(values);
        }
        let request = request_for(&missing, &reports, self.config.node, current);
        // They may leave the cache while the others arrive.
        values.values().for_each(|entry| self.collected.insert(entry));
        if let Some((first, last)) = stored.first().zip(stored.last()) {
            self.fetch_entries(ReadPurpose::OwnValues { through: *last }, *first, *last);
        }
        if let Some((source, slots)) = request {
            self.request_values(source, slots, Wanted::Accepted);
        }
        None
    }

    /// Finds the value of the highest reported ballot for each slot.
    ///
    /// Each slot is its own instance of Paxos, and any quorum of promises will do for it. So a value that is not in
    /// memory is skipped if the acceptors that report only lower ballots are a quorum: it cannot have been chosen.
    /// Otherwise a former leader behind a slow link would delay the election with values that no other node has.
    ///
    /// A value that a leader has [passed over](crate::new_leader) counts as not accepted.
    fn select(&self, first: LogIndex, reports: &BTreeMap<NodeId, &Report>, is_quorum: IsQuorum<'_>) -> Selection {
        let mut selection = Selection::default();
        let last = reports.values().map(|report| report.last()).max().unwrap_or_default();
        for slot in (first.0..=last.0).map(LogIndex) {
            let is_below = |node, ballot| reports.get(&node).is_some_and(|it| it.ballot_at(slot) < Some(ballot));
            let cached = self.log.cache().get(slot);
            let cached = cached.as_ref();
            let is_here =
                |ballot| cached.is_some_and(|it| it.ballot == ballot) || self.value_at(slot, ballot).is_some();
            let may_be_chosen = |ballot: &Ballot| !reports.values().any(|it| it.new_leader.passes_over(slot, *ballot));
            let ballots = reports.values().filter_map(|report| report.ballot_at(slot)).filter(may_be_chosen);
            let needed = ballots.filter(|ballot| is_here(*ballot) || !is_quorum(&|node| is_below(node, *ballot)));
            let Some(ballot) = needed.max() else { continue };
            let is_sent = |(node, report): (&NodeId, &&Report)| {
                !self.options.promise_ranges && *node != self.config.node && report.ballot_at(slot) == Some(ballot)
            };
            let is_own = self.log.ballot_at(slot) == Some(ballot) && !reports.iter().any(is_sent);
            match self.value_at(slot, ballot).or(cached.filter(|_| is_own)) {
                Some(entry) => drop(selection.values.insert(slot, entry.clone())),
                None if is_own => selection.stored.push(slot),
                None => selection.missing.push((slot, ballot)),
            }
        }
        selection
    }

    /// Returns the value that was collected for `slot` under `ballot`. A higher ballot below this node's is equally
    /// valid, since further reports only enlarge a quorum: the acceptor may have learnt the chosen value after it
    /// promised.
    fn value_at(&self, slot: LogIndex, ballot: Ballot) -> Option<&SharedEntry> {
        let inherited = self.role.promises().and_then(|promises| promises.reported.get(&slot));
        let mut known = self.collected.0.get(&slot).into_iter().chain(inherited);
        known.find(|entry| (ballot..self.ballot).contains(&entry.ballot))
    }

    /// Stores values that were read from this node's log store, and continues reading up to `through`.
    pub(crate) fn on_own_values(&mut self, entries: &[SharedEntry], through: LogIndex) {
        if self.role.promises().is_none() {
            return;
        }
        entries.iter().for_each(|entry| self.collected.insert(entry));
        match entries.last().filter(|last| last.index < through) {
            Some(last) => self.fetch_entries(ReadPurpose::OwnValues { through }, last.index.next(), through),
            None => self.try_to_lead(),
        }
    }

    /// Drops the values collected for an election. They are no longer needed once there is a leader.
    pub(crate) fn drop_collected_values(&mut self) {
        self.collected.0.clear();
        self.catch_up.take_if(|catch_up| catch_up.wanted == Wanted::Accepted);
    }
}

/// Returns an acceptor that holds the first missing value, `current` if possible, and the missing slots that it holds.
fn request_for(
    missing: &[(LogIndex, Ballot)],
    reports: &BTreeMap<NodeId, &Report>,
    me: NodeId,
    current: Option<NodeId>,
) -> Option<(NodeId, Vec<(LogIndex, LogIndex)>)> {
    let holds = |report: &Report, (slot, ballot): (LogIndex, Ballot)| report.ballot_at(slot) == Some(ballot);
    let first = *missing.first()?;
    let holders = reports.iter().filter(|(node, report)| **node != me && holds(report, first));
    let (source, report) = holders.max_by_key(|(node, _)| Some(**node) == current)?;
    let mut slots = Vec::new();
    missing
        .iter()
        .filter(|it| holds(report, **it))
        .for_each(|(slot, _)| crate::follower::add(&mut slots, (*slot, *slot)));
    Some((*source, slots))
}
