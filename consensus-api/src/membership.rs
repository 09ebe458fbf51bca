//! The members of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, Era, LogIndex, NodeId, StoreId};
use crate::quorum::Quorums;
use crate::write_quorum::WriteQuorum;

/// The maximum number of members, learners included.
pub const MEMBERS_MAX: usize = 32;

/// A voter or a learner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The `host:port` of the member's peer endpoint.
    pub address: String,
    /// The id of the member's store. A member that returns with a different store id has lost its promises, and must
    /// not vote.
    pub store: StoreId,
    /// The leader priority. A leader transfers its leadership to a healthy voter whose priority is higher than its own.
    /// The default is zero.
    pub priority: u8,
}

/// A configuration of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// The number of changes before this configuration. Each change names the version that it follows, so of two
    /// changes to the same configuration only one takes effect.
    pub version: u64,
    /// The voters. During a change, these are the incoming voters.
    pub voters: BTreeSet<NodeId>,
    /// The previous voters during a change, when both majorities must agree (Raft's joint consensus). The set is empty
    /// otherwise.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// The address, store and priority of every voter and learner.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// Creates a configuration at version zero in which all the given members are voters.
    pub fn of_voters(members: impl IntoIterator<Item = (NodeId, Member)>) -> Membership {
        let members: BTreeMap<NodeId, Member> = members.into_iter().collect();
        Membership { voters: members.keys().copied().collect(), members, ..Membership::default() }
    }

    /// Returns the majorities of the voters. With flexible quorums, add [`Quorums::for_writes`] or
    /// [`Quorums::for_elections`].
    pub fn quorums(&self) -> Quorums<'_> {
        Quorums::new(&self.voters, &self.outgoing)
    }

    /// Returns whether some voters can commit although they are too few to elect a leader.
    pub fn has_small_write_quorum(&self, quorum: WriteQuorum) -> bool {
        [self.voters.len(), self.outgoing.len()].into_iter().any(|it| quorum.write_size(it) < quorum.election_size(it))
    }

    /// Returns whether this is a joint configuration, in which two majorities decide.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether the node votes, in either half of a joint configuration.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns whether the node is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Returns the voters of both halves, in order of id.
    pub fn all_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.union(&self.outgoing).copied()
    }

    /// Returns all voters and learners except `me`, in order of id.
    pub fn peers_of(&self, me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let everyone: BTreeSet<NodeId> = self.all_voters().chain(self.learners.iter().copied()).collect();
        everyone.into_iter().filter(move |node| *node != me)
    }

    /// Returns the node's leader priority, or zero if the node is not a member.
    pub fn priority(&self, node: NodeId) -> u8 {
        self.members.get(&node).map_or(0, |member| member.priority)
    }

    /// Returns whether both configurations have the same members in the same roles, ignoring their versions.
    pub fn same_members(&self, other: &Membership) -> bool {
        let Membership { version: _, voters, outgoing, learners, members } = self;
        (voters, outgoing, learners, members) == (&other.voters, &other.outgoing, &other.learners, &other.members)
    }

    /// Returns whether both configurations have the same voters with the same stores. They may differ in learners,
    /// addresses and priorities.
    pub fn same_quorums(&self, other: &Membership) -> bool {
        let store = |membership: &Membership, node| membership.members.get(&node).map(|member| member.store);
        (&self.voters, &self.outgoing) == (&other.voters, &other.outgoing)
            && self.all_voters().all(|node| store(self, node) == store(other, node))
    }

    /// Returns the approximate size that counts against byte limits.
    pub fn size_bytes(&self) -> usize {
        self.members.values().map(|member| 48 + member.address.len()).sum::<usize>()
            + 8 * (self.voters.len() + self.outgoing.len() + self.learners.len())
    }
}

/// A state machine's reply to a membership change or a StopSign that is void.
pub const VOID_REPLY: &[u8] = b"void";

/// A part of the log with one leader and one configuration, in a protocol that agrees on its leader through the log.
/// A [`Payload::Leader`](crate::Payload::Leader) or a membership change begins the next epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// The number of the epoch, and its leader. The leader is [`NodeId::NONE`] if a membership change has removed it.
    pub ballot: Ballot,
    /// The leader's boot id. After a restart the node no longer leads, since it may have forgotten its proposals.
    pub boot: u64,
}

