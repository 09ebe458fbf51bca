//! Tests of leadership transfers and membership changes. An engine that does not support them must reject the request.

use std::sync::Arc;

use consensus_api::{Engine, Input, Limits, Membership, NodeId, Rejection, RequestId};

use super::Capabilities;
use super::cluster::{ELECTION_TIMEOUT, EngineCluster, members};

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
    cluster.step(leader, Input::ChangeMembership { id, target: Arc::new(target), is_forced: true });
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

/// Requests a change at the leader, and returns its outcome.
fn change<E: Engine>(
    cluster: &mut EngineCluster<E>,
    is_forced: bool,
    alter: impl FnOnce(&mut Membership),
) -> Result<(), Rejection> {
    let leader = cluster.leader().expect("a leader exists");
    let mut target = Membership::clone(&cluster.status(leader).expect("the leader runs").membership);
    alter(&mut target);
    let id = cluster.next_id(leader);
    cluster.step(leader, Input::ChangeMembership { id, target: Arc::new(target), is_forced });
    cluster.run_until("the change ends", |it| it.completed.contains_key(&id) || it.rejected.contains_key(&id));
    cluster.rejected.remove(&id).map_or(Ok(()), Err)
}

fn without(node: NodeId) -> impl FnOnce(&mut Membership) {
    move |members| _ = (members.voters.remove(&node), members.members.remove(&node))
}

/// The ways in which a node fails: it crashes, or its disk stalls while it still answers heartbeats.
fn failures<E: Engine>(capabilities: Capabilities) -> impl Iterator<Item = fn(&mut EngineCluster<E>, NodeId)> {
    let all: [fn(&mut EngineCluster<E>, NodeId); 2] =
        [EngineCluster::stop, |cluster, node| cluster.node_mut(node).is_disk_frozen = true];
    all.into_iter().filter(move |_| capabilities.changes_members)
}

/// Returns a cluster whose nodes have all just responded, and its followers.
fn healthy<E: Engine>(voters: u64) -> (EngineCluster<E>, Vec<NodeId>) {
    let mut cluster = EngineCluster::<E>::of(voters);
    cluster.assert_progress();
    let leader = cluster.await_leader();
    let followers = cluster.followers(leader);
    (cluster, followers)
}

/// Checks that even a forced change is rejected if the new voters would need a node that has failed a moment ago.
pub fn a_change_counts_no_voter_that_has_just_failed<E: Engine>(capabilities: Capabilities) {
    for fail in failures::<E>(capabilities) {
        let (mut cluster, followers) = healthy::<E>(3);
        fail(&mut cluster, followers[0]);
        let outcome = change(&mut cluster, true, without(followers[1]));
        assert_eq!(outcome, Err(Rejection::NoLiveMajority { voters: 2, responding: 1 }));
        assert_eq!(change(&mut cluster, false, without(followers[0])), Ok(()), "the failed node can be removed");
    }
}

/// Checks that a learner which has failed a moment ago does not become a voter.
pub fn a_learner_that_has_just_failed_gets_no_vote<E: Engine>(capabilities: Capabilities) {
    for fail in failures::<E>(capabilities) {
        let (mut cluster, learner) = (healthy::<E>(3).0, NodeId(4));
        let added = change(&mut cluster, false, |target| {
            target.members.extend(members([learner.0]).members);
            target.learners.insert(learner);
        });
        assert_eq!(added, Ok(()));
        cluster.add(learner, Limits::default());
        cluster.assert_progress();
        cluster.run_for(ELECTION_TIMEOUT);
        fail(&mut cluster, learner);
        let outcome = change(&mut cluster, true, |it| _ = (it.learners.remove(&learner), it.voters.insert(learner)));
        assert!(matches!(outcome, Err(Rejection::LearnerLags { node, .. }) if node == learner), "{outcome:?}");
    }
}

/// Checks that only a forced change removes a working voter while another is down, although a quorum would remain.
pub fn a_working_voter_keeps_its_vote_while_another_is_down<E: Engine>(capabilities: Capabilities) {
    for fail in failures::<E>(capabilities) {
        let (mut cluster, followers) = healthy::<E>(5);
        let (down, working) = (followers[0], followers[1]);
        fail(&mut cluster, down);
        assert_eq!(change(&mut cluster, false, without(working)), Err(Rejection::VoterDown { down, working }));
        assert_eq!(change(&mut cluster, true, without(working)), Ok(()));
    }
}
