//! A node's ballot and commit index never decrease while it runs, and the ballot on its disk never decreases at all. In
//! Raft a durable vote never changes within its term (paper §5.2).

use std::collections::BTreeMap;
use std::fmt::Display;

use consensus_api::{Ballot, EngineStatus, LogIndex, NodeId, Write, decode_ballot};

use super::{Families, Violation, violated};

#[derive(Debug)]
pub(super) struct Ballots {
    families: Families,
    alive: BTreeMap<NodeId, (Ballot, LogIndex)>,
    on_disk: BTreeMap<NodeId, Ballot>,
}

fn went_back(node: NodeId, details: &str, from: impl Display, to: impl Display) -> Result<(), Violation> {
    violated!("ballots", "node {node}: {details} decreases from {from} to {to}")
}

impl Ballots {
    pub(super) fn new(families: Families) -> Ballots {
        Ballots { families, alive: BTreeMap::new(), on_disk: BTreeMap::new() }
    }

    pub(super) fn on_disk(&self, node: NodeId) -> Ballot {
        self.on_disk.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn started(&mut self, node: NodeId, status: &EngineStatus) -> Result<(), Violation> {
        let on_disk = self.on_disk(node);
        if status.ballot < on_disk {
            return went_back(node, "the ballot, after a restart,", on_disk, status.ballot);
        }
        self.alive.insert(node, (status.ballot, status.commit_index));
        Ok(())
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.alive.remove(&node);
        self.on_disk.remove(&node);
    }

    pub(super) fn stepped(&mut self, node: NodeId, status: &EngineStatus) -> Result<(), Violation> {
        let (ballot, commit) = self.alive.entry(node).or_default();
        if status.ballot < *ballot {
            return went_back(node, "the ballot", *ballot, status.ballot);
        }
        if status.commit_index < *commit {
            return went_back(node, "the commit index", *commit, status.commit_index);
        }
        (*ballot, *commit) = (status.ballot, status.commit_index);
        Ok(())
    }

    pub(super) fn written(&mut self, node: NodeId, write: &Write) -> Result<(), Violation> {
        let Some(hard_state) = &write.hard_state else { return Ok(()) };
        let ballot = decode_ballot(Some(hard_state)).map_err(|error| Violation::engine(node, error))?;
        let old = self.on_disk.entry(node).or_default();
        let second_vote = self.families.is_raft(ballot.era())
            && ballot.round == old.round
            && old.node != NodeId::NONE
            && ballot.node != old.node;
        if ballot < *old || second_vote {
            return went_back(node, "the ballot on disk", *old, ballot);
        }
        *old = ballot;
        Ok(())
    }
}