/// The members in the state machine's tables, which are the same at every replica.
///
/// ```text
///   entries    … members v3 at 40 …………… members v4 at 90 …………………… applied
///                    previous                 latest, since 90
/// ```
///
/// It has two configurations because in Multi-Paxos a change takes effect some slots after its entry. A node that
/// restarts in between needs the previous configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppliedMembership {
    /// The configuration of the latest change, or the initial configuration.
    pub latest: Arc<Membership>,
    /// The index of the latest change, or zero for the initial configuration.
    pub since: LogIndex,
    /// The configuration before the latest change. It is `None` until the first change of an era.
    pub previous: Option<Arc<Membership>>,
    /// Every node that has ever voted, with its store.
    pub voted: BTreeMap<NodeId, StoreId>,
    /// The era of the next entry.
    pub era: Era,
    /// The index of the StopSign before the current era, or zero in the first era.
    pub era_base: LogIndex,
    /// The epoch of the next entry, or `None` if no entry of this era has named a leader.
    pub epoch: Option<Epoch>,
}

impl AppliedMembership {
    /// Creates the state of a newly bootstrapped cluster, before any change.
    pub fn initial(founders: Arc<Membership>) -> AppliedMembership {
        let mut applied = AppliedMembership {
            latest: founders,
            since: LogIndex::ZERO,
            previous: None,
            voted: BTreeMap::new(),
            era: Era::FIRST,
            era_base: LogIndex::ZERO,
            epoch: None,
        };
        applied.remember_voters();
        applied
    }

    fn remember_voters(&mut self) {
        let members = self.latest.all_voters().filter_map(|node| Some((node, self.latest.members.get(&node)?.store)));
        self.voted.extend(members);
    }

    /// Applies the membership change at `index`. Returns false if the change is void because it does not follow the
    /// current version. Every replica reaches the same decision, since this depends on committed entries only.
    ///
    /// Void changes occur in a protocol that decides each slot by itself. A leader proposes v4 at 90 and is partitioned.
    /// The next leader has not seen that entry and proposes another v4 at 85. A third leader may find both.
    pub fn apply(&mut self, index: LogIndex, members: &Arc<Membership>) -> bool {
        if members.version != self.latest.version + 1 {
            return false;
        }
        if let Some(Epoch { ballot, .. }) = &mut self.epoch {
            let leader = if members.is_voter(ballot.node) { ballot.node } else { NodeId::NONE };
            *ballot = Ballot::new(ballot.round + 1, leader);
        }
        self.previous = Some(std::mem::replace(&mut self.latest, members.clone()));
        self.since = index;
        self.remember_voters();
        true
    }

    /// Applies the StopSign at `index`. Returns false if it is void because the members have changed since it was
    /// proposed: as with a void change, a Multi-Paxos leader may find it behind a change that is not in force yet.
    pub fn end_era(&mut self, index: LogIndex, members: &Arc<Membership>, position: u8) -> bool {
        if members.version != self.latest.version {
            return false;
        }
        // With the previous members, Multi-Paxos would let them decide for α slots after a change that Raft has
        // completed.
        (self.latest, self.previous) = (members.clone(), None);
        (self.era, self.era_base, self.epoch) = (self.era.next(position), index, None);
        true
    }

    /// Returns the first member whose store differs from the store that has voted under its id, and that earlier store.
    /// Such a change must be rejected: a node id keeps its store forever.
    ///
    /// Otherwise a member that lags behind would trust the new store's vote. Take nodes 1, 2 and 3, where 3 lags and 2
    /// has lost its disk and was added again with a blank store. Node 3 could be elected by itself and the new 2,
    /// although neither has the entries that 1 and the old 2 have committed.
    pub fn replaced_store(&self, members: &Membership) -> Option<(NodeId, StoreId)> {
        let voted = |node| self.voted.get(node).copied();
        let differs = members.members.iter().filter_map(|(node, member)| Some((*node, voted(node)?, member.store)));
        differs.into_iter().find(|(_, known, store)| known != store).map(|(node, known, _)| (node, known))
    }

    /// Returns the configuration at `index`, if a change takes effect `window` slots after its entry. `index` must be
    /// above the applied index, by at most `window`.
    pub fn config_at(&self, index: LogIndex, window: u64) -> &Arc<Membership> {
        match &self.previous {
            Some(previous) if index.0 < self.effective_from(window).0 => previous,
            _ => &self.latest,
        }
    }

