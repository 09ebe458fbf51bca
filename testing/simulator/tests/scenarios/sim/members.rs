//! Membership changes.

use std::time::Duration;

use consensus_api::membership_change::next_step;
use consensus_api::{Membership, NodeId, RequestId};
use simulator::WorldConfig;

use super::{MessageNames, Sim, no_violation};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A change that takes more polls than this fails the test.
const POLLS_MAX: u32 = 2_000;

/// A cluster with spare nodes. In Multi-Paxos a change takes effect after `window` slots.
pub(crate) fn with_spare_nodes(nodes: u64, spare_nodes: u64, window: u64) -> WorldConfig {
    WorldConfig { nodes, spare_nodes, trace_max: 1_000_000, ..WorldConfig::default() }.with_window(window)
}

impl<P: MessageNames> Sim<P> {
    /// Requests this configuration at a node, in one change. A leader proposes it without asking the voters.
    pub(crate) fn request_members(&mut self, node: NodeId, voters: &[NodeId], learners: &[NodeId]) -> RequestId {
        let version = self.membership(node).version;
        let target = self.world.members(version, voters.iter().copied(), learners.iter().copied());
        no_violation(self.world.change_unconfirmed(node, target)).expect("the node runs")
    }

    pub(crate) fn membership(&self, node: NodeId) -> Membership {
        (*self.world.status(node).expect("the node runs").membership).clone()
    }

    /// Changes the configuration, step by step, until it is in force.
    #[track_caller]
    pub(crate) fn change_members(&mut self, voters: &[NodeId], learners: &[NodeId]) {
        for _ in 0..POLLS_MAX {
            if self.request_next_step(voters, learners) {
                return;
            }
            self.run_for(POLL_INTERVAL);
        }
        panic!("{voters:?} with {learners:?} are not the members: {:?}", self.world.chosen_membership());
    }

    /// Requests the next step from the leader. Returns true if the configuration is in force.
    pub(crate) fn request_next_step(&mut self, voters: &[NodeId], learners: &[NodeId]) -> bool {
        let Some(leader) = self.world.leader() else { return false };
        let current = self.membership(leader);
        let target = self.world.members(current.version, voters.iter().copied(), learners.iter().copied());
        match next_step(&current, &target) {
            None => self.world.is_membership_stable(),
            Some(step) => {
                no_violation(self.world.change_unconfirmed(leader, step));
                false
            }
        }
    }

    /// Runs in small steps until the condition holds.
    #[track_caller]
    pub(crate) fn run_until(&mut self, what: &str, is_so: impl Fn(&Sim<P>) -> bool) {
        for _ in 0..200_000 {
            if is_so(self) {
                return;
            }
            self.run_for(Duration::from_micros(20));
        }
        panic!("timeout: {what}");
    }
}
