//! The configuration in force at each index, computed from chosen entries and from the leaders' logs.
//!
//! ```text
//!   Raft          the latest configuration in the leader's log, at once (thesis §4.1)
//!   Multi-Paxos   slot s: the latest configuration chosen in slots up to s − α (Lamport, The Part-Time Parliament),
//!                 or up to s − 1 if it has the voters and stores of the one before, and changes are immediate
//!   others        slot s: the latest configuration chosen in slots up to s − 1
//! ```
//!
//! A change must name the version that follows the current version. Otherwise it is void at every node. A StopSign is
//! void if it does not name the current version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{
    AppliedMembership, AppliedState, Ballot, EngineSet, EngineStatus, Entry, Epoch, Era, LogIndex, Membership, NodeId,
    Payload, Role, SharedEntry, Write, WriteQuorum,
};

use super::{Families, Identity, Violation, violated};
use crate::protocol::Family;

/// The index of a configuration entry, and its configuration.
type IndexedConfig = (LogIndex, Arc<Membership>);

#[derive(Debug)]
pub(crate) struct Configurations {
    families: Families,
    window: u64,
    /// The initial configuration, then each chosen configuration that is not void, in order.
    chosen: Vec<IndexedConfig>,
    /// The index of each StopSign that was chosen and not void, in order, and the era that follows it.
    stop_signs: Vec<(LogIndex, Era)>,
    /// QuePaxa: the epoch that follows each chosen entry that ends an epoch. An era begins without one.
    epochs: BTreeMap<LogIndex, Option<Epoch>>,
    /// Every entry up to here is chosen.
    chosen_through: LogIndex,
    /// The configurations in each node's log, as of the last write that its engine issued.
    logs: BTreeMap<NodeId, BTreeMap<LogIndex, Arc<Membership>>>,
    /// Raft: the configurations in the log of each term's leader, from the one in force at its election.
    leader_logs: BTreeMap<u64, BTreeMap<LogIndex, Arc<Membership>>>,
    /// The members of any configuration. Learners count: others may already know of their promotion.
    members: BTreeSet<Identity>,
    /// The voters of any configuration, chosen or not.
    voters: BTreeSet<NodeId>,
    last_led: BTreeMap<NodeId, Ballot>,
    /// The commit index of each node after its previous step.
    last_commit: BTreeMap<NodeId, LogIndex>,
    /// Whether commits, rather than disks, determine what is chosen. A configuration may then stay in force until its
    /// successor is committed.
    pub(super) follows_commits: bool,
    pub(super) write_quorum: WriteQuorum,
    /// The engines, which say what is recoverable without a quorum.
    pub(super) engines: Option<EngineSet>,
    /// Multi-Paxos: a change that alters no quorum takes effect in the next slot.
    pub(super) immediate_changes: bool,
}

pub(super) fn config_of(entry: &Entry) -> Option<&Arc<Membership>> {
    match &entry.payload {
        Payload::Membership { membership, .. } => Some(membership),
        _ => None,
    }
}

fn voter_identities(members: &Membership) -> impl Iterator<Item = Identity> + '_ {
    members.all_voters().filter_map(|node| Some((node, members.members.get(&node)?.store)))
}

fn latest_config(log: &BTreeMap<LogIndex, Arc<Membership>>, through: LogIndex) -> Option<IndexedConfig> {
    log.range(..=through).next_back().map(|(index, members)| (*index, members.clone()))
}

impl Configurations {
    pub(super) fn new(families: Families, founders: Membership, window: u64) -> Configurations {
        let founders = Arc::new(founders);
        let mut configurations = Configurations {
            families,
            window,
            chosen: vec![(LogIndex::ZERO, founders.clone())],
            stop_signs: Vec::new(),
            epochs: BTreeMap::new(),
            chosen_through: LogIndex::ZERO,
            logs: BTreeMap::new(),
            leader_logs: BTreeMap::new(),
            members: BTreeSet::new(),
            voters: BTreeSet::new(),
            last_led: BTreeMap::new(),
            last_commit: BTreeMap::new(),
            follows_commits: false,
            write_quorum: WriteQuorum::Majority,
            engines: None,
            immediate_changes: false,
        };
        configurations.add_members(&founders);
        configurations
    }

