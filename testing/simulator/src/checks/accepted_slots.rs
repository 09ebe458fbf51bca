//! An acceptor keeps each accepted slot until it trims it or accepts another value under an equal or higher ballot.
//! Recovery finds all of them, and a promise lists all of them (Paxos Made Simple §2.2, P1b and phase 1). In Raft a
//! leader may remove entries; `log_matching` checks that.
//!
//! Multi-Paxos may also remove the values that a new leader has [passed over](super::passed_over).
//!
//! In QuePaxa only the round of a slot never decreases, and entries above the end of their epoch may be removed.

use std::collections::BTreeMap;

use consensus_api::{Ballot, Era, LogIndex, NodeId, SharedEntry, Write};

use super::configurations::Configurations;
use super::passed_over::new_leader_of;
use super::{Families, Violation, violated};
use crate::protocol::{ClaimedBallot, DurableClaims};

/// The accepted slots of each disk, above the trimmed part.
#[derive(Debug)]
pub(super) struct AcceptedSlots {
    families: Families,
    accepted: BTreeMap<NodeId, BTreeMap<LogIndex, Ballot>>,
}

impl AcceptedSlots {
    pub(super) fn new(families: Families) -> AcceptedSlots {
        AcceptedSlots { families, accepted: BTreeMap::new() }
    }

    /// Records the write with which a node enters an era. The slots of earlier eras no longer count.
    pub(super) fn era_entered(&mut self, node: NodeId, era: Era, write: &Write) {
        let entries = write.entries.iter().filter(|entry| entry.ballot.era() == era && self.families.keeps_slots(era));
        let slots = entries.map(|entry| (entry.index, entry.ballot)).collect();
        self.accepted.insert(node, slots);
    }

    pub(super) fn written(
        &mut self,
        node: NodeId,
        write: &Write,
        configurations: &Configurations,
    ) -> Result<(), Violation> {
        let families = self.families;
        let rank = |ballot: Ballot| match families.is_quepaxa(ballot.era()) {
            true => Ballot::new(ballot.round, NodeId::NONE),
            false => ballot,
        };
        let slots = self.accepted.entry(node).or_default();
        let removed = write.remove_from.map(|from| slots.split_off(&from)).unwrap_or_default();
        for entry in &write.entries {
            let before = slots.insert(entry.index, entry.ballot).or(removed.get(&entry.index).copied());
            if let Some(before) = before.filter(|before| rank(*before) > rank(entry.ballot)) {
                let (index, ballot) = (entry.index, entry.ballot);
                return violated!(
                    "accepted slots",
                    "node {node} accepts {index} under {ballot}, after a higher ballot, {before}"
                );
            }
        }
        let new_leader = new_leader_of(write);
        match removed
            .into_iter()
            .filter(|(index, ballot)| !new_leader.passes_over(*index, *ballot))
            .find(|(index, ballot)| !slots.contains_key(index) && !configurations.is_void(*index, *ballot))
        {
            Some((index, ballot)) => {
                violated!("accepted slots", "node {node} drops {index}, which it accepted under {ballot}")
            }
            None => Ok(()),
        }
    }

    pub(super) fn started(&self, node: NodeId, entries: &[SharedEntry]) -> Result<(), Violation> {
        let on_disk: BTreeMap<LogIndex, Ballot> = entries.iter().map(|entry| (entry.index, entry.ballot)).collect();
        let accepted = self.accepted.get(&node).cloned().unwrap_or_default();
        let slots = accepted.keys().chain(on_disk.keys());
        match slots.copied().find(|slot| accepted.get(slot) != on_disk.get(slot)) {
            Some(slot) => {
                let (old, recovered) = (accepted.get(&slot), on_disk.get(&slot));
                violated!("accepted slots", "node {node} accepted {slot} under {old:?}, but recovers {recovered:?}")
            }
            None => Ok(()),
        }
    }

    /// Checks that a promise lists what the node had accepted when it promised. The promise may omit slots up to
    /// `commit`, which were learned since.
    pub(super) fn sent(&self, node: NodeId, commit: LogIndex, claims: &DurableClaims) -> Result<(), Violation> {
        let Some((range, slots)) = claims.promised_slots.zip(self.accepted.get(&node)) else { return Ok(()) };
        let lists = |slot: LogIndex, accepted: Ballot| {
            let is_it = |ballot: ClaimedBallot| matches!(ballot, ClaimedBallot::AtLeast(ballot) if ballot >= accepted);
            claims.entries.iter().any(|claim| claim.index == slot && is_it(claim.ballot))
        };
        let accepted = slots.range(range.first.max(commit.next())..);
        let mut accepted = accepted.take_while(|(slot, _)| range.end.is_none_or(|end| **slot < end));
        match accepted.find(|(slot, ballot)| **ballot < range.below && !lists(**slot, **ballot)) {
            Some((slot, ballot)) => {
                let promised = range.below;
                violated!(
                    "accepted slots",
                    "node {node} promises {promised} without listing {slot}, which it accepted under {ballot}"
                )
            }
            None => Ok(()),
        }
    }

    pub(super) fn trimmed(&mut self, node: NodeId, base: LogIndex) {
        let slots = self.accepted.entry(node).or_default();
        *slots = slots.split_off(&base.next());
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.accepted.remove(&node);
    }
}
