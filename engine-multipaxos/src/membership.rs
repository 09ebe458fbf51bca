//! Configurations, each of which decides the slots from α after its entry on ([`RECONFIGURATION_WINDOW`],
//! Lamport's α; "Paxos Made Simple" §3).
//!
//! ```text
//!                    t                        t+α
//!   ─────────────────┬─────────────────────────┬─────────────────────────────
//!     old members    │  old members            │  new members
//!   ─────────────────┴─────────────────────────┴─────────────────────────────
//!        the change is chosen here      and is in force from here on
//!
//!   a leader that proposes it:   ──▶ phase 1 with the new members from t+α on (prepare_new_config.rs)
//!                                ──▶ no-ops up to there, so that it takes effect
//!                                ──▶ then a transfer of its leadership, if it was removed
//! ```
//!
//! **The rule.** A configuration whose entry is chosen in slot t decides the slots from t+α on. A leader proposes in
//! slot s only once it knows everything up to s−α to be chosen. So every proposer knows the configuration of s, and all
//! agree on it, because it is a function of chosen values alone. There are no joint configurations: one quorum
//! decides each slot. A change that was proposed to another configuration than the one it follows is void
//! ([`consensus_api::AppliedMembership::apply`]), by the same function.
//!
//! **Why not a barrier**: a configuration in force right after its slot, as soon as a leader has seen it chosen and
//! nothing else is open? A leader can ensure that for its own slots, but not for those of others:
//!
//! ```text
//!   1 leads {1, 2, 3} in 1.1    proposes {4, 5, 6} at t; only 1 accepts it, the other messages are delayed
//!   3 leads in 2.3              by 2 and 3, which have nothing at t: proposes a no-op there, which reaches no other
//!                               node, and a command at s = t+1, which 2 accepts too: it is chosen
//!   1 leads in 3.1              by 1 and 2: must propose its change at t again, and 3's command at s; 1 and 2 accept
//!                               both, and the command is acknowledged
//! ```
//!
//! With a barrier {4, 5, 6} decide after t and know nothing of s: the next leader that they elect fills it with another
//! value. Node 1 could not have prevented it, because another leader had opened s. With the window, s belongs to {1, 2,
//! 3}, whatever is chosen at t.
//!
//! **Why it is safe.** Each slot s is decided by Paxos among config(s), provided that every ballot that proposes in s
//! has the promises of a quorum of config(s). A leader is elected when it knows everything through P to be chosen, by a
//! quorum of each configuration that decides a slot of P+1 … P+α. These are at most two, the configuration in force and
//! the latest chosen configuration, because a change is proposed only when the previous change is in force. It proposes
//! in no other slots until it knows more to be chosen; if that adds another configuration, it asks its voters first,
//! under its own ballot. Acceptors have one promise for all slots, so their reports are then as good as at the
//! election.
//!
//! **Which configuration counts.** Acceptances count by the slot's own configuration; a read at index I by the
//! configuration of I+1, which is the first to choose anything that the read would miss ([`reads`](crate::reads));
//! leases and check-quorum by the configuration of the first slot that is not chosen.
//!
//! **A change that alters no quorum** (of a learner or an address) is in force from t+1 on, without no-ops or phase 1.
//! Slots above t may be open by then, and their proposers may not know of the change. But they count the same voters
//! with the same stores, and the argument above depends on nothing else. Such a change never lies in the window of a
//! change of voters, unless it is void: its proposer had the version before it in force, and proposed above the chosen
//! slots. So the latest two configurations still decide all open slots.
//!
//! **What it costs.** At most α slots are chosen per round trip, and a change of voters takes α−1 no-ops. The leader
//! proposes them together with the change: they lie in slots of the old voters, where any value may be proposed whether
//! or not the change is chosen. They are one [record](consensus_api::Record), so the change takes one round trip and
//! one sync, as in Raft. The next command waits for that round.
//!
//! Removed members must run until a write quorum of the new members knows all slots up to t+α−1 to be chosen, because
//! only the old members may know it: until then the leader reports that a change is pending. That knowledge must
//! survive a crash of all of them. The commit index is stored only along with other writes, and there may be none; so
//! each node writes to disk when a configuration takes effect, and reports how far it knows the log to be chosen once
//! that write is durable. Until then its heartbeat replies report the earlier commit index: they must not wait for a
//! slow disk.
//!
//! Removed members stay connected until they know of their removal, or for two election timeouts. A node that knows
//! that it was removed never campaigns.
//!
//! [`RECONFIGURATION_WINDOW`]: crate::options::RECONFIGURATION_WINDOW

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{LogIndex, Member, Membership, MonoTime, NodeId, Quorums, Rejection, WriteQuorum};
use engine_core::detector::QuorumActivity;

