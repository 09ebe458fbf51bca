//! What a leader checks before a change begins.

use super::*;

#[test]
fn a_change_is_rejected_until_the_leader_has_committed_an_entry_of_its_term() {
    let mut node = RaftNode::on(config(2), voters(&[1, 2, 3, 4]), disk(&[1], ballot(1, 0), 1));
    node.step(Input::Campaign);
    node.sync();
    [3, 4].into_iter().for_each(|peer| node.receive(peer, vote(2, 2, true)));
    node.sync();
    assert_eq!(node.role(), Role::Leader);
    node.change(1, members(0, &[2, 3, 4], &[]));
    assert_eq!((node.rejections(), node.last()), (vec![Rejection::NotReady], 2));
    [3, 4].into_iter().for_each(|peer| node.receive(peer, matched(2, 2, 2)));
    node.change(2, members(0, &[2, 3, 4], &[]));
    assert_eq!((node.rejections(), node.last()), (vec![], 3));
}

#[test]
fn of_two_leaders_that_change_the_same_members_only_one_has_a_majority() {
    let mut cluster = cluster_of(&[1, 2, 3, 4, 5], &[1, 2, 3, 4]);
    cluster.elect(1);
    change_members(&mut cluster, 1, 1, members(0, &[1, 2, 3, 4], &[5]));
    // S1 adds S5 in its own log alone.
    cluster.partitioned = [1].into();
    change_members(&mut cluster, 1, 2, members(1, &[1, 2, 3, 4, 5], &[]));
    // S2 is elected by S2, S3 and S4, and reaches only S3. Without S1 these two would be a majority.
    cluster.partitioned = [1, 2].into();
    cluster.node(2).step(Input::Campaign);
    cluster.node(2).sync();
    let request = cluster.node(2).sent_to(3).pop().unwrap();
    for voter in [3, 4] {
        cluster.node(voter).receive(2, request.clone());
        cluster.node(voter).sync();
        let vote = cluster.node(voter).sent_to(2).pop().unwrap();
        cluster.node(2).receive(voter, vote);
    }
    cluster.partitioned = [1, 4, 5].into();
    cluster.settle();
    let committed = cluster.nodes[&2].commit();
    change_members(&mut cluster, 2, 1, members(1, &[2, 3, 4], &[5]));
    assert_eq!(cluster.nodes[&2].role(), Role::Leader);
    // S1 is elected by S1, S4 and S5, a majority of five.
    cluster.partitioned = [2, 3].into();
    cluster.node(1).advance_clock(200);
    for _ in 0..2 {
        cluster.node(1).step(Input::Campaign);
        cluster.settle();
    }
    assert_eq!((cluster.nodes[&1].role(), cluster.nodes[&1].ballot().round), (Role::Leader, 3));
    assert_eq!(cluster.nodes[&2].commit(), committed, "so S2 and S3 must not have committed anything");
    assert_eq!(cluster.node(2).rejections(), [Rejection::NotReady]);
}

#[test]
fn a_second_change_is_rejected_while_one_is_pending() {
    let mut node = leader_of(&[1, 2, 3], &[4, 5]);
    node.change(2, members(1, &[1, 2, 3, 4], &[5]));
    node.change(3, members(2, &[1, 2, 3, 4, 5], &[]));
    assert_eq!((node.rejections(), node.last()), (vec![Rejection::ChangePending], 3));
}

#[test]
fn a_change_of_an_outdated_configuration_is_rejected() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    node.change(2, members(0, &[1, 2, 3, 4], &[]));
    assert_eq!(node.rejections(), [Rejection::MembershipChanged { expected: 0, current: 1 }]);
}

#[test]
fn a_new_voter_must_be_a_learner_with_the_same_disk_but_may_have_moved() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    let of_four = |address: &str, store| {
        let mut target = members(1, &[1, 2, 3, 4], &[]);
        target.members.insert(NodeId(4), Member { address: address.into(), store: StoreId(store), priority: 0 });
        target
    };
    node.change(2, members(1, &[1, 2, 3, 7], &[4]));
    node.change(3, of_four("node-4:1", 44));
    for refusal in node.rejections() {
        assert!(matches!(&refusal, Rejection::InvalidMembership { reason } if reason.contains("learner")), "{refusal}");
    }
    assert_eq!(node.last(), 2);
    node.change(4, of_four("elsewhere:1", 4));
    assert_eq!((node.rejections(), node.last()), (vec![], 3));
}