    fn add_members(&mut self, members: &Membership) {
        self.members.extend(members.members.iter().map(|(node, member)| (*node, member.store)));
        self.voters.extend(members.all_voters());
    }

    /// Returns the era of an index, according to the StopSigns chosen so far.
    pub(crate) fn era_at(&self, index: LogIndex) -> Era {
        let before = self.stop_signs.partition_point(|(stop_sign, _)| *stop_sign < index);
        self.stop_signs[..before].last().map_or(Era::FIRST, |(_, era)| *era)
    }

    /// Returns the epoch of a slot, if an entry of the slot's era has named a leader.
    fn epoch_at(&self, slot: LogIndex) -> Option<Epoch> {
        self.epochs.range(..slot).next_back().and_then(|(_, epoch)| *epoch)
    }

    /// Returns the ballot of a slot's epoch in QuePaxa, according to the entries chosen so far.
    pub(super) fn ballot_at(&self, slot: LogIndex) -> Ballot {
        let first = || Ballot::new(self.era_at(slot).first_ballot().round + 1, NodeId::NONE);
        self.epoch_at(slot).map_or_else(first, |epoch| epoch.ballot)
    }

    /// Returns whether an entry of QuePaxa lies above the end of its epoch.
    pub(super) fn is_void(&self, index: LogIndex, ballot: Ballot) -> bool {
        self.families.is_quepaxa(ballot.era()) && ballot.round < self.ballot_at(index).round
    }

    /// Returns whether a committed entry must be on a write quorum of disks.
    pub(super) fn needs_quorum(&self, entry: &Entry) -> bool {
        self.engines.is_none_or(|engines| engines.in_era(self.era_at(entry.index)).needs_quorum(&entry.payload))
    }

    fn era_base(&self, era: Era) -> LogIndex {
        self.stop_signs.iter().take(era.number as usize).next_back().map_or(LogIndex::ZERO, |(index, _)| *index)
    }

    /// Returns how many slots after its entry at `since` a configuration takes effect.
    fn delay(&self, since: LogIndex) -> u64 {
        if since == LogIndex::ZERO || self.families.is_raft(self.era_at(since)) {
            return 0;
        }
        if self.families.reports_decisions(self.era_at(since)) {
            return 1;
        }
        let change = self.chosen.windows(2).rev().find(|pair| pair[1].0 == since);
        let keeps_voters = change.is_some_and(|pair| voter_identities(&pair[0].1).eq(voter_identities(&pair[1].1)));
        if self.immediate_changes && keeps_voters { 1 } else { self.window }
    }

    pub(crate) fn chosen(&self) -> &[IndexedConfig] {
        &self.chosen
    }

