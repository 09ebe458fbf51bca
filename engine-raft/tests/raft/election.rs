//! Elections. `shared_rules.rs` has the rules that Multi-Paxos shares.

use std::time::Duration;

use crate::common::*;
use consensus_api::{Engine, HardState, Input, LogTime, Membership, NodeId, Role};
use engine_raft::message::{Message, PreVoteReply};

#[test]
fn a_candidate_with_an_outdated_log_gets_no_vote() {
    for (last, granted) in
        [(log_id(9, 2, 9), false), (log_id(2, 3, 9), false), (log_id(3, 3, 9), true), (log_id(1, 4, 9), true)]
    {
        let mut node = RaftNode::with_disk(1, disk(&[1, 3, 3], ballot(3, 0), 0));
        node.receive(2, request_vote(5, 2, last));
        node.sync();
        assert_eq!(node.sent_to(2), [vote(5, 2, granted)], "for a log that ends at {last:?}");
    }
}

#[test]
fn a_slow_write_extends_the_election_timeout_only_after_a_granted_vote() {
    for (last, role) in [(log_id(1, 1, 9), Role::Candidate), (log_id(2, 1, 9), Role::Follower)] {
        let mut node = RaftNode::with_disk(1, disk(&[1, 1], ballot(1, 0), 0));
        node.receive(2, request_vote(2, 2, last));
        node.tick(1500);
        node.sync();
        node.tick(200);
        assert_eq!(node.role(), role, "after a request for a log that ends at {last:?}");
    }
}

#[test]
fn an_unknown_voter_with_a_better_log_campaigns_first_but_only_once_in_a_term() {
    let pre_votes = |requests: u64, candidate: u64, last| {
        let mut node = RaftNode::with_disk(1, disk(&[1, 1], ballot(5, 1), 0));
        for _ in 0..requests {
            node.receive(candidate, request_vote(4, candidate, last));
            node.tick(199);
        }
        node.sent().iter().any(|(_, message)| matches!(message, Message::PreVote(_)))
    };
    assert!(!pre_votes(1, 9, log_id(3, 1, 9)));
    assert!(pre_votes(2, 9, log_id(3, 1, 9)), "a second request delays nothing");
    assert!(pre_votes(1, 9, log_id(1, 1, 9)), "a worse log");
    assert!(pre_votes(1, 2, log_id(3, 1, 9)), "a known voter hears the campaigns of this node");
}

#[test]
fn a_rejected_pre_vote_raises_the_candidates_term() {
    let mut long = RaftNode::with_disk(1, disk(&[1, 1, 1], ballot(3, 0), 0));
    let mut short = RaftNode::with_disk(2, disk(&[1], ballot(5, 0), 0));
    long.tick(200);
    for granted in [false, true] {
        let question = long.sent_to(2).pop().unwrap();
        short.receive(1, question);
        let response = short.sent_to(1).pop().unwrap();
        assert!(matches!(&response, Message::PreVoteReply(reply) if reply.granted == granted), "{response:?}");
        long.receive(2, response);
    }
    assert_eq!((long.ballot().round, long.role()), (6, Role::Candidate), "above the shorter log's term");
}

#[test]
fn after_a_crash_a_node_does_not_campaign_above_another_candidate() {
    let (mut node, mut other) = (RaftNode::blank(1), RaftNode::blank(2));
    node.receive(3, heartbeat(1, 3, 0, 0, 1));
    node.sync();
    node.step(Input::CrashHint { peer: NodeId(3) });
    node.sent_any().into_iter().filter(|sent| sent.0 == 2).for_each(|(_, probe)| other.receive_any(1, probe));
    other.sent_any().into_iter().filter(|sent| sent.0 == 1).for_each(|(_, report)| node.receive_any(2, report));
    assert!(matches!(node.sent_to(2)[..], [Message::PreVote(_)]));

    node.receive(
        2,
        Message::PreVoteReply(PreVoteReply { ballot: ballot(2, 1), promised: ballot(2, 2), granted: false }),
    );
    node.receive(2, request_vote(2, 2, log_start()));
    node.sync();
    assert_eq!(node.sent_to(2), [vote(2, 2, true)]);
}

#[test]
fn a_learner_without_a_leader_sends_nothing() {
    let mut members = voters(&[2, 3]);
    members.learners.insert(NodeId(1));
    let mut node = RaftNode::on(config(1), members, Disk::default());
    node.tick(10_000);
    node.step(Input::Campaign);
    node.sync();
    assert_eq!(node.sent(), []);
}

/// The counter-example at the top of `src/election.rs`.
#[test]
fn a_learner_whose_log_blocks_every_voter_is_elected_and_hands_over() {
    let mut cluster = cluster_of(&[1, 2, 3, 4, 5], &[1, 2, 3]);
    cluster.elect(2);
    let mut members = voters(&[1, 2, 3, 4, 5]);
    members.learners = members.voters.split_off(&NodeId(4));
    change_members(&mut cluster, 2, 1, members);
    cluster.run(20);
    cluster.partitioned.insert(2);
    change_members(&mut cluster, 2, 2, Membership { version: 1, ..voters(&[1, 2, 3, 4, 5]) });
    assert!(cluster.nodes[&2].membership().is_joint());

    cluster.node(1).step(Input::Campaign);
    for (from, to) in [(1, 3), (3, 1)] {
        cluster.node(from).sync();
        for message in cluster.node(from).sent_to(to) {
            cluster.node(to).receive(from, message);
        }
    }
    cluster.partitioned.insert(3);
    cluster.run(20);
    assert_eq!(cluster.leader(), 1);

    cluster.nodes.remove(&1);
    cluster.partitioned.clear();
    cluster.run(3000);
    let leader = cluster.leader();
    assert!([2, 3].contains(&leader) && !cluster.nodes[&leader].membership().is_joint(), "node {leader} leads");
    assert!(cluster.node(leader).ballot().round >= 4, "a learner has led in between");
}

#[test]
fn a_leader_of_an_earlier_term_steps_down_when_rejected() {
    let mut node = RaftNode::with_disk(2, disk(&[], ballot(7, 0), 0));
    let mut old = leader();
    node.receive(1, heartbeat(1, 1, 0, 0, 1));
    let nack = node.sent_to(1).pop().unwrap();
    old.receive(2, nack);
    assert_eq!((old.role(), old.ballot().round), (Role::Follower, 7));
}

#[test]
fn a_candidate_that_becomes_the_only_voter_leads_once_its_lease_grant_expires() {
    let hard_state = HardState { ballot: ballot(1, 2), lease_grant: Duration::from_millis(100) }.encode();
    let mut node = RaftNode::with_disk(1, Disk { hard_state: Some(hard_state), ..Disk::default() });
    let membership = initial_members(&[1]);
    let (base, log_time) = (log_id(5, 1, 2), LogTime::default());
    node.step(Input::SnapshotInstalled { base, log_time, membership, duplicates: Default::default() });
    node.sync();
    assert_eq!(node.role(), Role::Candidate, "it may have granted a lease before it restarted");
    for _ in 0..20 {
        if node.role() == Role::Candidate {
            node.now = node.engine.deadline();
            node.step(Input::Tick);
        }
    }
    assert_eq!(node.role(), Role::Leader);
}