use crate::MultiPaxosProtocol;
use crate::log::Log;
use crate::message::{Message, ReadQuery};
use crate::role::{Progress, RoleState};

/// A removed peer is dropped after this many election timeouts, or earlier if it knows of its removal.
const REMOVED_PEER_TIMEOUTS: u32 = 2;

/// The configurations that decide the slots which may be proposed for now. A leader needs a quorum of each.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ActiveConfigs {
    /// The configuration in force: it decides the first slot that is not known to be chosen.
    pub(crate) current: Arc<Membership>,
    /// The latest chosen configuration, which decides the slot α above the chosen slots. It usually equals `current`.
    pub(crate) latest: Arc<Membership>,
    write_quorum: WriteQuorum,
}

/// A peer that is no longer a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RemovedPeer {
    member: Member,
    /// The peer knows of its removal once it knows that this slot is chosen.
    through: LogIndex,
    until: MonoTime,
}

impl ActiveConfigs {
    pub(crate) fn of(log: &Log) -> ActiveConfigs {
        ActiveConfigs {
            current: log.current_config().clone(),
            latest: log.configs().committed().latest.clone(),
            write_quorum: log.write_quorum,
        }
    }

    /// Returns the quorum rule that requires an election quorum of both configurations.
    pub(crate) fn election_quorums(&self) -> Quorums<'_> {
        static NONE: BTreeSet<NodeId> = BTreeSet::new();
        let is_one = self.current.voters == self.latest.voters;
        Quorums::new(&self.current.voters, if is_one { &NONE } else { &self.latest.voters })
            .for_elections(self.write_quorum)
    }

    pub(crate) fn has_election_quorum(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.election_quorums().reached(has)
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.current.voters.union(&self.latest.voters).copied().collect()
    }

    fn member(&self, node: NodeId) -> Option<&Member> {
        self.latest.members.get(&node).or_else(|| self.current.members.get(&node))
    }

    fn members(&self) -> BTreeMap<NodeId, Member> {
        self.current.members.clone().into_iter().chain(self.latest.members.clone()).collect()
    }

    fn versions(&self) -> (u64, u64) {
        (self.current.version, self.latest.version)
    }
}

impl MultiPaxosProtocol {
    /// Returns the configuration in force.
    pub(crate) fn current(&self) -> &Arc<Membership> {
        self.log.current_config()
    }

    /// Returns the latest chosen configuration.
    pub(crate) fn latest(&self) -> &Arc<Membership> {
        &self.log.configs().committed().latest
    }

    pub(crate) fn active_configs(&self) -> ActiveConfigs {
        ActiveConfigs::of(&self.log)
    }

    /// Returns whether the latest chosen configuration is in force.
    pub(crate) fn is_latest_active(&self) -> bool {
        self.current().version == self.latest().version
    }

    /// Returns whether this node may campaign. A node that may not campaign still promises a candidate that is not
    /// behind it, because the candidate may know a newer configuration in which this node is a voter.
    pub(crate) fn is_voter(&self) -> bool {
        self.config.is_voter_in(self.current()) || self.config.is_voter_in(self.latest())
    }

    /// Returns whether a change is proposed, or chosen and not in force; at the leader it stays true until a write
    /// quorum of the new voters durably knows that it is in force. Until then removed members must run: the others may
    /// have to learn it from them.
    pub(crate) fn is_changing(&self) -> bool {
        let is_known = match &self.role {
            RoleState::Leader(leader) if self.voters_from > LogIndex::ZERO => {
                let through = self.voters_from.previous();
                let knows = |node| leader.peers.get(&node).is_some_and(|progress| progress.chosen_through >= through);
                let own = |node| node == self.config.node && self.recorded.chosen_through >= through;
                self.latest().quorums().for_writes(self.config.write_quorum).reached(|node| own(node) || knows(node))
            }
            _ => true,
        };
        self.has_open_change() || !self.is_latest_active() || !is_known
    }

