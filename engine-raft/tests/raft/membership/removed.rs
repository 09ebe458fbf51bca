//! Removed members, including the leader.

use super::*;

#[test]
fn a_leader_that_removes_itself_transfers_its_leadership_once_that_is_committed() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.change(2, members(1, &[2, 3], &[]));
    node.sync();
    acknowledge(&mut node, 3, &[2]);
    assert_eq!((node.role(), node.commit()), (Role::Leader, 2), "its own copy does not count");
    node.propose(3);
    assert_eq!(node.rejections(), []);
    node.sync();
    acknowledge(&mut node, 4, &[3]);
    assert_eq!(node.commit(), 3);
    assert!(node.sent().iter().any(|(to, message)| *to == 3 && matches!(message, Message::TimeoutNow(_))));
    node.propose(4);
    assert_eq!(node.rejections(), [Rejection::NotLeader { leader: Some(NodeId(3)) }]);
    node.receive(3, request_vote(2, 3, log_id(4, 1, 1)));
    assert_eq!(node.role(), Role::Leader, "it has a quorum, and the election is not forced");
    for _ in 0..10 {
        node.tick(10);
        acknowledge(&mut node, 4, &[2]);
    }
    assert_eq!(node.role(), Role::Learner, "it was removed");
    node.tick(1_000);
    node.step(Input::Campaign);
    assert_eq!((node.role(), node.ballot().round), (Role::Learner, 1), "it does not campaign either");
}

#[test]
fn the_remaining_members_continue_after_the_leader_removes_itself() {
    let mut cluster = cluster_of(&[1, 2, 3], &[1, 2, 3]);
    cluster.elect(1);
    change_members(&mut cluster, 1, 1, members(0, &[2, 3], &[]));
    let next = [2, 3].into_iter().find(|id| cluster.nodes[id].role() == Role::Leader).expect("a leader");
    assert_eq!(cluster.nodes[&1].role(), Role::Learner);
    cluster.node(next).propose(9);
    cluster.settle();
    cluster.run(50);
    assert_eq!(cluster.nodes[&2].commit(), cluster.nodes[&3].commit());
    assert_eq!(cluster.nodes[&next].connected_ids(), [2, 3]);
}

#[test]
fn a_leader_that_stops_before_its_removal_is_committed_leads_again_to_commit_it() {
    let mut cluster = cluster_of(&[1, 2], &[1, 2]);
    cluster.elect(1);
    cluster.partitioned = [2].into();
    change_members(&mut cluster, 1, 1, members(0, &[2], &[]));
    cluster.node(1).restart(0);
    assert_eq!(cluster.nodes[&1].role(), Role::Follower, "the other is not elected without its vote or its log");
    cluster.partitioned.clear();
    cluster.run(1_000);
    assert_eq!(cluster.nodes[&2].role(), Role::Leader);
    assert_eq!((cluster.nodes[&1].role(), cluster.nodes[&2].membership()), (Role::Learner, members(1, &[2], &[])));
}

#[test]
fn a_removed_node_that_does_not_know_it_cannot_disturb_the_cluster() {
    let mut cluster = cluster_of(&[1, 2, 3, 4], &[1, 2, 3, 4]);
    cluster.elect(1);
    cluster.partitioned = [4].into();
    change_members(&mut cluster, 1, 1, members(0, &[1, 2, 3], &[]));
    cluster.run(500);
    assert_eq!(cluster.nodes[&1].connected_ids(), [1, 2, 3]);
    cluster.partitioned.clear();
    cluster.run(2_000);
    assert_eq!((cluster.nodes[&1].role(), cluster.nodes[&1].ballot().round), (Role::Leader, 1));
    assert_eq!(cluster.nodes[&4].membership().version, 0, "it still sends pre-votes, which are rejected");
    let last = log_id(9, 9, 4);
    cluster.node(2).receive(4, request_vote(7, 4, last));
    assert_eq!(cluster.nodes[&2].ballot().round, 1, "so is a campaign without a pre-vote");
}

#[test]
fn a_removed_voter_does_not_confirm_reads() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.step(Input::Read { id: request(1, 5), mode: ReadMode::Index });
    let round = last_read_round(&mut node);
    node.step(Input::Read { id: request(1, 6), mode: ReadMode::Index });
    node.change(2, members(1, &[1, 2], &[]));
    node.receive(3, heartbeat_reply(1, 1, round));
    assert_eq!(node.reads_ready, [], "1 and 3 were a majority");
    node.receive(2, heartbeat_reply(1, 1, round));
    assert_eq!(node.reads_ready.len(), 1);
}
