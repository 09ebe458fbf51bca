//! The history of all nodes, and the invariants that it may violate.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, LogIndex, Payload, SharedEntry};

use crate::protocol::{Family, SimulatedEngine};

/// The invariants of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// Nodes apply one value at each index (Paxos Made Simple §1; Raft paper, figure 3, State Machine Safety).
    Agreement,
    /// A command is applied at one index only, although QuePaxa may decide it in several slots.
    AppliedOnce,
    /// A term has at most one leader (Raft paper, figure 3, Election Safety). In Multi-Paxos each ballot belongs to one
    /// node. In QuePaxa an epoch has at most one leader.
    ElectionSafety,
    /// One value is written for each index and ballot. QuePaxa's ballots without a node are exempt.
    OneValuePerBallot,
    /// An applied entry, which a client may know of, is on a write quorum of disks, in the log or in a snapshot.
    Durability,
    /// The ballot on a disk never decreases, and its vote never changes.
    DurableBallots,
    /// A read sees every entry that any node had applied before the read began.
    LinearizableReads,
    /// No engine fails an assertion or rejects its own disk.
    NoFailure,
    /// In the model of one slot, a decided value was proposed.
    Validity,
    /// In the model of one slot, a decided value remains the favourite in a majority of the durable registers.
    StableDecision,
}

impl Invariant {
    pub const fn property(self) -> &'static str {
        match self {
            Invariant::Agreement => "one applied value per index",
            Invariant::AppliedOnce => "a command is applied once",
            Invariant::ElectionSafety => "one leader per term",
            Invariant::OneValuePerBallot => "one value per index and ballot",
            Invariant::Durability => "applied entries are on a write quorum of disks",
            Invariant::DurableBallots => "durable promises and votes are kept",
            Invariant::LinearizableReads => "a read sees what was applied before it began",
            Invariant::NoFailure => "no engine fails",
            Invariant::Validity => "a decided value was proposed",
            Invariant::StableDecision => "a decided value remains the favourite of a majority",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct InvariantSet(u16);

impl InvariantSet {
    pub(crate) fn insert(&mut self, invariant: Invariant) {
        self.0 |= 1 << invariant as u8;
    }

    pub(crate) fn contains(self, invariant: Invariant) -> bool {
        self.0 & (1 << invariant as u8) != 0
    }

    pub(crate) fn merge(&mut self, other: InvariantSet) {
        self.0 |= other.0;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryUpdate {
    pub(crate) leads: Option<Ballot>,
    pub(crate) written: Vec<SharedEntry>,
    pub(crate) applied: Vec<SharedEntry>,
    /// The applied indexes at which a no-op has replaced the copy of a command.
    pub(crate) skipped: Vec<LogIndex>,
    /// The applied index of the state from which the read is served.
    pub(crate) served: Option<LogIndex>,
    /// The invariants that this step violates by itself.
    pub(crate) violations: InvariantSet,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    // The ballots of all leaders, and whether each leader was elected after a power failure.
    leaders: BTreeMap<Ballot, bool>,
    written: BTreeMap<(LogIndex, Ballot), Payload>,
    applied: BTreeMap<LogIndex, Payload>,
    skipped: BTreeSet<LogIndex>,
}

impl History {
    /// Adds a step, and returns the invariants that it violates.
    pub(crate) fn add<P: SimulatedEngine>(&mut self, update: &HistoryUpdate, after_crash: bool) -> InvariantSet {
        let mut violations = InvariantSet::default();
        if let Some(ballot) = update.leads {
            self.leaders.entry(ballot).or_insert(after_crash);
            let rival = |other: &Ballot| other.round == ballot.round && *other != ballot;
            if P::FAMILY != Family::Paxos && self.leaders.keys().any(rival) {
                violations.insert(Invariant::ElectionSafety);
            }
        }
        for entry in &update.written {
            let first = self.written.entry((entry.index, entry.ballot)).or_insert_with(|| entry.payload.clone());
            if *first != entry.payload {
                violations.insert(Invariant::OneValuePerBallot);
            }
        }
        for entry in &update.applied {
            let first = self.applied.entry(entry.index).or_insert_with(|| entry.payload.clone());
            if *first != entry.payload {
                violations.insert(Invariant::Agreement);
            }
            if self.is_applied_elsewhere(entry) {
                violations.insert(Invariant::AppliedOnce);
            }
        }
        self.skipped.extend(&update.skipped);
        violations
    }

    fn is_applied_elsewhere(&self, entry: &SharedEntry) -> bool {
        let Some(id) = entry.payload.request_id() else { return false };
        self.applied().any(|(index, payload)| index != entry.index && payload.request_id() == Some(id))
    }

    pub(crate) fn contains(&self, update: &HistoryUpdate) -> bool {
        update.leads.is_none_or(|ballot| self.leaders.contains_key(&ballot))
            && update.written.iter().all(|entry| self.written.get(&(entry.index, entry.ballot)) == Some(&entry.payload))
            && update.applied.iter().all(|entry| self.applied.get(&entry.index) == Some(&entry.payload))
            && update.skipped.iter().all(|index| self.skipped.contains(index))
    }

    /// The applied entries of all nodes.
    pub(crate) fn applied(&self) -> impl Iterator<Item = (LogIndex, &Payload)> {
        self.applied.iter().map(|(index, payload)| (*index, payload))
    }

    /// The values that any node has written.
    pub(crate) fn written(&self) -> impl Iterator<Item = &Payload> {
        self.written.values()
    }

    /// The number of ballots that have had a leader.
    pub(crate) fn leaders(&self) -> usize {
        self.leaders.len()
    }

    pub(crate) fn commands(&self) -> usize {
        self.applied.values().filter(|payload| payload.command().is_some()).count()
    }

    /// Whether a command was decided in two slots, and a node has skipped the second copy.
    pub(crate) fn has_skipped_copy(&self) -> bool {
        !self.skipped.is_empty()
    }

    /// Whether a later leader, elected after a power failure, got a command applied.
    pub(crate) fn has_takeover(&self) -> bool {
        let later = self.leaders.iter().skip(1).filter(|(_, after_crash)| **after_crash);
        later.map(|(ballot, _)| *ballot).any(|ballot| {
            self.applied.iter().any(|(index, payload)| {
                payload.command().is_some() && self.written.get(&(*index, ballot)) == Some(payload)
            })
        })
    }
}