    /// Returns the first index at which the latest configuration is in effect, if a change takes effect `window` slots
    /// after its entry.
    pub fn effective_from(&self, window: u64) -> LogIndex {
        if self.previous.is_none() { LogIndex::ZERO } else { LogIndex(self.since.0.saturating_add(window)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(version: u64, voters: &[u64]) -> Arc<Membership> {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        let members = voters.iter().map(|voter| (NodeId(*voter), member.clone()));
        Arc::new(Membership { version, ..Membership::of_voters(members) })
    }

    #[test]
    fn a_change_to_an_outdated_version_is_void() {
        let mut applied = AppliedMembership::initial(members(0, &[1]));
        assert!(applied.apply(LogIndex(5), &members(1, &[1, 2])));
        let before = applied.clone();
        assert!(!applied.apply(LogIndex(6), &members(1, &[1, 3])), "it follows the founders");
        assert!(!applied.apply(LogIndex(7), &members(3, &[1, 3])));
        assert_eq!(applied, before);
        assert!(applied.apply(LogIndex(8), &members(2, &[1, 3])));
    }

    #[test]
    fn only_voters_and_their_stores_make_the_quorums() {
        let before = members(0, &[1, 2]);
        let keeps_quorums = |change: fn(&mut Membership)| {
            let mut after = Membership::clone(&before);
            change(&mut after);
            before.same_quorums(&after)
        };
        assert!(keeps_quorums(|it| it.learners = [NodeId(3)].into()));
        assert!(keeps_quorums(|it| it.members.values_mut().for_each(|member| member.address.push('0'))));
        assert!(!keeps_quorums(|it| it.members.values_mut().for_each(|member| member.store = StoreId(9))));
        assert!(!keeps_quorums(|it| it.voters = [NodeId(1)].into()));
        assert!(!keeps_quorums(|it| it.outgoing = [NodeId(1)].into()));
    }

    #[test]
    fn a_removed_voter_keeps_its_store() {
        let mut applied = AppliedMembership::initial(members(0, &[1, 2]));
        assert!(applied.apply(LogIndex(5), &members(1, &[1])));
        assert_eq!(applied.replaced_store(&members(1, &[1, 2, 3])), None);
        let mut replaced = Membership::clone(&members(1, &[1, 2, 3]));
        for member in replaced.members.values_mut() {
            member.store = StoreId(9);
        }
        replaced.members.remove(&NodeId(1));
        assert_eq!(applied.replaced_store(&replaced), Some((NodeId(2), StoreId(1))), "3 has never voted");
    }

    #[test]
    fn the_previous_members_decide_until_the_window_has_passed() {
        let (founders, next) = (members(0, &[1]), members(1, &[2]));
        let mut applied = AppliedMembership::initial(founders.clone());
        assert_eq!(*applied.config_at(LogIndex(1), 4), founders);
        assert!(applied.apply(LogIndex(5), &next));
        assert_eq!(*applied.config_at(LogIndex(8), 4), founders);
        assert_eq!(*applied.config_at(LogIndex(9), 4), next);
        assert_eq!((applied.effective_from(4), applied.effective_from(0)), (LogIndex(9), LogIndex(5)));
    }

    #[test]
    fn a_change_begins_the_next_epoch_and_a_stop_sign_ends_all_epochs() {
        let epoch = |round, node| Some(Epoch { ballot: Ballot::new(round, node), boot: 3 });
        let founded = AppliedMembership::initial(members(0, &[1]));
        let mut applied = AppliedMembership { epoch: epoch(2, NodeId(1)), ..founded };
        assert!(applied.apply(LogIndex(5), &members(1, &[1, 2])));
        assert!(!applied.apply(LogIndex(6), &members(1, &[2])));
        assert_eq!(applied.epoch, epoch(3, NodeId(1)));
        assert!(applied.apply(LogIndex(7), &members(2, &[2])));
        assert!(!applied.end_era(LogIndex(8), &members(1, &[1, 2]), 2));
        assert_eq!(applied.epoch, epoch(4, NodeId::NONE), "the change has removed the leader");
        assert!(applied.end_era(LogIndex(9), &members(2, &[2]), 2));
        assert!(applied.apply(LogIndex(10), &members(3, &[2, 3])));
        assert_eq!((applied.era, applied.epoch), (Era { number: 1, position: 2 }, None));
    }
}