    /// Returns whether the leader of the current ballot has proposed a change that is not chosen. A change that an
    /// earlier leader has left open does not count until it is proposed again: the voters that elected this leader may
    /// not have it.
    fn has_open_change(&self) -> bool {
        self.log.configs().uncommitted().any(|slot| self.log.ballot_at(slot) == Some(self.ballot))
    }

    /// Returns the first slot of the configuration that this leader has proposed and that is not chosen yet, if there
    /// is one.
    pub(crate) fn proposed_config_from(&self) -> Option<LogIndex> {
        let is_own = |(slot, _): &(LogIndex, _)| self.log.ballot_at(*slot) == Some(self.ballot);
        let (slot, target) = self.log.configs().successors().find(is_own)?;
        Some(LogIndex(slot.0 + self.log.delay(self.latest(), target)))
    }

    /// Returns whether a membership change may begin now.
    pub(crate) fn check_changeable(&self) -> Result<(), Rejection> {
        let RoleState::Leader(leader) = &self.role else { return Err(Rejection::NotLeader { leader: None }) };
        if self.log.chosen_through() < leader.inherited_through {
            Err(Rejection::NotReady)
        } else if !self.has_stable_config() {
            Err(Rejection::ChangePending)
        } else if !self.is_established() {
            Err(Rejection::NotReady)
        } else {
            Ok(())
        }
    }

