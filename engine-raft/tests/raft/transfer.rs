//! Leadership transfer. `shared_rules.rs` has the rules that Multi-Paxos shares.

use engine_core::EngineMessage;
use engine_core::probe::Probe;
use engine_raft::RaftProtocol;
use std::sync::Arc;
use testkit::cluster::Cluster;

use consensus_api::{Engine, Input, LogIndex, NodeId, ReadMode, Rejection, Role};
use engine_core::leader_transfer::TimeoutNow;
use engine_raft::message::Message;

use crate::common::*;

fn timeout_now(term: u64, leader: u64) -> Message {
    Message::TimeoutNow(TimeoutNow { ballot: ballot(term, leader) })
}

/// The receivers of the `TimeoutNow` messages sent.
fn successors(node: &mut RaftNode) -> Vec<u64> {
    let sent = node.sent().into_iter();
    sent.filter(|(_, message)| matches!(message, Message::TimeoutNow(_))).map(|(to, _)| to).collect()
}

#[test]
fn a_leader_sends_timeout_now_once_the_successor_has_the_whole_log() {
    let mut node = leader();
    node.propose(1);
    node.transfer(2, Some(3));
    assert_eq!(successors(&mut node), [], "it lacks an entry");
    node.receive(2, matched(1, 1, 2));
    assert_eq!(successors(&mut node), []);
    node.receive(3, matched(1, 1, 2));
    assert_eq!(successors(&mut node), [3]);
}

#[test]
fn a_leader_serves_index_reads_during_a_transfer() {
    let mut node = leader();
    node.transfer(1, Some(3));
    node.step(Input::Read { id: request(1, 2), mode: ReadMode::Index });
    node.receive(2, heartbeat_reply(1, 1, 2));
    assert_eq!((node.reads_ready.len(), node.rejections()), (1, vec![]));
}

#[test]
fn timeout_now_is_not_sent_in_the_last_interval() {
    for (millis, expected) in [(89, vec![3]), (90, vec![])] {
        let mut node = leader();
        node.propose(1);
        node.transfer(2, Some(3));
        node.tick(50);
        node.receive(2, matched(1, 1, 2));
        node.tick(millis - 50);
        node.sent();
        node.receive(3, matched(1, 1, 2));
        assert_eq!(successors(&mut node), expected, "{millis} ms after the transfer began");
    }
}

#[test]
fn a_successor_may_be_elected_after_the_transfer_has_failed() {
    let mut cluster = cluster_of(&[1, 2, 3], &[1, 2, 3]);
    cluster.elect(1);
    cluster.node(1).transfer(1, Some(3));
    assert_eq!(successors(cluster.node(1)), [3]);
    cluster.partitioned = [3].into();
    cluster.run(110);
    assert_eq!(cluster.node(1).rejections(), [Rejection::TransferFailed { to: Some(NodeId(3)) }]);
    assert_eq!(cluster.nodes[&1].role(), Role::Leader);
    cluster.partitioned.clear();
    cluster.node(3).receive(1, timeout_now(1, 1));
    cluster.settle();
    assert_eq!(cluster.nodes[&3].role(), Role::Leader);
}

#[test]
fn the_default_successor_is_the_most_advanced_active_voter() {
    let mut node = RaftNode::on(config(1), voters(&[1, 2, 3, 4, 5]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    [2, 3].into_iter().for_each(|peer| node.receive(peer, vote(1, 1, true)));
    node.propose(1);
    node.propose(2);
    node.receive(5, matched(1, 1, 3));
    for _ in 0..10 {
        node.tick(10);
        node.receive(2, matched(1, 1, 1));
        node.receive(4, matched(1, 1, 2));
        node.receive(3, matched(1, 1, 2));
    }
    node.transfer(3, None);
    node.sync();
    node.propose(4);
    assert_eq!(node.rejections(), [Rejection::NotLeader { leader: Some(NodeId(3)) }], "5 has more, but is inactive");
}

#[test]
fn a_transfer_without_an_active_successor_fails() {
    let mut node = RaftNode::on(config(1), voters(&[1]), Disk::default());
    node.step(Input::Tick);
    node.sync();
    node.transfer(1, None);
    assert_eq!((node.rejections(), node.role()), (vec![Rejection::TransferFailed { to: None }], Role::Leader));
}

#[test]
fn a_learner_does_not_campaign_on_timeout_now() {
    let mut node = RaftNode::on(config(4), members(0, &[1, 2, 3], &[4]), Disk::default());
    node.receive(1, timeout_now(1, 1));
    assert_eq!((node.role(), node.ballot().round), (Role::Learner, 1));
}

#[test]
fn a_membership_change_completes_despite_a_transfer() {
    let mut cluster = cluster_of(&[1, 2, 3, 4, 5], &[1, 2, 3]);
    cluster.elect(1);
    change_members(&mut cluster, 1, 1, members(0, &[1, 2, 3], &[4, 5]));
    cluster.partitioned = [4, 5].into();
    cluster.node(1).change(2, members(1, &[1, 4, 5], &[]));
    cluster.settle();
    assert!(cluster.nodes[&1].engine.status().is_changing, "the new voters are partitioned");
    cluster.node(1).transfer(3, Some(2));
    cluster.settle();
    cluster.partitioned.clear();
    cluster.run(300);
    assert_eq!(cluster.nodes[&5].membership(), members(3, &[1, 4, 5], &[]));
    let leaders: Vec<u64> =
        cluster.nodes.values().filter(|node| node.role() == Role::Leader).map(|it| it.id().0).collect();
    assert!(leaders.len() == 1 && [1, 4, 5].contains(&leaders[0]), "{leaders:?}");
    assert_eq!(cluster.nodes[&leaders[0]].engine.status().membership, Arc::new(members(3, &[1, 4, 5], &[])));
    assert!(cluster.nodes[&leaders[0]].engine.status().commit_index > LogIndex(4));
}

#[test]
fn a_leader_that_has_failed_its_trial_resumes_if_its_predecessor_is_down() {
    let mut cluster = Cluster::<RaftProtocol>::new(1..=5, &voters(&[1, 2, 3, 4, 5]), |_| {}).with_tick_ms(2);
    cluster.elect(1);
    cluster.run(200);
    cluster.set_sync_ms(&[2, 3, 4, 5], 60);
    cluster
        .node(1)
        .receive_any(2, EngineMessage::Probe(Probe::Trial { successor: NodeId(1), baseline: Default::default() }));
    let mut is_transferring = |_: &u32| {
        cluster.propose(1);
        cluster.run(4);
        cluster.node(1).rejections() == [Rejection::NotLeader { leader: Some(NodeId(2)) }]
    };
    assert!((0..100).find(&mut is_transferring).is_some());
    cluster.paused.insert(2);
    cluster.run(300);
    let id = cluster.propose(1);
    cluster.run(200);
    assert!(cluster.has_applied(1, id));
}
