//! Tells an operator what this node has measured, and why it leads.

use consensus_api::{Diagnostics, EngineStatus, LeaderReason, NodeId, Protocol};

use super::REPLACE_SLOW_LEADER;
use crate::ProtocolEngine;

impl<P: Protocol> ProtocolEngine<P> {
    pub(crate) fn describe_placement(&self) -> Diagnostics {
        let round_trips = self.round_trips();
        if !self.is_leader() {
            return Diagnostics { round_trips, ..Diagnostics::default() };
        }
        let status = self.protocol.status();
        let nodes = round_trips.keys().copied().chain([self.config.node]);
        Diagnostics {
            put_latencies: nodes
                .filter_map(|node| Some((node, self.score_of(node, &status.membership)?.put)))
                .collect(),
            leader_reason: Some(self.leader_reason(&status)),
            round_trips,
            local_reads: None,
        }
    }

    fn leader_reason(&self, status: &EngineStatus) -> LeaderReason {
        let (me, members) = (self.config.node, &status.membership);
        let highest_other = members.all_voters().filter(|node| *node != me).map(|node| members.priority(node)).max();
        if highest_other.is_some_and(|priority| priority < members.priority(me)) {
            return LeaderReason::HighestPriority;
        }
        if !self.config.options.is_on(&REPLACE_SLOW_LEADER) || self.score_of(me, members).is_none() {
            return LeaderReason::Elected;
        }
        let is_faster = |node: &NodeId| self.is_faster(*node, members) && self.is_healthy(*node, members);
        let best = self.best_of(members.voters.iter().copied().filter(is_faster), status);
        best.map_or(LeaderReason::NoFasterVoter, LeaderReason::AwaitsSuccessor)
    }
}
