//! Tells an operator what this node has measured, and why it leads.

use std::collections::BTreeMap;

use consensus_api::{Diagnostics, LeaderReason, Membership, NodeId, Protocol};

use super::REPLACE_SLOW_LEADER;
use crate::ProtocolEngine;

impl<P: Protocol> ProtocolEngine<P> {
    pub(crate) fn describe_placement(&self) -> Diagnostics {
        let (me, members) = (self.config.node, self.protocol.status().membership);
        let peers = || self.measurements.recent(self.now, self.config.timing.election_timeout);
        let round_trips: BTreeMap<_, _> = peers().map(|(node, it)| (node, it.round_trip())).collect();
        if !self.is_leader() {
            return Diagnostics { round_trips, ..Diagnostics::default() };
        }
        let workload = self.workload(&members);
        let own = workload.score(me, &round_trips);
        let scores = peers().filter_map(|(node, it)| Some((node, workload.score(node, &it.round_trips_with(me))?)));
        // Nearby followers do not measure their links, and a score counts such a link as broken.
        let has_measured = |node: &NodeId| {
            let theirs = &self.measurements.peers[node].last.round_trips;
            round_trips.keys().all(|other| other == node || theirs.contains_key(other))
        };
        let known = scores.filter(|(node, _)| has_measured(node)).chain(own.map(|score| (me, score)));
        Diagnostics {
            put_latencies: known.map(|(node, it)| (node, it.put)).collect(),
            leader_reason: Some(self.leader_reason(&members)),
            round_trips,
            local_reads: None,
        }
    }

    fn leader_reason(&self, members: &Membership) -> LeaderReason {
        let me = self.config.node;
        let highest_other = members.all_voters().filter(|node| *node != me).map(|node| members.priority(node)).max();
        if highest_other.is_some_and(|priority| priority < members.priority(me)) {
            return LeaderReason::HighestPriority;
        }
        let scored = self.score_candidates(members).filter(|_| self.config.options.is_on(&REPLACE_SLOW_LEADER));
        scored.map_or(LeaderReason::Elected, |(_, candidates)| {
            let best = candidates.into_iter().min();
            best.map_or(LeaderReason::NoFasterVoter, |(_, node)| LeaderReason::AwaitsSuccessor(node))
        })
    }
}