    /// Returns whether this node leads, has the promises of the latest configuration, and no change is in progress.
    pub(crate) fn has_stable_config(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.prepared_config >= self.latest().version)
            && self.is_latest_active()
            && !self.has_open_change()
    }

    /// Returns every voter but this node, in order of id.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        self.active_configs().voters().into_iter().filter(|node| *node != self.config.node).collect()
    }

    /// Runs after each step. Activates the configurations that are chosen, and continues a change.
    pub(crate) fn update_membership(&mut self) {
        self.record_config();
        self.activate_configs();
        self.drop_removed_peers();
        self.check_new_config();
        self.repropose_open_slots();
        self.start_deferred_reads();
    }

    /// Activates the configurations that are chosen now, if they have changed.
    pub(crate) fn activate_configs(&mut self) {
        if (self.current().version, self.latest().version) == self.active.versions() {
            return;
        }
        let configs = self.active_configs();
        let before = std::mem::replace(&mut self.active, configs);
        let (versions, has_same_quorums) =
            (self.latest().version - before.latest.version, self.latest().same_quorums(&before.latest));
        if versions > 1 || !has_same_quorums {
            self.voters_from = self.log.effective_from();
        }
        let (through, now) = (self.log.effective_from().previous(), self.now);
        let until = now + self.config.timing.election_timeout.saturating_mul(REMOVED_PEER_TIMEOUTS);
        for (node, member) in before.members() {
            if node != self.config.node && self.active.member(node).is_none() {
                self.removed_peers.insert(node, RemovedPeer { member, through, until });
            }
        }
        // This includes removed nodes that return: they may have lost their disk in between.
        let is_new_store = |(node, member): &(NodeId, Member)| {
            let store = before.member(*node).map(|member| member.store);
            self.removed_peers.contains_key(node) || store.is_some_and(|store| store != member.store)
        };
        let replaced: BTreeSet<NodeId> =
            self.active.members().into_iter().filter(is_new_store).map(|(node, _)| node).collect();
        self.removed_peers.retain(|node, _| self.active.member(*node).is_none());
        self.forget_replaced_stores(&replaced);
        self.refresh_connected_peers();
        self.refresh_peers(&replaced);
        let (me, current, is_voter) = (self.config.node, self.active.current.clone(), self.is_voter());
        match &mut self.role {
            RoleState::Leader(leader) => {
                leader.lease.update_quorums(me, current.quorums().for_writes(self.config.write_quorum));
                if before.current.version != current.version {
                    // A new voter gets an election timeout to reply.
                    leader.activity = QuorumActivity::new(now);
                    leader.deferred_reads.extend(leader.reads.take_all());
                }
                self.keep_promises(&before.latest);
                self.prepare_new_config();
            }
            RoleState::Candidate(_) | RoleState::PreCandidate { .. } if !is_voter => self.become_follower(None),
            RoleState::Candidate(_) => self.request_new_voters(),
            RoleState::PreCandidate { .. } | RoleState::Follower { .. } => {}
        }
    }

    /// Discards the replies of nodes that return with a different disk: the earlier disk's replies no longer count.
    fn forget_replaced_stores(&mut self, replaced: &BTreeSet<NodeId>) {
        for node in replaced {
            self.quorum_reads.forget(*node);
            match &mut self.role {
                RoleState::Leader(leader) => leader.lease.remove_grant(*node),
                RoleState::Candidate(candidate) => candidate.promises.forget(*node),
                RoleState::PreCandidate { .. } | RoleState::Follower { .. } => {}
            }
        }
    }

    /// Proposes no-ops in the slots before a new configuration, at most one record of them for each output.
    pub(crate) fn propose_noops(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let (end, open_max) = if self.options.pipelined_changes {
            (self.proposed_config_from().unwrap_or_else(|| self.log.effective_from()), u64::MAX)
        } else if leader.prepared_config >= self.latest().version {
            // Half of the slots that may be open are left to clients.
            let slots = self.options.reconfiguration_window.min(self.config.limits.uncommitted_entries_max as u64);
            (self.log.effective_from(), (slots / 2).max(1))
        } else {
            return;
        };
        let count = end.0.saturating_sub(leader.open.next().0).min(open_max.saturating_sub(leader.open.len() as u64));
        if leader.transfer.is_none() {
            self.propose_run(count as usize);
        }
    }

    /// Asks an idle leader to fill the window of a change that alters no quorum. A leader with immediate changes
    /// proposes no no-ops for that change, so at a follower without the option it would stay pending until clients have
    /// filled the window.
    pub(crate) fn request_window(&mut self, leader: NodeId, leader_chosen: LogIndex) {
        if !self.is_latest_active()
            && self.latest().same_quorums(self.current())
            && leader_chosen >= self.log.last_index()
        {
            // No read has this round, so the report is ignored.
            let query =
                ReadQuery { boot: self.config.boot, round: u64::MAX, awaited: self.log.effective_from().previous() };
            self.send(leader, Message::ReadQuery(query));
        }
    }

    /// Updates the leader's peers to the connected peers. Nodes that return with a different disk start without any
    /// progress.
    pub(crate) fn refresh_peers(&mut self, replaced: &BTreeSet<NodeId>) {
        let next = self.log.chosen_through().next();
        let (me, now, connected) = (self.config.node, self.now, self.connected_peers.clone());
        let RoleState::Leader(leader) = &mut self.role else { return };
        let stays = |node: &NodeId| connected.members.contains_key(node) && !replaced.contains(node);
        for gone in leader.peers.keys().copied().filter(|node| !stays(node)) {
            leader.promises.forget(gone);
        }
        leader.peers.retain(|node, _| stays(node));
        for node in connected.members.keys().filter(|node| **node != me) {
            leader.peers.entry(*node).or_insert_with(|| Progress::new(next, now));
        }
    }

    /// Reports the peers to be connected to, if they have changed.
    pub(crate) fn refresh_connected_peers(&mut self) {
        let ActiveConfigs { current, latest, .. } = &self.active;
        let peers = if self.removed_peers.is_empty() && current.version == latest.version {
            latest.clone()
        } else {
            let removed = self.removed_peers.iter().map(|(node, removed)| (*node, removed.member.clone()));
            let members: BTreeMap<NodeId, Member> = removed.chain(self.active.members()).collect();
            let voters = self.active.voters();
            let learners = members.keys().copied().filter(|node| !voters.contains(node)).collect();
            let (version, outgoing) = (latest.version, BTreeSet::new());
            Arc::new(Membership { version, voters, outgoing, learners, members })
        };
        if peers != self.connected_peers {
            self.connected_peers = peers.clone();
            self.output.connected_peers = Some(peers);
        }
    }

    /// Drops removed peers that know of their removal, or do not reply.
    fn drop_removed_peers(&mut self) {
        if self.removed_peers.is_empty() {
            return;
        }
        let (now, before) = (self.now, self.removed_peers.len());
        let known = |node: &NodeId| match &self.role {
            RoleState::Leader(leader) => leader.peers.get(node).map(|progress| progress.chosen_through),
            _ => None,
        };
        self.removed_peers.retain(|node, removed| now < removed.until && known(node) < Some(removed.through));
        if self.removed_peers.len() < before {
            self.refresh_connected_peers();
            self.refresh_peers(&BTreeSet::new());
        }
    }

    pub(crate) fn removed_peers_deadline(&self) -> MonoTime {
        self.removed_peers.values().map(|removed| removed.until).min().unwrap_or(MonoTime::NEVER)
    }
}
