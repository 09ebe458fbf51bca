//! One value is chosen for each index, computed from disks alone: a value is chosen once a quorum of the voters in
//! force there ([`configurations`](super::configurations)) has accepted it under one ballot (Paxos Made Simple §2.2).
//! Nodes commit only chosen values.
//!
//! In Raft a copy counts only in the entry's own term (figure 8 of the paper). An entry of the leader's own term that
//! reaches a majority also chooses the log below it (§5.4.2), read here from the disk that completed the majority. A
//! leader counts by the latest configuration in its log, which may be newer than the entry (thesis §4.1).
//!
//! In QuePaxa the ballots do not show what is chosen, so [`decisions`](super::decisions) reports it.
//!
//! Above the StopSign that ends an era, only values of later eras count.
//!
//! A voter is identified by its node and its disk: after a disk is replaced, what the old disk had accepted does not
//! count.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, LogIndex, LogStore, Membership, NodeId, SharedEntry, Write};

use super::configurations::Configurations;
use super::{Families, IdentifiedDisk, Identity, Violation, same_value, violated};

#[derive(Debug)]
pub(super) struct Chosen {
    families: Families,
    accepted: BTreeMap<(LogIndex, Ballot), BTreeSet<Identity>>,
    chosen: BTreeMap<LogIndex, SharedEntry>,
    through: LogIndex,
    /// The last Raft term in which an entry caused the log below it to be chosen.
    last_term: u64,
}

impl Chosen {
    pub(super) fn new(families: Families) -> Chosen {
        let (accepted, chosen) = (BTreeMap::new(), BTreeMap::new());
        Chosen { families, accepted, chosen, through: LogIndex::ZERO, last_term: 0 }
    }

    /// Records a durable write. `promised` is the ballot on the disk that performed the write.
    pub(super) fn written(
        &mut self,
        owner: Identity,
        promised: Ballot,
        write: &Write,
        (configurations, disks): (&mut Configurations, &[IdentifiedDisk<'_>]),
    ) -> Result<(), Violation> {
        if configurations.follows_commits {
            return Ok(());
        }
        for entry in &write.entries {
            let era = entry.ballot.era();
            if era > configurations.era_at(entry.index) {
                return violated!("eras", "node {} accepts {entry:?} before the start of its era", owner.0);
            }
            // The entry is void, is copied by a node that leaves its era, or proves nothing.
            if era < configurations.era_at(entry.index) || era < promised.era() || self.families.reports_decisions(era)
            {
                continue;
            }
            if self.families.is_raft(era) && entry.ballot.round != promised.round {
                continue;
            }
            if !configurations.is_known(entry.index) {
                let (node, index) = (owner.0, entry.index);
                return violated!("membership", "node {node} accepts {index} before the voters of that slot are known");
            }
            self.accepted.entry((entry.index, entry.ballot)).or_default().insert(owner);
            if self.has_quorum(entry.index, entry.ballot, configurations) {
                self.choose_with_all_below(owner, entry, disks)?;
                self.update_configurations(configurations)?;
            }
        }
        Ok(())
    }

    /// Records that a term's leader has changed its voters. Entries that it sent earlier may become chosen as a result.
    pub(super) fn voters_changed(
        &mut self,
        term: u64,
        configurations: &mut Configurations,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        let above = self.accepted.range((self.through.next(), Ballot::ZERO)..).map(|(place, _)| *place);
        let of_term: Vec<(LogIndex, Ballot)> = above.filter(|(_, ballot)| ballot.round == term).collect();
        for (index, ballot) in of_term {
            if !self.has_quorum(index, ballot, configurations) {
                continue;
            }
            let acceptors = self.accepted.get(&(index, ballot)).into_iter().flatten();
            let mut stored = acceptors.filter_map(|owner| {
                let (_, disk) = disks.iter().find(|(identity, _)| identity == owner)?;
                Some((*owner, disk.durable_entry(index).filter(|entry| entry.ballot == ballot)?))
            });
            if let Some((owner, entry)) = stored.next_back() {
                self.choose_with_all_below(owner, &entry, disks)?;
                self.update_configurations(configurations)?;
            }
        }
        Ok(())
    }

    fn has_quorum(&self, index: LogIndex, ballot: Ballot, configurations: &Configurations) -> bool {
        let Some(acceptors) = self.accepted.get(&(index, ballot)) else { return false };
        let accepted = |members: &Membership, node: NodeId| {
            members.members.get(&node).is_some_and(|member| acceptors.contains(&(node, member.store)))
        };
        let counting = configurations.counted_by(index, ballot);
        counting.iter().any(|(_, members)| {
            members.quorums().for_writes(configurations.write_quorum).reached(|node| accepted(members, node))
        })
    }

    fn choose_with_all_below(
        &mut self,
        owner: Identity,
        entry: &SharedEntry,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        if self.families.is_raft(entry.ballot.era()) {
            self.choose_below(owner, entry, disks)?;
        }
        self.choose(entry)
    }

    fn update_configurations(&mut self, configurations: &mut Configurations) -> Result<(), Violation> {
        if let Some(stop_sign) = configurations.add_chosen(self.through, |index| self.chosen.get(&index).cloned())? {
            self.through = stop_sign;
            self.chosen.split_off(&stop_sign.next());
            self.accepted.split_off(&(stop_sign.next(), Ballot::ZERO));
        }
        Ok(())
    }

    pub(super) fn through(&self) -> LogIndex {
        self.through
    }

    /// Treats a committed entry as chosen, whatever the disks show.
    pub(super) fn assume(&mut self, entry: &SharedEntry, configurations: &mut Configurations) -> Result<(), Violation> {
        self.choose(entry)?;
        self.update_configurations(configurations)
    }

    pub(super) fn at(&self, index: LogIndex) -> Option<&SharedEntry> {
        self.chosen.get(&index)
    }

    fn choose(&mut self, entry: &SharedEntry) -> Result<(), Violation> {
        let expected = self.chosen.entry(entry.index).or_insert_with(|| entry.clone());
        if !same_value(expected, entry) {
            return violated!("chosen", "a quorum has accepted {entry:?}, but {expected:?} was chosen there");
        }
        while self.chosen.contains_key(&self.through.next()) {
            self.through = self.through.next();
        }
        Ok(())
    }

    fn choose_below(
        &mut self,
        owner: Identity,
        entry: &SharedEntry,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        let Some((_, disk)) = disks.iter().find(|(identity, _)| *identity == owner) else { return Ok(()) };
        // A later write of the same sync may have replaced the entry; the disk then no longer shows the log below it.
        if disk.durable_entry(entry.index).is_none_or(|stored| stored.ballot != entry.ballot) {
            return Ok(());
        }
        // The first entry of a term shows whether the leader lacks a chosen entry. By log matching, later entries have
        // the same log below them.
        let is_first = std::mem::replace(&mut self.last_term, entry.ballot.round) != entry.ballot.round;
        let mut index = if is_first { disk.base().index.next() } else { self.through.next() };
        while index < entry.index {
            if let Some(below) = disk.durable_entry(index) {
                self.choose(&below)?;
            }
            index = index.next();
        }
        Ok(())
    }

    pub(super) fn committed(&self, node: NodeId, entry: &SharedEntry) -> Result<(), Violation> {
        match self.chosen.get(&entry.index) {
            Some(chosen) if same_value(chosen, entry) => Ok(()),
            chosen => violated!("chosen", "node {node} commits {entry:?}, but the disks show {chosen:?} as chosen"),
        }
    }
}
