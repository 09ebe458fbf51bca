//! Where a lagging node fetches decided values.

use std::collections::BTreeSet;

use consensus_api::{AppliedMembership, LogId, LogIndex, OptionValue};
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, NodeState, Progress, ReadReport};
use engine_quepaxa::options::HEDGING_DELAY_US;

use crate::common::*;

#[test]
fn peers_that_are_heard_but_do_not_respond_are_asked_in_turn() {
    let mut node = follower();
    let state = NodeState { leads: false, has_leader: false, ..NodeState::default() };
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    let mut asked = BTreeSet::new();
    for _ in 0..40 {
        for peer in [1, 3, 4] {
            node.receive(peer, Message { progress, ..message(Body::Heartbeat(state, 0)) });
        }
        node.tick(10);
        let requests = node.sent().into_iter().filter(|(_, message)| matches!(message.body, Body::LearnRequest(_)));
        asked.extend(requests.map(|(to, _)| to));
    }
    assert_eq!(asked, [1, 3, 4].into());
}

/// Lets the node hear that a peer has decided eight more slots, in the reply to a heartbeat that was sent this long ago.
fn reply_from_peer_ahead(node: &mut QuePaxaNode, peer: u64, round_trip_ms: u64) {
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    let state = NodeState { leads: peer == 1, has_leader: true, ..NodeState::default() };
    let reply = Body::HeartbeatReply(state, node.now.micros - round_trip_ms * 1000);
    node.receive(peer, Message { progress, ..message(reply) });
}

/// Lets node 2 find the gap, and returns the peer that it asks.
fn first_source(node: &mut QuePaxaNode, round_trips_ms: &[(u64, u64)]) -> Vec<u64> {
    for (peer, round_trip_ms) in round_trips_ms.repeat(3) {
        reply_from_peer_ahead(node, peer, round_trip_ms);
    }
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    node.receive(1, Message { progress, ..message(Body::RecordRun(Default::default())) });
    asked_for_values(node)
}

fn asked_for_values(node: &mut QuePaxaNode) -> Vec<u64> {
    let requests = node.sent().into_iter().filter(|(_, message)| matches!(message.body, Body::LearnRequest(_)));
    requests.map(|(to, _)| to).collect()
}

#[test]
fn the_source_is_the_peer_with_the_shortest_round_trip() {
    assert_eq!(first_source(&mut follower(), &[(1, 1), (3, 9)]), [1]);
    assert_eq!(first_source(&mut follower(), &[(1, 9), (3, 1)]), [3]);
}

#[test]
fn a_peer_that_has_the_slots_is_preferred_to_a_peer_that_must_send_a_snapshot() {
    let mut node = follower();
    reply_from_peer_ahead(&mut node, 3, 9);
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    let state = NodeState { leads: true, has_leader: true, trimmed_through: LogIndex(5), ..NodeState::default() };
    node.receive(1, Message { progress, ..message(Body::Heartbeat(state, 0)) });
    assert_eq!(first_source(&mut node, &[(3, 9)]), [3]);
}

#[test]
fn a_source_that_responds_but_waits_for_its_disk_is_replaced() {
    let mut node = follower();
    assert_eq!(first_source(&mut node, &[(1, 1), (3, 9)]), [1]);
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    let state = NodeState { leads: true, has_leader: true, waits_for_disk: true, ..NodeState::default() };
    for _ in 0..11 {
        node.tick(10);
        node.receive(1, Message { progress, ..message(Body::HeartbeatReply(state, node.now.micros)) });
        reply_from_peer_ahead(&mut node, 3, 9);
    }
    assert_eq!(asked_for_values(&mut node).last(), Some(&3));
}

#[test]
fn a_source_that_loses_most_of_its_replies_is_replaced() {
    let mut node =
        three_voters_with(|config| config.options.set(&HEDGING_DELAY_US, OptionValue::Number(3000))).into_node(2);
    assert_eq!(first_source(&mut node, &[(1, 1), (3, 2)]), [1]);
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    for interval in 0..30 {
        // A response to any other request shows that the source is not silent.
        let report = ReadReport { nonce: Default::default(), store: None, last_slot: LogIndex(9) };
        node.receive(1, Message { progress, ..message(Body::ReadReport(report)) });
        node.tick(10);
        if interval % 5 == 4 {
            reply_from_peer_ahead(&mut node, 1, 1);
        }
        reply_from_peer_ahead(&mut node, 3, 2);
    }
    assert_eq!(asked_for_values(&mut node).last(), Some(&3));
}

#[test]
fn a_snapshot_comes_from_the_leader_unless_it_is_much_farther_away() {
    for (leader_round_trip_ms, sender) in [(2, 1), (50, 3)] {
        let mut node = follower();
        let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
        for (peer, round_trip_ms) in [(1, leader_round_trip_ms), (3, 1)].repeat(3) {
            let state = NodeState { leads: peer == 1, trimmed_through: LogIndex(5), ..NodeState::default() };
            let reply = Body::HeartbeatReply(state, node.now.micros - round_trip_ms * 1000);
            node.receive(peer, Message { progress, ..message(reply) });
        }
        assert_eq!(first_source(&mut node, &[]), [sender]);
    }
}

#[test]
fn a_source_that_has_just_become_slow_is_replaced_after_the_hedging_delay() {
    let mut node =
        three_voters_with(|config| config.options.set(&HEDGING_DELAY_US, OptionValue::Number(3000))).into_node(2);
    assert_eq!(first_source(&mut node, &[(1, 1), (3, 2)]), [1]);
    reply_from_peer_ahead(&mut node, 3, 2);
    node.tick(4);
    assert_eq!(asked_for_values(&mut node), [3]);
}

#[test]
fn a_restarted_node_waits_for_the_leader_before_it_asks_another_peer_for_a_snapshot() {
    for (wait_ms, leader_connects, sender) in [(1, true, 1), (10_000, false, 3)] {
        let mut node = follower();
        node.restart(0);
        let hear = |node: &mut QuePaxaNode, peer| {
            let state =
                NodeState { leads: peer == 1, has_leader: true, trimmed_through: LogIndex(5), ..NodeState::default() };
            let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
            node.receive(peer, Message { progress, ..message(Body::HeartbeatReply(state, node.now.micros)) });
            node.receive(peer, Message { progress, ..message(Body::RecordRun(Default::default())) });
            asked_for_values(node)
        };
        assert!(hear(&mut node, 3).is_empty());
        node.advance_clock(wait_ms);
        assert_eq!(hear(&mut node, if leader_connects { 1 } else { 3 }), [sender]);
    }
}

#[test]
fn a_late_reply_from_before_a_snapshot_cannot_complete_the_next_request() {
    let nonce_of_request = |node: &mut QuePaxaNode| {
        let nonce = |(_, message): (u64, Message)| match message.body {
            Body::LearnRequest(request) => Some(request.nonce),
            _ => None,
        };
        node.sent().into_iter().find_map(nonce).expect("the node fetches")
    };
    let mut node = follower();
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    node.receive(1, Message { progress, ..message(Body::RecordRun(Default::default())) });
    let before = nonce_of_request(&mut node);
    let membership = AppliedMembership::initial(node.status().membership);
    node.install(LogId { index: LogIndex(5), ballot: EPOCH }, membership);
    assert_ne!(nonce_of_request(&mut node), before);
}
