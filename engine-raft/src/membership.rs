//! Membership changes without downtime (thesis §4).
//!
//! ```text
//!   one voter more or less ──────────── [ v+1 ] ─────────────────────────────────────────▶ done
//!                                        in force as soon as it is in the log
//!   more at once ── [ v+1: joint: old and new must agree ] ──committed──▶ [ v+2: new ] ──▶ done
//!                                                                              │ committed
//!                       a leader that was removed transfers its leadership ◀───┤
//!                       a removed peer is notified, then dropped           ◀───┘
//! ```
//!
//! **The last configuration in a node's log is in force there**, committed or not (§4.1). So a leader counts an entry
//! by a configuration at or below it, and a candidate counts votes by its own log. If a configuration entry is
//! overwritten, the previous configuration is in force again.
//!
//! **Why one entry is enough for one voter**: any majority of a set and any majority of the same set with one more
//! voter share a voter. So of two leaders, one with the entry and one without it, only one can be elected in a term,
//! and only one can commit. That does not hold if two voters change at once, and both majorities must agree for a while
//! (§4.3).
//!
//! **With a fixed write quorum one entry is not enough.** Suppose that the write quorum is two. S1 leads S1 to S3, adds
//! S4, and commits with S4 alone. S2 and S3 lack the entry, so they are still an election quorum, and overwrite it. So
//! every change of voters is joint.
//!
//! **Why a leader first commits an entry of its own term.** Each change shares a voter with the configuration that it
//! follows, but not with another change that follows the same configuration, and two such changes may be in two logs
//! (Ongaro's mail to raft-dev, July 2015). Take S1 to S4:
//!
//! ```text
//!   term 1   S1 leads, writes "add S5" to itself alone, and is partitioned
//!   term 2   S2 is elected by S2, S3, S4; writes "remove S1": in force, and committed by S2 and S3, which are 2 of 3
//!   term 3   S1, whose log says 1 2 3 4 5, is elected by S1, S4, S5, and sends "add S5" over the committed entry
//! ```
//!
//! S2, S3 and S1, S4, S5 are majorities, each of its own set, without a common voter. Had S2 first committed an entry
//! of term 2 with a majority of S1 to S4, then every majority that could elect S1 would have had a voter whose log ends
//! in term 2. For the same reason a change must not begin before the previous change is committed.
//!
//! **A peer that returns with a different disk** must not be credited with what the earlier disk acknowledged. Two
//! things ensure that. Replies that arrive before this leader has sent the new peer anything are dropped
//! ([`Progress::was_contacted`]). Later replies come over connections between disks: each is bound to the store ids in
//! the latest [`connected_peers`](consensus_api::ProtocolOutput::connected_peers), which are reported before the first
//! message to the peer, and the driver must drop what arrived on a connection that such a report has closed.
//!
//! Crediting such a reply would lose no data: it covers nothing above the entry with the new disk, and everything up to
//! there is committed without it before the node may vote. But the leader would never send those entries, and the node
//! could not use the entries after them.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    LogIndex, LogTime, Member, Membership, MonoTime, NodeId, Payload, Rejection, RequestId, WriteQuorum,
};
use engine_core::detector::QuorumActivity;

use crate::RaftProtocol;
use crate::role::{Leader, Phase, Progress, RemovedPeer, RoleState};

/// A removed peer is dropped this many election timeouts after its removal is committed, or earlier if it confirms the
/// removal.
const REMOVED_PEER_TIMEOUTS: u32 = 2;

impl RaftProtocol {
    /// Returns whether this node counts as a voter when it campaigns: it is one in the configuration in force, or in a configuration to
    /// which its log may fall back. Take a leader of two voters that has removed itself and stopped before that was
    /// committed. Its log is longer, so the other node is not elected without its vote, and does not get it. The old
    /// leader must lead once more, to commit its own removal (thesis §4.2.2).
    ///
    /// Whether this node may *vote* is never checked: a candidate may know a newer configuration in which this node is
    /// a voter, and the vote is as good as its durable state (thesis §4.2.1).
    pub(crate) fn is_voter(&self) -> bool {
        let is_voter_in = |membership: &Arc<Membership>| self.config.is_voter_in(membership);
        is_voter_in(&self.membership) || self.log.configs().iter().any(is_voter_in)
    }

