//! The membership changes of the model, and the configurations that may have committed an entry.

use std::sync::Arc;

use clap::ValueEnum;
use consensus_api::{LogIndex, Member, Membership, NodeId, Payload, StoreId};

use crate::model::history::History;
use crate::model::{Checkable, Scope};
use crate::protocol::Family;

/// A membership change that a leader is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Change {
    /// Adds a learner, which never responds
    AddLearner,
    /// The leader becomes the only voter, so two leaders propose disjoint quorums
    LeaderAlone,
    /// The leader and node 3 become the only voters, so the leader may need another promise
    LeaderAndThird,
}

impl Change {
    /// Returns the membership that is requested from `leader`. Voters that are left out become learners.
    pub(crate) fn target(self, current: &Membership, leader: NodeId, scope: &Scope) -> Membership {
        let mut target = current.clone();
        match self {
            Change::AddLearner => target.members.extend([member(u64::from(scope.nodes) + 1)]),
            Change::LeaderAlone => target.voters = [leader].into(),
            Change::LeaderAndThird => target.voters = [leader, NodeId(3)].into(),
        }
        target.learners = target.members.keys().copied().filter(|node| !target.voters.contains(node)).collect();
        target
    }
}

fn member(id: u64) -> (NodeId, Member) {
    (NodeId(id), Member { address: format!("node:{id}"), store: StoreId(u128::from(id)), priority: 0 })
}

pub(crate) fn founders(scope: &Scope) -> Membership {
    Membership::of_voters((1..=u64::from(scope.nodes)).map(member))
}

/// Returns the configurations that may have decided the applied entry at `index`. At least one of them must hold the
/// entry on a write quorum of disks. In Raft, any configuration in a log qualifies. In Multi-Paxos, only the last
/// non-void configuration that was chosen at least α slots earlier qualifies. QuePaxa has α = 1.
pub(crate) fn deciding<P: Checkable>(index: LogIndex, history: &History, scope: &Scope) -> Vec<Arc<Membership>> {
    let config_of = |payload: &Payload| match payload {
        Payload::Membership { membership, .. } => Some(membership.clone()),
        _ => None,
    };
    let founders = Arc::new(founders(scope));
    if P::FAMILY == Family::Raft {
        return history.written().filter_map(config_of).chain([founders]).collect();
    }
    let window = if P::FAMILY == Family::QuePaxa { 1 } else { scope.window };
    let earlier = history.applied().filter(|(slot, _)| slot.0 + window <= index.0);
    let changes = earlier.filter_map(|(_, payload)| config_of(payload));
    vec![changes.fold(founders, |before, next| if next.version == before.version + 1 { next } else { before })]
}
