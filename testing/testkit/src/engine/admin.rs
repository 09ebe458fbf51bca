//! Tests of leadership transfers and membership changes. An engine that does not support them must reject the request.

use std::sync::Arc;

use consensus_api::{Engine, Input, Limits, NodeId, Rejection, RequestId};

use super::Capabilities;
use super::cluster::{EngineCluster, members};

fn assert_unsupported<E: Engine>(cluster: &mut EngineCluster<E>, id: RequestId) {
    cluster.run_until_idle();
    let reason = cluster.rejected.get(&id);
    assert!(matches!(reason, Some(Rejection::Unsupported { .. })), "{reason:?}");
}

/// Checks that the requested follower becomes the leader, or that an engine without transfers rejects the request.
pub fn leadership_is_transferred_on_request<E: Engine>(capabilities: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    cluster.assert_progress();
    let to = cluster.followers(leader).first().copied().expect("there are two followers");
    let id = cluster.next_id(leader);
    cluster.step(leader, Input::TransferLeadership { id, to: Some(to) });
    if capabilities.transfers_leadership {
        cluster.run_until("the successor leads", |cluster| cluster.leader() == Some(to));
    } else {
        assert_unsupported(&mut cluster, id);
        assert_eq!(cluster.leader(), Some(leader));
    }
    cluster.assert_progress();
}

/// Checks that a new learner catches up, or that an engine without membership changes rejects the request. Changes of
/// voters depend on the protocol, so each engine tests them separately.
pub fn an_added_learner_receives_the_log<E: Engine>(capabilities: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    (0..10).for_each(|_| cluster.assert_progress());
    let learner = NodeId(4);
    let mut target = cluster.founders.clone();
    target.members.extend(members([learner.0]).members);
    target.learners.insert(learner);
    let id = cluster.next_id(leader);
    cluster.step(leader, Input::ChangeMembership { id, target: Arc::new(target) });
    if !capabilities.changes_members {
        assert_unsupported(&mut cluster, id);
        cluster.assert_progress();
        return;
    }
    cluster.run_until("the change is committed", |cluster| cluster.completed.contains_key(&id));
    cluster.add(learner, Limits::default());
    cluster.run_until("the learner has caught up", EngineCluster::is_caught_up);
    cluster.assert_progress();
}
