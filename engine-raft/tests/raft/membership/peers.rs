//! Peers that are added, removed, or return with the same or another disk.

use super::*;

#[test]
fn a_new_member_receives_entries_before_the_change_is_committed() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.change(2, members(1, &[1, 2, 3], &[4]));
    assert_eq!(node.connected_ids(), [1, 2, 3, 4]);
    assert!(node.engine.status().progress.contains_key(&NodeId(4)));
    assert!(node.sent().iter().any(|(to, message)| *to == 4 && matches!(message, Message::Append(_))));
    let conflict = Conflict { prev: LogIndex(3), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex::ZERO };
    let reply = AppendReply { ballot: ballot(1, 1), outcome: AppendOutcome::Conflict(conflict) };
    node.receive(4, Message::AppendReply(reply));
    assert_eq!(sent_payloads(&mut node, 4).len(), 3, "from the beginning");
}

#[test]
fn a_removed_peer_is_dropped_once_it_knows_of_its_removal() {
    let mut node = leader_that_removed_3();
    node.tick(10);
    let sent = node.sent_to(3);
    assert!(sent.iter().any(|message| matches!(message, Message::Heartbeat(it) if it.commit == LogIndex(3))));
    acknowledge(&mut node, 3, &[3]);
    node.tick(10);
    assert_eq!(node.connected_ids(), [1, 2, 3], "it has the entry, but may not know that it is committed");
    let round = last_read_round(&mut node);
    node.receive(3, heartbeat_reply(1, 1, round));
    node.tick(10);
    assert_eq!((node.connected_ids(), node.sent_to(3)), (vec![1, 2], vec![]));
    assert_eq!(*node.connected_peers, node.membership());
}

#[test]
fn a_removed_peer_that_does_not_respond_is_dropped_after_two_election_timeouts() {
    let mut node = leader_that_removed_3();
    let mut pass = |millis: u64| {
        for _ in 0..millis / 10 {
            node.tick(10);
            acknowledge(&mut node, 3, &[2]);
        }
        node.connected_ids()
    };
    assert_eq!(pass(200), [1, 2, 3]);
    assert_eq!(pass(20), [1, 2]);
}

#[test]
fn a_removed_peer_gets_no_snapshot() {
    let mut node = leader_that_removed_3();
    node.apply();
    node.trim(log_id(3, 1, 1));
    let conflict_at = |node: &mut RaftNode, prev: LogIndex| {
        let conflict = Conflict { prev, x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex(1) };
        let reply = AppendReply { ballot: ballot(1, 1), outcome: AppendOutcome::Conflict(conflict) };
        node.receive(3, Message::AppendReply(reply));
        node.tick(10);
        std::mem::take(&mut node.snapshots).len()
    };
    assert_eq!(conflict_at(&mut node, LogIndex(2)), 0);
    node.change(3, members(2, &[1, 2], &[3]));
    for _ in 0..10 {
        node.tick(10);
        acknowledge(&mut node, 3, &[2]);
    }
    let last = node.engine.status().last_index;
    assert!(conflict_at(&mut node, last) > 0, "as a member it gets one");
}

#[test]
fn a_removed_peer_that_returns_starts_without_progress() {
    for store in [3, 33] {
        let mut node = leader_that_removed_3();
        let mut target = members(2, &[1, 2], &[3]);
        target.members.insert(NodeId(3), Member { address: "node-3:1".into(), store: StoreId(store), priority: 0 });
        node.change(3, target);
        assert_eq!(node.rejections(), []);
        assert_eq!(node.engine.status().progress[&NodeId(3)], LogIndex::ZERO, "it may have lost its disk in between");
        assert_eq!(node.connected_peers.members[&NodeId(3)].store, StoreId(store));
    }
}

#[test]
fn an_acknowledgement_from_before_a_removal_counts_for_the_same_disk() {
    let mut node = leader_that_removed_3();
    for _ in 0..30 {
        node.tick(10);
        acknowledge(&mut node, 3, &[2]);
    }
    assert_eq!(node.connected_ids(), [1, 2]);
    acknowledge(&mut node, 2, &[3]);
    node.change(3, members(2, &[1, 2], &[3]));
    assert_eq!(node.engine.status().progress[&NodeId(3)], LogIndex::ZERO, "it starts without progress");
    acknowledge(&mut node, 2, &[3]);
    assert_eq!(node.engine.status().progress[&NodeId(3)], LogIndex(2));
}

/// The leader believes that it has the whole log, the question is lost, and a response from before the removal arrives.
#[test]
fn a_learner_that_returns_gets_entries_although_no_others_follow() {
    let mut node = leader_that_removed_3();
    node.change(3, members(2, &[1, 2], &[3]));
    let last = node.last();
    acknowledge(&mut node, 2, &[3]);
    node.sent();
    for round in 1..=4 {
        node.tick(10);
        node.receive(3, heartbeat_reply(1, 1, round));
    }
    let is_question = |message: &Message| matches!(message, Message::Append(it) if it.prev.index.0 == last);
    assert!(node.sent_to(3).iter().any(is_question));
    let conflict = Conflict { prev: LogIndex(last), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex(2) };
    let reply = AppendReply { ballot: ballot(1, 1), outcome: AppendOutcome::Conflict(conflict) };
    node.receive(3, Message::AppendReply(reply));
    assert_eq!(sent_payloads(&mut node, 3).len() as u64, last - 2);
}

#[test]
fn a_response_from_before_a_change_does_not_count_for_a_new_disk() {
    let mut node = leader_that_removed_3();
    let mut target = members(2, &[1, 2], &[3]);
    target.members.insert(NodeId(3), Member { address: "node-3:1".into(), store: StoreId(33), priority: 0 });
    node.engine
        .step(node.now, Input::ChangeMembership { id: request(1, 3), target: Arc::new(target), is_forced: true });
    for response in [matched(1, 1, 2), heartbeat_reply(1, 1, 1)] {
        node.engine.step(node.now, message_from(3, response));
    }
    node.take();
    assert_eq!(node.engine.status().progress[&NodeId(3)], LogIndex::ZERO, "the new disk was not sent anything yet");
    acknowledge(&mut node, 1, &[3]);
    assert_eq!(node.engine.status().progress[&NodeId(3)], LogIndex(1), "now it was");
}

#[test]
fn a_node_with_an_empty_log_ignores_acknowledgements_of_an_earlier_disk() {
    let mut node = RaftNode::blank(3);
    node.receive(1, heartbeat(1, 1, 7, 7, 1));
    node.sync();
    assert_eq!((node.sent(), node.commit()), (vec![(1, heartbeat_reply(1, 1, 1))], 0));
    node.receive(1, append(1, 1, log_start(), vec![entry(1, 1, 1)], 7));
    assert_eq!(node.commit(), 1, "only the entries that it has");
}

#[test]
#[should_panic(expected = "OfThisNode(LogIndex(7))")]
fn a_node_that_has_lost_acknowledged_entries_produces_no_effects() {
    let mut node = RaftNode::with_disk(3, disk(&[1], ballot(1, 0), 0));
    node.receive(1, heartbeat(1, 1, 7, 7, 1));
}
