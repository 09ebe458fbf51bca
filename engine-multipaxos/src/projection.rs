//! The part of a node's state that `spec/traces` compares with the specification, `spec/MultiPaxos.tla`.

use consensus_api::{Ballot, LogIndex};
use serde::Serialize;

use crate::MultiPaxosProtocol;
use crate::message::NewLeader;
use crate::role::{Leader, RoleState};

#[derive(Serialize)]
struct Projection {
    /// A pre-candidate counts as a follower, and a suspended leader as a leader.
    role: &'static str,
    current_version: u64,
    latest_version: u64,
    quorum_read_round: u64,
    new_leader: NewLeader,
    /// The lengths of the pending output, which show the step that has produced each item.
    messages: usize,
    read_states: usize,
    leading: Option<LeaderProjection>,
}

#[derive(Serialize)]
struct LeaderProjection {
    prepared: u64,
    next_slot: LogIndex,
    inherited_through: LogIndex,
    /// The inherited values that are not proposed again yet.
    inherited: Vec<(LogIndex, Ballot)>,
    round: u64,
    deferred_reads: Vec<u64>,
}

impl LeaderProjection {
    fn of(leader: &Leader) -> LeaderProjection {
        LeaderProjection {
            prepared: leader.prepared_config,
            next_slot: leader.open.next(),
            inherited_through: leader.inherited_through,
            inherited: leader.promises.reported.iter().map(|(slot, entry)| (*slot, entry.ballot)).collect(),
            round: leader.reads.round(),
            deferred_reads: leader.deferred_reads.clone(),
        }
    }
}

impl MultiPaxosProtocol {
    /// Returns the state that trace validation needs in addition to the status. Its format is not stable.
    #[doc(hidden)]
    pub fn projection(&self) -> impl Serialize {
        let (role, leading) = match &self.role {
            RoleState::Follower { .. } | RoleState::PreCandidate { .. } => ("follower", None),
            RoleState::Candidate(_) => ("candidate", None),
            RoleState::Leader(leader) => ("leader", Some(LeaderProjection::of(leader))),
        };
        Projection {
            role,
            current_version: self.current().version,
            latest_version: self.latest().version,
            quorum_read_round: self.quorum_reads.round(),
            new_leader: self.new_leader,
            messages: self.output.messages.len(),
            read_states: self.output.read_states.len(),
            leading,
        }
    }
}
