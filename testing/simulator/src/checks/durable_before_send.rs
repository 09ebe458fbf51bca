//! A message leaves only after its sender's disk holds what the message claims: a ballot, a vote, accepted entries. A
//! violation would rarely show otherwise, since it takes a crash at the right moment.
//!
//! A Raft follower acknowledges a prefix of the leader's log without naming ballots. So this check records the leader's
//! log from the messages that it has sent, and compares the follower's disk with it.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogIndex, LogStore, NodeId, decode_ballot};
use engine_multipaxos::message::NewLeader;

use super::configurations::Configurations;
use super::passed_over::PassedOver;
use super::{Families, NodeDisk, Violation, violated};
use crate::disk::Disk;
use crate::protocol::{CarriedEntries, ClaimedBallot, DurableClaims, EntryClaim};

/// The number of recent terms for which the leader's log is kept.
const TERMS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct DurableBeforeSend {
    families: Families,
    leader_logs: BTreeMap<u64, BTreeMap<LogIndex, u64>>,
}

fn claimed_ballot(claim: &EntryClaim) -> Ballot {
    let (ClaimedBallot::AtLeast(ballot) | ClaimedBallot::LeaderOf(ballot)) = claim.ballot;
    ballot
}

/// Returns whether the disk shows only the fast path's register in a slot of QuePaxa. Without a slot state, an entry
/// whose ballot names no leader is decided, and needs no register.
fn lacks_register(disk: &Disk, claim: &EntryClaim) -> bool {
    let is_fast = |ballot: Ballot| ballot.round == claimed_ballot(claim).round && ballot.node != NodeId::NONE;
    !disk.has_slot_state(claim.index) && disk.durable_entry(claim.index).is_some_and(|entry| is_fast(entry.ballot))
}

impl DurableBeforeSend {
    pub(super) fn new(families: Families) -> DurableBeforeSend {
        DurableBeforeSend { families, leader_logs: BTreeMap::new() }
    }

    /// Checks a message. `commit` is the sender's commit index.
    pub(super) fn sent(
        &self,
        (node, disk): NodeDisk<'_>,
        commit: LogIndex,
        claims: &DurableClaims,
        (configurations, passed_over): (&Configurations, &PassedOver),
    ) -> Result<(), Violation> {
        let on_disk = decode_ballot(disk.durable_hard_state().as_deref()).unwrap_or_default();
        if let Some(ballot) = claims.ballot
            && !self.covers(on_disk, ballot)
        {
            return violated!("durability", "node {node} sends ballot {ballot}, but its disk holds {on_disk}");
        }
        // A later write of the same sync may have removed a void entry.
        let valid =
            || claims.entries.iter().filter(|claim| !configurations.is_void(claim.index, claimed_ballot(claim)));
        let mut registers = valid().filter(|claim| claim.index > commit && claims.slot_states.contains(&claim.index));
        if let Some(EntryClaim { index, .. }) = registers.find(|claim| lacks_register(disk, claim)) {
            return violated!(
                "durability",
                "node {node} reports the register of {index}, which its disk does not hold"
            );
        }
        match valid().find(|claim| !self.holds(disk, on_disk, claim, passed_over)) {
            Some(EntryClaim { index, ballot }) => {
                violated!("durability", "node {node} acknowledges {index} {ballot}, which its disk does not hold")
            }
            None => Ok(()),
        }
    }

    pub(super) fn record_leader_log(&mut self, carried: &CarriedEntries<'_>) {
        let Some((ballot, prev)) =
            carried.ballot.zip(carried.prev).filter(|(ballot, _)| self.families.is_raft(ballot.era()))
        else {
            return;
        };
        let log = self.leader_logs.entry(ballot.round).or_default();
        log.insert(prev.index, prev.ballot.round);
        log.extend(carried.entries.iter().map(|entry| (entry.index, entry.ballot.round)));
        while self.leader_logs.len() > TERMS_MAX {
            self.leader_logs.pop_first();
        }
    }

    /// Returns whether the ballot on disk covers the claimed ballot. In Raft, a claim without a node (`NodeId::NONE`)
    /// covers only the term, and a claim with a node also covers the vote.
    fn covers(&self, on_disk: Ballot, ballot: Ballot) -> bool {
        if self.families.is_raft(ballot.era()) && on_disk.round == ballot.round {
            return ballot.node == NodeId::NONE || ballot.node == on_disk.node;
        }
        on_disk >= ballot
    }

    /// Returns whether the disk backs the claim. A trimmed entry was durable, and so was an entry that a leader of a
    /// later term has replaced. For example, node 2 accepts entry 245 in term 1, a leader of term 2 replaces it, and
    /// both writes are durable before the first response leaves. The response was true in term 1, and a leader of term
    /// 2 that lacks 245 was elected without node 2's vote.
    fn holds(&self, disk: &Disk, on_disk: Ballot, claim: &EntryClaim, passed_over: &PassedOver) -> bool {
        let is_replaced = |ballot: Ballot| self.families.is_raft(ballot.era()) && on_disk.round > ballot.round;
        // When an era ends, its entries are replaced by the committed entries.
        let claimed = claimed_ballot(claim);
        if disk.base().index >= claim.index
            || on_disk.era() > claimed.era()
            || matches!(claim.ballot, ClaimedBallot::LeaderOf(ballot) if is_replaced(ballot))
        {
            return true;
        }
        let Some(entry) = disk.durable_entry(claim.index) else {
            // A later write of the same sync may have removed a value that a new leader has passed over. The disk holds
            // only the fact of the sync's last new leader.
            let new_leader = NewLeader::stored_in(disk.durable_hard_state().as_deref());
            return new_leader.is_ok_and(|it| {
                self.families.keeps_slots(claimed.era()) && passed_over.contains(it.ballot, (claim.index, claimed))
            });
        };
        match claim.ballot {
            // An entry with a higher ballot has replaced the accepted one.
            ClaimedBallot::AtLeast(ballot) => entry.ballot >= ballot,
            // The follower's commit index may be above everything that this leader has sent.
            ClaimedBallot::LeaderOf(ballot) => {
                let leader_round = self.leader_logs.get(&ballot.round).and_then(|log| log.get(&claim.index));
                // A leader names the StopSign before its era by the era's first ballot.
                let held = entry.ballot.max(ballot.era().first_ballot());
                leader_round.is_none_or(|round| held.round == *round)
            }
        }
    }
}