#[test]
fn a_learner_becomes_a_voter_only_if_it_is_active_and_does_not_lag() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    (0..1_025).for_each(|sequence| node.propose(10 + sequence));
    node.sync();
    acknowledge(&mut node, 1_027, &[2]);
    assert_eq!(node.commit(), 1_027);
    let target = || members(1, &[1, 2, 3, 4], &[]);
    node.change(2, target());
    assert_eq!(node.rejections(), [Rejection::LearnerLags { node: NodeId(4), behind: 1_025 }]);
    acknowledge(&mut node, 3, &[4]);
    for _ in 0..10 {
        node.tick(10);
        acknowledge(&mut node, 1_027, &[2, 3]);
    }
    node.change(3, target());
    assert_eq!(node.rejections(), [Rejection::LearnerLags { node: NodeId(4), behind: 1_024 }], "it is inactive");
    acknowledge(&mut node, 3, &[4]);
    node.change(4, target());
    assert_eq!((node.rejections(), node.membership().voters.len()), (vec![], 4));
}

#[test]
fn a_learner_that_has_never_responded_does_not_become_a_voter() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.change(2, members(1, &[1, 2, 3], &[4]));
    node.sync();
    acknowledge(&mut node, 3, &[2]);
    node.change(3, members(2, &[1, 2, 3, 4], &[]));
    assert_eq!(node.rejections(), [Rejection::LearnerLags { node: NodeId(4), behind: 3 }], "even if the log is short");
}

#[test]
fn an_inactive_learner_does_not_become_a_voter_even_if_it_has_the_whole_log() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    only_these_respond(&mut node, &[2, 3]);
    node.change(2, members(1, &[1, 2, 3, 4], &[]));
    assert_eq!(node.rejections(), [Rejection::LearnerLags { node: NodeId(4), behind: 0 }]);
    node.receive(4, heartbeat_reply(1, 1, 1));
    node.change(3, members(1, &[1, 2, 3, 4], &[]));
    assert_eq!((node.rejections(), node.last()), (vec![], 3));
}

#[test]
fn a_change_to_voters_without_a_working_majority_is_rejected() {
    let mut cluster = cluster_of(&[1, 2, 3, 4], &[1, 2, 3, 4]);
    cluster.elect(1);
    cluster.paused.insert(4);
    let silent = || vec![Rejection::NoLiveMajority { voters: 2, responding: 1 }];
    for (target, rejections) in [
        (members(0, &[1, 4], &[]), silent()),
        (members(0, &[3, 4], &[1]), silent()),
        (members(0, &[1, 2, 4], &[]), vec![]),
    ] {
        let id = cluster.next_request(1);
        cluster.node(1).step(Input::ChangeMembership { id, target: target.into(), is_forced: true });
        cluster.run(1_000);
        assert_eq!(cluster.node(1).rejections(), rejections);
    }
    assert_eq!(cluster.node(1).membership(), members(1, &[1, 2, 4], &[]));
}

#[test]
fn learners_may_change_without_an_active_majority() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    only_these_respond(&mut node, &[2]);
    node.change(2, members(1, &[1, 2, 3], &[4, 5]));
    assert_eq!((node.rejections(), node.last()), (vec![], 3));
}

#[test]
fn a_learner_replicates_the_log_but_counts_towards_no_quorum() {
    let mut node = leader_of(&[1, 2, 3], &[4, 5]);
    node.propose(2);
    node.sync();
    assert_eq!(sent_payloads(&mut node, 4).len(), 1);
    acknowledge(&mut node, 3, &[4, 5]);
    assert_eq!(node.commit(), 2);
    node.step(Input::Read { id: request(1, 3), mode: ReadMode::Index });
    let round = last_read_round(&mut node);
    [4, 5].into_iter().for_each(|peer| node.receive(peer, heartbeat_reply(1, 1, round)));
    assert_eq!(node.reads_ready, [], "nor do they confirm reads");
}

#[test]
fn a_follower_forwards_a_change_and_returns_its_rejection() {
    let mut cluster = cluster_of(&[1, 2, 3, 4], &[1, 2, 3]);
    cluster.elect(1);
    change_members(&mut cluster, 2, 1, members(0, &[1, 2, 3], &[4]));
    assert_eq!(cluster.nodes[&3].membership(), members(1, &[1, 2, 3], &[4]));
    change_members(&mut cluster, 4, 1, members(0, &[1], &[]));
    assert_eq!(cluster.node(4).rejections(), [Rejection::MembershipChanged { expected: 0, current: 1 }]);
}