    pub(crate) fn is_changing(&self) -> bool {
        self.log.configs().has_uncommitted() || self.log.configs().latest().1.is_joint()
    }

    /// Returns whether a membership change may begin now.
    pub(crate) fn check_changeable(&self) -> Result<(), Rejection> {
        match &self.role {
            RoleState::Leader(leader) if self.log.commit() < leader.term_start => Err(Rejection::NotReady),
            RoleState::Leader(_) if self.is_changing() => Err(Rejection::ChangePending),
            RoleState::Leader(_) => Ok(()),
            _ => Err(Rejection::NotLeader { leader: None }),
        }
    }

    /// Appends the first configuration of a change to `target`.
    pub(crate) fn append_membership(&mut self, id: RequestId, target: &Membership, log_time: LogTime) {
        let next = next_config(&self.membership, target, self.config.write_quorum);
        self.append_config(id, next, log_time);
    }

    fn append_config(&mut self, id: RequestId, next: Membership, log_time: LogTime) {
        self.append_entry(Payload::Membership { id, membership: Arc::new(next) }, log_time);
        self.activate_config();
    }

    /// Runs after each step. Activates the log's last configuration, and leaves a joint configuration that is
    /// committed.
    pub(crate) fn update_membership(&mut self) {
        self.activate_config();
        self.leave_joint_config();
    }

    fn activate_config(&mut self) {
        if !self.log.take_configs_changed() {
            return;
        }
        self.peers_changed = true;
        let (since, latest) = self.log.configs().latest();
        if *latest == self.membership {
            return;
        }
        let before = std::mem::replace(&mut self.membership, latest.clone());
        let campaigns = matches!(self.role, RoleState::PreCandidate { .. } | RoleState::Candidate { .. });
        if campaigns && !self.is_eligible() {
            self.become_follower(None);
        }
        let (me, next, now) = (self.config.node, self.log.last_index().next(), self.now);
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.update_peers((&before, &self.membership), since, (me, next, now));
        leader.lease.update_quorums(me, self.membership.quorums().for_writes(self.config.write_quorum));
        // A new voter gets an election timeout to reply.
        leader.activity = QuorumActivity::new(now);
    }

    /// Appends the final configuration once the joint configuration is committed. Any later leader can do it, because
    /// the joint entry is in its log.
    fn leave_joint_config(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let (at, latest) = self.log.configs().latest();
        let is_committed = self.log.commit() >= at.max(leader.term_start);
        if !latest.is_joint() || !is_committed || leader.transfer.is_some() {
            return;
        }
        let mut last = Membership::clone(latest);
        (last.version, last.outgoing) = (latest.version + 1, Default::default());
        last.members.retain(|node, _| last.voters.contains(node) || last.learners.contains(node));
        // The final entry repeats the joint entry's request id. If that entry has left the cache, as after a restart,
        // it gets an id that no request has, and the client must check the members.
        let unknown = RequestId { origin: NodeId::NONE, boot: self.ballot.round, sequence: at.0 };
        let id = self.log.cache().get(at).and_then(|entry| match entry.payload {
            Payload::Membership { id, .. } => Some(id),
            _ => None,
        });
        self.append_config(id.unwrap_or(unknown), last, LogTime::default());
    }

    /// Returns a new leader's peers: the members, and the nodes that an uncommitted entry removes.
    pub(crate) fn first_peers(&self, next: LogIndex) -> BTreeMap<NodeId, Progress> {
        let phase = if self.options.optimistic_appends { Phase::Optimistic } else { Phase::Probe };
        let (me, log, fresh) =
            (self.config.node, self.log.configs(), Progress { phase, ..Progress::new(next, self.now) });
        let mut peers: BTreeMap<NodeId, Progress> =
            self.membership.peers_of(me).map(|peer| (peer, fresh.clone())).collect();
        let since = log.latest().0;
        for (node, member) in log.iter().flat_map(|membership| &membership.members).filter(|(node, _)| **node != me) {
            let removed = Some(RemovedPeer::new(member, since));
            peers.entry(*node).or_insert_with(|| Progress { removed, ..fresh.clone() });
        }
        peers
    }

