//! Names a leader to clients that take a missing leader for a missing quorum.
//!
//! An engine that [appends at any node](consensus_api::EngineInfo::appends_at_any_node) serves without a leader.

use consensus_api::NodeId;

use super::Status;

impl Status {
    /// Returns a leader if this node can serve requests, or else `None`. A node that serves without a leader returns
    /// the last leader, once a read has confirmed its quorum. That read takes at most an election timeout.
    pub async fn leader_if_serving(&self) -> Option<NodeId> {
        let status = self.replica();
        if status.engine.leader.is_some() || !self.backend.may_serve(&status) {
            return status.engine.leader;
        }
        // A connection outlasts its peer for a while, so it proves no quorum. Box this future, to keep the futures of
        // other calls small.
        Box::pin(self.quorum_reads.pass(self.backend.settings.election_timeout)).await.ok()?;
        let engine = self.replica().engine;
        let last = Some(engine.ballot.node).filter(|node| engine.membership.contains(*node));
        engine.leader.or(last).or(Some(status.node))
    }

    /// Returns whether this node is connected to enough voters to elect a leader and to commit.
    pub fn is_connected_to_quorum(&self) -> bool {
        self.backend.check_quorum(&self.replica().engine).is_ok()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;

    use consensus_api::{Ballot, EngineName, Member, Membership, Rejection, StoreId};

    use super::*;
    use crate::testing::FakeLog;

    #[tokio::test]
    async fn a_node_without_a_leader_serves_only_if_its_engine_needs_none_and_it_has_a_quorum() {
        let member = |id: u64| {
            (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(u128::from(id) + 6), priority: 0 })
        };
        // The columns are the engine, whether node 2 is connected, whether it responds, and the number of reads.
        for (engine, is_connected, responds, reads) in [
            ("quepaxa", true, true, 1),
            ("quepaxa", true, false, 1),
            ("quepaxa", false, false, 0),
            ("raft", true, true, 0),
        ] {
            let log = FakeLog::new(Membership::of_voters([1, 2, 3].map(member)));
            {
                let mut status = log.status.lock();
                (status.engine.leader, status.engine.ballot) = (None, Ballot::new(4, NodeId(3)));
                status.engine_name = EngineName::new(engine);
            }
            log.http_addresses.lock().retain(|_, _| is_connected);
            *log.lasting_failure.lock() = (!responds).then(|| Rejection::NoLeader.into());
            let (service, serves) = (log.service(), engine == "quepaxa" && responds);
            assert_eq!(service.status().leader_if_serving().await, serves.then_some(NodeId(3)), "{engine}");
            assert_eq!(log.barriers.load(Ordering::Relaxed), reads, "{engine}");
            assert_eq!(
                (service.status().check_ready().await.is_ok(), service.auth().catch_up().await),
                (serves, serves)
            );
        }
    }
}
