//! Membership changes. In raft-rs, as in etcd, a configuration takes effect when its entry is applied, not when it is
//! appended. A change of more than one voter goes through a joint configuration (Raft thesis §4.3).
//!
//! The library requires a leader to be a member. So a node that is not a member, or no longer one, tells its own
//! library that it is a learner.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus_api::{LogIndex, LogTime, Membership, NodeId, Payload, RequestId};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use crate::RaftRsProtocol;

impl RaftRsProtocol {
    /// Returns the members in effect.
    pub(crate) fn members(&self) -> &Arc<Membership> {
        &self.node.store().configs.committed().latest
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.config.is_voter_in(self.members())
    }

    pub(crate) fn begin_change(&mut self, id: RequestId, target: &Membership, log_time: LogTime) {
        let (current, mut next) = (self.members(), target.clone());
        if current.voters.symmetric_difference(&target.voters).count() > 1 {
            next.outgoing.clone_from(&current.voters);
            for (node, member) in current.members.iter().filter(|(node, _)| current.is_voter(**node)) {
                next.members.entry(*node).or_insert_with(|| member.clone());
            }
        }
        self.append_config(id, next, log_time);
    }

    /// Appends the final configuration once the joint configuration is in effect. The library's own entry for this
    /// would lack the members.
    pub(crate) fn leave_joint_config(&mut self) {
        let raft = &self.node.raft;
        let is_due = self.members().is_joint() && self.leads() && raft.apply_to_current_term();
        if !is_due || raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        let mut last = Membership::clone(self.members());
        (last.version, last.outgoing) = (last.version + 1, BTreeSet::new());
        last.members.retain(|node, _| last.voters.contains(node) || last.learners.contains(node));
        // If the joint entry has left the cache, no request completes, and the client must check the members.
        let since = self.node.store().configs.committed().since;
        let id = match self.log().cache().get(since).map(|entry| entry.payload.clone()) {
            Some(Payload::Membership { id, .. }) => id,
            _ => RequestId { origin: NodeId::NONE, boot: raft.term, sequence: since.0 },
        };
        self.append_config(id, last, LogTime::default());
    }

    fn append_config(&mut self, id: RequestId, members: Membership, log_time: LogTime) {
        self.append_entry(Payload::Membership { id, membership: Arc::new(members) }, log_time);
        self.node.raft.pending_conf_index = self.node.raft.raft_log.last_index();
    }

    /// Puts the configurations up to `through` into effect, one by one.
    pub(crate) fn apply_configs(&mut self, through: LogIndex) {
        let due: Vec<LogIndex> = self.node.store().configs.uncommitted().filter(|index| *index <= through).collect();
        for index in due {
            let before = self.members().clone();
            let is_valid = self.node.mut_store().configs.commit_through(index);
            assert!(is_valid, "the members at {index} do not follow version {}", before.version);
            let after = self.members().clone();
            for change in conf_changes(&before, &after, self.config.node) {
                let applied = self.node.apply_conf_change(&change);
                assert!(applied.is_ok(), "raft-rs rejects the members at {index}: {applied:?}");
            }
            self.responded_at.retain(|node, _| has_same_store(&before, &after, *node));
        }
    }

    /// Reports the members in effect, the members in later entries, and the previous members. A removed node may have
    /// to vote once more, for a node that does not know yet that the removal is committed.
    pub(crate) fn report_peers(&mut self) {
        let (configs, mut peers) = (&self.node.store().configs, Membership::clone(self.members()));
        for (node, member) in configs.iter().chain(&configs.committed().previous).flat_map(|config| &config.members) {
            peers.members.entry(*node).or_insert_with(|| member.clone());
        }
        if self.connected_peers.as_deref() != Some(&peers) {
            self.connected_peers = Some(Arc::new(peers));
            self.output.connected_peers.clone_from(&self.connected_peers);
        }
    }
}

fn has_same_store(before: &Membership, after: &Membership, node: NodeId) -> bool {
    let store = |members: &Membership| members.members.get(&node).map(|member| member.store);
    store(before) == store(after)
}

fn learners(members: &Membership, me: NodeId) -> BTreeSet<NodeId> {
    members.learners.iter().copied().chain([me]).filter(|node| !members.voters.contains(node)).collect()
}

pub(crate) fn conf_state(members: &Membership, me: NodeId) -> ConfState {
    let learners = learners(members, me);
    ConfState {
        voters: members.voters.iter().map(|node| node.0).collect(),
        voters_outgoing: members.outgoing.iter().map(|node| node.0).collect(),
        learners: learners.difference(&members.outgoing).map(|node| node.0).collect(),
        learners_next: learners.intersection(&members.outgoing).map(|node| node.0).collect(),
        ..ConfState::default()
    }
}

/// Returns the steps between two consecutive configurations. A learner with a new store is removed first, to reset its
/// progress.
fn conf_changes(before: &Membership, after: &Membership, me: NodeId) -> Vec<ConfChangeV2> {
    // An empty change leaves a joint configuration.
    if before.is_joint() {
        return vec![ConfChangeV2::default()];
    }
    let stays = |node: &NodeId| after.voters.contains(node) || after.learners.contains(node);
    let removed = before.peers_of(me).filter(|node| !stays(node) || !has_same_store(before, after, *node));
    let steps = removed
        .map(|node| (node, ConfChangeType::RemoveNode))
        .chain(after.voters.iter().map(|node| (*node, ConfChangeType::AddNode)))
        .chain(learners(after, me).into_iter().map(|node| (node, ConfChangeType::AddLearnerNode)))
        .map(|(node, change_type)| ConfChangeSingle { change_type, node_id: node.0, ..ConfChangeSingle::default() });
    if after.is_joint() {
        let transition = ConfChangeTransition::Explicit;
        return vec![ConfChangeV2 { transition, changes: steps.collect(), ..ConfChangeV2::default() }];
    }
    // The library treats a change with several steps as a joint change. At most one of these steps changes the voters.
    steps.map(|step| ConfChangeV2 { changes: vec![step].into(), ..ConfChangeV2::default() }).collect()
}