    /// Stops replicating to removed peers that have confirmed their removal, or do not reply.
    pub(crate) fn drop_removed_peers(&mut self) {
        let (now, commit) = (self.now, self.log.commit());
        let timeout = self.config.timing.election_timeout.saturating_mul(REMOVED_PEER_TIMEOUTS);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (before, next_round) = (leader.peers.len(), leader.reads.round() + 1);
        leader.peers.retain(|_, progress| {
            let Some(removed) = progress.removed.as_mut().filter(|removed| commit >= removed.since) else {
                return true;
            };
            let (until, round) = *removed.notified.get_or_insert((now + timeout, next_round));
            now < until && (progress.match_index < removed.since || removed.responded_round < round)
        });
        self.peers_changed |= leader.peers.len() < before;
    }

    /// Reports the peers to be connected to, if they have changed: the members of every configuration that may be in
    /// force here, removed peers that are not dropped yet, and the leader.
    pub(crate) fn report_peers(&mut self) {
        if !std::mem::take(&mut self.peers_changed) {
            return;
        }
        let mut others: BTreeMap<NodeId, &Member> = BTreeMap::new();
        for membership in self.log.configs().iter() {
            others.extend(membership.members.iter().map(|(node, member)| (*node, member)));
        }
        match &self.role {
            RoleState::Leader(leader) => {
                let removed =
                    leader.peers.iter().filter_map(|(node, progress)| Some((*node, progress.removed.as_ref()?)));
                others.extend(removed.map(|(node, removed)| (node, &removed.member)));
            }
            // A removed leader stays connected until it has transferred its leadership.
            RoleState::Follower { leader: Some(leader) } => {
                let previous = self.log.configs().committed().previous.as_ref();
                let member = previous.and_then(|previous| previous.members.get(leader));
                others.extend(member.map(|member| (*leader, member)));
            }
            _ => {}
        }
        others.retain(|node, _| !self.membership.members.contains_key(node));
        let mut peers = self.membership.clone();
        if !others.is_empty() {
            let others = others.into_iter().map(|(node, member)| (node, member.clone()));
            Arc::make_mut(&mut peers).members.extend(others);
        }
        if peers != self.connected_peers {
            self.connected_peers = peers.clone();
            self.output.connected_peers = Some(peers);
        }
    }
}

/// Returns the first configuration on the way from `current` to `target`: the target itself if at most one voter
/// changes, otherwise a joint configuration. With a fixed write quorum, every change of voters is joint.
fn next_config(current: &Membership, target: &Membership, write_quorum: WriteQuorum) -> Membership {
    let single_step_max = usize::from(write_quorum == WriteQuorum::Majority);
    let mut next = Membership { version: current.version + 1, ..target.clone() };
    if current.voters.symmetric_difference(&target.voters).count() > single_step_max {
        next.outgoing = current.voters.clone();
        for (node, member) in current.members.iter().filter(|(node, _)| current.voters.contains(node)) {
            next.members.entry(*node).or_insert_with(|| member.clone());
        }
    }
    next
}

impl Leader {
    /// Updates the peers for the membership change at `since`. New members, and nodes that return with a different
    /// disk, start without any progress.
    fn update_peers(
        &mut self,
        (before, current): (&Membership, &Membership),
        since: LogIndex,
        (me, next, now): (NodeId, LogIndex, MonoTime),
    ) {
        for (node, progress) in &mut self.peers {
            if let Some(member) = before.members.get(node).filter(|_| !current.contains(*node)) {
                progress.removed.get_or_insert(RemovedPeer::new(member, since));
            }
        }
        for node in current.peers_of(me) {
            let store = |membership: &Membership| membership.members.get(&node).map(|member| member.store);
            let is_known = |progress: &Progress| progress.removed.is_none() && store(before) == store(current);
            if !self.peers.get(&node).is_some_and(is_known) {
                // This includes removed nodes that return: they may have lost their disk in between.
                self.lease.remove_grant(node);
                self.peers.insert(node, Progress::new(next, now));
            }
        }
    }
}
