//! Removed nodes, learners, and a node that becomes the only voter.

use consensus_api::StoreId;

use super::*;

#[test]
fn a_removed_candidate_gets_the_chosen_values_and_no_promise() {
    let log = [config_at(1, 1, 2, 1, members(&[2, 3], &[])), entry(2, 1, 2), entry(3, 1, 2), entry(4, 1, 2)];
    let mut node = node_of(3, members(&[1, 2, 3], &[]), Disk::default());
    node.receive(2, accept(ballot(1, 2), log.to_vec(), 4));
    node.sync();
    node.tick(200);
    node.sent();
    let promised = node.ballot();
    node.receive(1, Message::PreVote(PreVote { ballot: ballot(9, 1), from: LogIndex(2), held: Default::default() }));
    let sent = node.sent_to(1);
    let rejection = PreVoteReply { ballot: ballot(9, 1), promised, granted: false };
    assert!(sent.contains(&Message::PreVoteReply(rejection)) && sent.contains(&learned_of(log[1..].to_vec(), 4)));
    node.receive(1, prepare(ballot(9, 1), 2));
    assert_eq!((node.ballot(), node.sent_to(1)), (promised, vec![learned_of(log[1..].to_vec(), 4)]));
    node.receive(1, prepare(ballot(9, 1), 5));
    assert_eq!(node.ballot(), ballot(9, 1), "a candidate that knows as much may know a newer configuration");
}

/// Node 3 has learnt of its removal on a new disk, which lacks what the old disk has accepted after slot 1.
#[test]
fn a_node_with_another_disk_gives_a_lagging_candidate_the_chosen_values_and_no_promise() {
    let log = vec![config_at(1, 1, 2, 1, members(&[1, 2], &[]))];
    let mut settings = config(3);
    settings.store = Some(StoreId(99));
    let mut node = PaxosNode::on(settings, members(&[1, 2, 3], &[]), Disk::of(log.clone(), ballot(1, 2), 1));
    node.sent();
    node.receive(1, prepare(ballot(9, 1), 1));
    node.sync();
    assert_eq!((node.ballot(), node.sent_to(1)), (ballot(1, 2), vec![learned(log)]));
    node.receive(1, prepare(ballot(9, 1), 2));
    assert_eq!(node.ballot(), ballot(9, 1), "a candidate that knows as much may know a newer configuration");
}

/// Node 2 was paused before it learnt that its change was chosen, and still counts node 3's old disk.
#[test]
fn a_node_with_another_disk_follows_no_leader_that_lags_behind_it() {
    let log = vec![config_at(1, 1, 2, 1, members(&[1, 2], &[]))];
    let (mut settings, leader) = (config(3), ballot(1, 2));
    settings.store = Some(StoreId(99));
    let mut node = PaxosNode::on(settings, members(&[1, 2, 3], &[]), Disk::of(log.clone(), leader, 1));
    node.sent();
    for message in [heartbeat(leader, 0, 1), accept(leader, vec![entry(2, 1, 2)], 0)] {
        node.receive(2, message);
        node.sync();
        assert_eq!(node.sent_to(2), [learned(log.clone())]);
    }
    node.receive(2, heartbeat(leader, 1, 2));
    node.sync();
    assert!(node.sent_to(2).iter().any(|message| matches!(message, Message::HeartbeatReply(_))));
}

#[test]
fn a_candidate_that_gets_a_page_instead_of_a_promise_requests_the_rest() {
    let mut node = node_of(1, members(&[1, 2, 3], &[]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    node.sent();
    node.receive(3, learned_of(vec![entry(1, 0, 2)], 7));
    assert!(node.sent_to(3).contains(&learn_request(2, 7)));
}

#[test]
fn a_removed_node_asks_for_chosen_values_and_never_campaigns() {
    let log = vec![config_at(1, 1, 2, 1, members(&[2, 3], &[])), entry(2, 1, 2), entry(3, 1, 2), entry(4, 1, 2)];
    let mut node = node_of(1, members(&[1, 2, 3], &[]), Disk::default());
    node.receive(2, accept(ballot(1, 2), log, 4));
    node.sync();
    node.sent();
    node.tick(10_000);
    node.step(Input::Campaign);
    let sent = [2, 3].map(|voter| (voter, learn_request(5, u64::MAX)));
    assert_eq!((node.role(), node.sent()), (Role::Learner, sent.to_vec()));
}

#[test]
fn a_learner_without_a_leader_asks_for_chosen_values_and_may_become_a_voter() {
    let mut node = node_of(4, members(&[1, 2, 3], &[4]), Disk::default());
    node.tick(200);
    assert_eq!(node.sent_to(3), [learn_request(1, u64::MAX)]);
    node.receive(3, learned_of(vec![config_at(1, 1, 2, 1, members(&[4], &[]))], 4));
    assert_eq!((node.role(), node.sent_to(3)), (Role::Follower, vec![learn_request(2, 4)]));
}

// The last voter.

/// Node 1 of voters 1, 2 and 3, which knows of a change that leaves only itself, and the slots until that is in force. Node 2 has
/// chosen them in 1.2.
fn last_voter() -> (PaxosNode, Vec<consensus_api::SharedEntry>) {
    let log = vec![config_at(1, 1, 2, 1, members(&[1], &[])), entry(2, 1, 2), entry(3, 1, 2), entry(4, 1, 2)];
    let mut node = node_of(1, members(&[1, 2, 3], &[]), Disk::default());
    node.receive(2, accept(ballot(1, 2), log[..1].to_vec(), 1));
    node.sync();
    (node, log)
}

#[test]
fn a_pre_candidate_that_becomes_the_only_voter_leads_at_once() {
    let (mut node, log) = last_voter();
    node.tick(200);
    assert_eq!(node.role(), Role::Candidate);
    node.receive(2, learned(log[1..].to_vec()));
    node.step(Input::Tick);
    node.sync();
    assert_eq!((node.role(), node.commit()), (Role::Leader, 4));
}

#[test]
fn a_candidate_that_becomes_the_only_voter_does_not_wait_for_a_lost_source() {
    let (mut node, log) = last_voter();
    node.receive(2, accept(ballot(1, 2), (5..=7).map(|slot| entry(slot, 1, 2)).collect(), 1));
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.receive(2, promise(b, 2, log[1..].to_vec(), None, 7));
    node.sync();
    assert_eq!((node.role(), node.commit()), (Role::Leader, 7));
}

#[test]
fn the_last_voter_does_not_replace_a_working_leader_that_was_removed() {
    let single_voter = || {
        let (mut node, log) = last_voter();
        node.receive(2, accept(ballot(1, 2), log[1..].to_vec(), 4));
        node.sync();
        assert_eq!((version(&node), node.role()), (1, Role::Follower));
        node
    };
    let mut node = single_voter();
    node.tick(10);
    assert_eq!(node.engine.status().leader, Some(NodeId(2)));
    node.receive(2, Message::TimeoutNow(TimeoutNow { ballot: ballot(1, 2) }));
    node.sync();
    assert_eq!(node.role(), Role::Leader);
    let mut node = single_voter();
    node.tick(200);
    node.sync();
    assert_eq!(node.role(), Role::Leader);
}