    /// The latest configuration that is chosen.
    pub(crate) fn latest_chosen(&self) -> &IndexedConfig {
        &self.chosen[self.chosen.len() - 1]
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = &Arc<Membership>> {
        let above = self.latest_chosen().0.next();
        self.logs.values().flat_map(move |log| log.range(above..)).map(|(_, members)| members)
    }

    /// The last index before a configuration at `since` takes effect.
    pub(crate) fn last_before(&self, since: LogIndex) -> LogIndex {
        LogIndex(since.0 + self.delay(since).saturating_sub(1))
    }

    /// The configuration in force at a slot.
    pub(super) fn config_at(&self, slot: LogIndex) -> IndexedConfig {
        let is_in_force = |(since, _): &&IndexedConfig| since.0 + self.delay(*since) <= slot.0;
        self.chosen.iter().rev().find(is_in_force).unwrap_or(&self.chosen[0]).clone()
    }

    /// Whether the configuration of a slot is known, so that the slot may hold a value.
    pub(super) fn is_known(&self, slot: LogIndex) -> bool {
        self.families.is_raft(self.era_at(slot)) || slot.0 <= self.chosen_through.0 + self.window
    }

    /// Returns the configurations under which an entry may have been counted. In Raft, these are the configuration in
    /// force at the entry and all later configurations of its leader.
    pub(super) fn counted_by(&self, index: LogIndex, ballot: Ballot) -> Vec<IndexedConfig> {
        if !self.families.is_raft(ballot.era()) {
            return vec![self.config_at(index)];
        }
        let Some(log) = self.leader_logs.get(&ballot.round) else { return vec![self.config_at(index)] };
        let first = latest_config(log, index).map_or(index, |(since, _)| since);
        log.range(first..).map(|(since, members)| (*since, members.clone())).collect()
    }

    /// Returns the configuration in force at `index` and all later configurations. At least one of them must keep the
    /// entry on a quorum of disks. With `follows_commits`, the preceding configuration counts too.
    pub(super) fn held_by(&self, index: LogIndex) -> impl Iterator<Item = &Arc<Membership>> {
        let first = self.config_at(index).0;
        let first = if self.follows_commits { self.config_at(first.previous()).0 } else { first };
        let later = self.chosen.iter().filter(move |(since, _)| *since >= first).map(|(_, members)| members);
        later.chain(self.open())
    }

    /// Returns the configurations after `entry` by which a Raft leader may have counted it, even if they have been
    /// overwritten since. Take a leader of four voters that appends the removal of one, commits an earlier entry with two
    /// of three, and fails. That entry is safe on two of four disks, because every election quorum has one of them.
    pub(super) fn appended_after(&self, entry: &Entry) -> impl Iterator<Item = &Arc<Membership>> {
        let index = entry.index;
        let logs = self.leader_logs.range(entry.ballot.round..).map(|(_, log)| log);
        logs.flat_map(move |log| log.range(index..)).map(|(_, members)| members)
    }

    /// Records the configurations that are chosen up to `through`. Each must be a valid step from its predecessor. Raft
    /// allows adding or removing one voter, or joint consensus (thesis §4.3). Multi-Paxos allows any change once the
    /// predecessor is in force, and so does QuePaxa. Stops at a StopSign that ends the era, and returns its index.
    pub(super) fn add_chosen(
        &mut self,
        through: LogIndex,
        at: impl Fn(LogIndex) -> Option<SharedEntry>,
    ) -> Result<Option<LogIndex>, Violation> {
        while self.chosen_through < through {
            self.chosen_through = self.chosen_through.next();
            let Some(entry) = at(self.chosen_through) else { continue };
            let (since, before) = self.latest_chosen().clone();
            let is_in_force = since.0 + self.delay(since) <= entry.index.0;
            if let Payload::Leader(epoch) = &entry.payload {
                self.add_leader(entry.index, *epoch)?;
            }
            if let Payload::StopSign { membership, position, .. } = &entry.payload
                && membership.version == before.version
            {
                self.stop_signs.push((entry.index, self.era_at(entry.index).next(*position)));
                self.epochs.insert(entry.index, None);
                if before.is_joint() || !is_in_force {
                    return violated!("eras", "an era ends at {}, during the change to {before:?}", entry.index);
                }
                return Ok(Some(entry.index));
            }
            let Some(members) = config_of(&entry).filter(|members| members.version == before.version + 1) else {
                continue;
            };
            let moved = before.voters.symmetric_difference(&members.voters).count();
            // Only majority quorums are guaranteed to intersect after one voter is added.
            let moved_max = usize::from(self.write_quorum == WriteQuorum::Majority);
            let is_one_step = match (self.families.of(entry.ballot.era()), before.is_joint()) {
                (Family::Paxos, _) => is_in_force,
                (Family::QuePaxa | Family::General, _) => !members.is_joint(),
                (Family::Raft, true) => moved == 0 && !members.is_joint(),
                (Family::Raft, false) => {
                    moved <= moved_max || (members.is_joint() && members.outgoing == before.voters)
                }
            };
            self.chosen.push((entry.index, members.clone()));
            self.add_members(members);
            self.continue_epoch(entry.index, members);
            if !is_one_step {
                return violated!(
                    "membership",
                    "{members:?}, chosen at {}, is more than one step from {before:?}",
                    entry.index
                );
            }
        }
        Ok(None)
    }

    /// Records a chosen entry that names a leader. The leader must be a voter, and its round must be new.
    fn add_leader(&mut self, index: LogIndex, epoch: Epoch) -> Result<(), Violation> {
        // Only QuePaxa has an epoch before the first leader of an era.
        let (era, ballot) = (self.era_at(index), epoch.ballot);
        let has_epoch = self.families.is_quepaxa(era) || self.epoch_at(index).is_some();
        let before = if has_epoch { self.ballot_at(index) } else { era.first_ballot() };
        self.epochs.insert(index, Some(epoch));
        if ballot.round <= before.round || ballot.era() != before.era() {
            return violated!("leadership", "epoch {ballot}, chosen at {index}, does not follow {before}");
        }
        if ballot.node != NodeId::NONE && !self.latest_chosen().1.is_voter(ballot.node) {
            return violated!("membership", "the leader of epoch {ballot}, chosen at {index}, is not a voter");
        }
        Ok(())
    }

    /// Begins the epoch that follows a membership change. It keeps the leader if that is still a voter.
    fn continue_epoch(&mut self, index: LogIndex, members: &Membership) {
        if let Some(Epoch { ballot, boot }) = self.epoch_at(index) {
            let leader = Some(ballot.node).filter(|node| members.voters.contains(node)).unwrap_or(NodeId::NONE);
            self.epochs.insert(index, Some(Epoch { ballot: Ballot::new(ballot.round + 1, leader), boot }));
        }
    }

    /// Records a write. Returns the term if the write changes the voters of that term's leader.
    pub(super) fn write_issued(&mut self, node: NodeId, write: &Write) -> Option<u64> {
        let log = self.logs.entry(node).or_default();
        if let Some(from) = write.remove_from {
            log.split_off(&from);
        }
        let mut changed = None;
        for entry in &write.entries {
            let own_term = Some(entry.ballot.round)
                .filter(|_| self.families.is_raft(entry.ballot.era()) && entry.ballot.node == node);
            if let Some(term) = own_term {
                let before = latest_config(log, LogIndex(entry.index.0.saturating_sub(1)));
                self.leader_logs.entry(term).or_insert_with(|| before.into_iter().collect());
            }
            match config_of(entry) {
                Some(members) => {
                    log.insert(entry.index, members.clone());
                    if let Some(term) = own_term {
                        self.leader_logs.entry(term).or_default().insert(entry.index, members.clone());
                        changed = Some(term);
                    }
                }
                None if log.is_empty() => {}
                None => drop(log.remove(&entry.index)),
            }
        }
        let config_of: Vec<Arc<Membership>> =
            write.entries.iter().filter_map(|entry| config_of(entry).cloned()).collect();
        config_of.iter().for_each(|members| self.add_members(members));
        changed
    }

    /// Records a node's start: the node has the configuration in its tables and the later configurations in its log.
    pub(super) fn started(&mut self, node: NodeId, state: &AppliedState, entries: &[SharedEntry]) {
        let applied = state.position.index;
        let above = entries.iter().filter(|entry| entry.index > applied);
        let above = above.filter_map(|entry| Some((entry.index, config_of(entry)?.clone())));
        self.logs.insert(node, table_config(state).chain(above).collect());
        self.last_led.remove(&node);
        self.last_commit.remove(&node);
    }

    pub(super) fn installed(&mut self, node: NodeId, state: &AppliedState) {
        let log = self.logs.entry(node).or_default();
        let above = log.split_off(&state.position.index.next());
        *log = table_config(state).chain(above).collect();
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.logs.remove(&node);
    }

    pub(super) fn voted(&self, (node, store): Identity) -> Result<(), Violation> {
        if self.members.contains(&(node, store)) {
            return Ok(());
        }
        violated!("membership", "node {node} votes with disk {store}, which is in no configuration")
    }

    pub(super) fn stepped(&mut self, node: NodeId, status: &EngineStatus) -> Result<(), Violation> {
        let (commit, era) = (status.commit_index, status.ballot.era());
        if era != self.era_at(commit.next()) {
            return violated!("eras", "node {node} is in era {} at commit index {commit}", era.number);
        }
        // Raft does not see the void changes of an earlier Multi-Paxos era.
        let base = self.era_base(era);
        if let Some(log) = self.logs.get_mut(&node) {
            log.retain(|index, _| *index > base || self.chosen.iter().any(|(since, _)| since == index));
        }
        let expected = match self.families.is_raft(era) {
            true => self.logs.get(&node).and_then(|log| log.values().next_back().cloned()),
            // A follower may not know yet that a configuration is chosen; it takes effect only `window` slots later.
            false => Some(self.config_at(commit.next()).1),
        };
        if let Some(expected) = expected.filter(|expected| *expected != status.membership) {
            let found = &status.membership;
            return violated!(
                "membership",
                "node {node} uses {found:?} at commit index {commit}, but {expected:?} is in force"
            );
        }
        let commit_before = self.last_commit.insert(node, commit).unwrap_or(commit);
        if status.role != Role::Leader || self.last_led.insert(node, status.ballot) == Some(status.ballot) {
            return Ok(());
        }
        if self.families.is_quepaxa(era) && status.ballot != self.ballot_at(commit.next()) {
            let (found, chosen) = (status.ballot, self.ballot_at(commit.next()));
            return violated!("leadership", "node {node} leads in {found}, but the epoch after {commit} is {chosen}");
        }
        let may_lead =
            if self.families.is_raft(era) { self.may_campaign(node, commit) } else { self.votes_soon(node, commit) };
        // If commits need no leader, one step can elect a voter and then commit its removal.
        if may_lead || self.families.is_general(era) && self.votes_soon(node, commit_before) {
            return Ok(());
        }
        violated!("membership", "node {node} is elected but is not a voter in {:?}", status.membership)
    }

    /// Whether the node is a voter in its latest configuration, or in one that it would fall back to (thesis §4.2.2).
    /// A learner may campaign too if another node's log can make it a voter, since it may block that node's election.
    fn may_campaign(&self, node: NodeId, commit: LogIndex) -> bool {
        let Some(log) = self.logs.get(&node) else { return self.latest_chosen().1.is_voter(node) };
        let latest_chosen = latest_config(log, commit).map_or(LogIndex::ZERO, |(since, _)| since);
        let may_block = |members: &Membership| members.learners.contains(&node) && self.voters.contains(&node);
        log.range(latest_chosen..).any(|(_, members)| members.is_voter(node) || may_block(members))
    }

    /// Whether the node is a voter for any slot that may be open.
    fn votes_soon(&self, node: NodeId, commit: LogIndex) -> bool {
        let window = commit.0 + 1..=commit.0 + self.window.max(1);
        window.map(LogIndex).any(|slot| self.config_at(slot).1.is_voter(node))
    }

    pub(super) fn applied(&self, node: NodeId, index: LogIndex, is_void: bool) -> Result<(), Violation> {
        let ends_era = self.stop_signs.iter().any(|(stop_sign, _)| *stop_sign == index);
        let counts = ends_era || self.chosen.iter().any(|(since, _)| *since == index);
        if counts != is_void {
            return Ok(());
        }
        let (found, expected) = if is_void { ("void", "valid") } else { ("valid", "void") };
        violated!("membership", "node {node} treats the membership change at {index} as {found}, but it is {expected}")
    }

    /// Returns the membership that tables with this applied index must hold.
    pub(super) fn applied_at(&self, index: LogIndex) -> AppliedMembership {
        let known = self.chosen.iter().take_while(|(since, _)| *since <= index).count().max(1);
        let (since, latest) = self.chosen[known - 1].clone();
        let era = self.era_at(index.next());
        let era_base = self.era_base(era);
        let previous = known.checked_sub(2).filter(|_| since > era_base).map(|place| self.chosen[place].1.clone());
        let voters = self.chosen[..known].iter().flat_map(|(_, members)| voter_identities(members));
        let epoch = self.epoch_at(index.next());
        AppliedMembership { latest, since, previous, voted: voters.collect(), era, era_base, epoch }
    }

    /// Checks the membership in a node's tables.
    pub(super) fn check_tables(&self, node: NodeId, state: &AppliedState) -> Result<(), Violation> {
        let index = state.position.index;
        let expected = self.applied_at(index);
        if index > self.chosen_through || state.membership.as_ref() == Some(&expected) {
            return Ok(());
        }
        let found = &state.membership;
        violated!("membership", "node {node} has membership {found:?} in its tables at {index}, not {expected:?}")
    }
}

fn table_config(state: &AppliedState) -> impl Iterator<Item = IndexedConfig> + use<> {
    state.membership.clone().into_iter().map(|applied| (applied.since, applied.latest))
}
