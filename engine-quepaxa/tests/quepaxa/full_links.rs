//! Hedges use all links, so they can decide more than the leader's links carry. The leader must keep up nevertheless.

use consensus_api::{BallotRange, Data, Input, Lane, LogIndex, Payload, Serial};
use engine_core::EngineMessage;
use engine_quepaxa::message::{Body, LearnRequest, Learned, Message, NodeState, Page, Progress};
use engine_quepaxa::proposal::{Proposal, Value};
use testkit::node::request;

use crate::common::*;

fn large_data() -> Data {
    Data::from(vec![7; 2000])
}

fn large_value(node: u64) -> Value {
    Value {
        payload: Payload::Hedged { id: request(node, 1), data: large_data(), serial: Serial::default() },
        ..value(node)
    }
}

fn from_peer_at(decided_through: u64, body: Body) -> Message {
    let progress = Progress { decided_through: LogIndex(decided_through), epoch: EPOCH, leader_run: None };
    Message { progress, ..message(body) }
}

fn heartbeat() -> Body {
    Body::Heartbeat(NodeState { has_leader: true, ..NodeState::default() }, 0)
}

fn known_decision(slot: u64) -> BallotRange {
    BallotRange { first: LogIndex(slot), last: LogIndex(slot), ballot: LearnRequest::KNOWN }
}

/// Returns the first message of a kind that waits to be sent to a peer, with its lane.
fn outgoing(node: &QuePaxaNode, to: u64, is_wanted: fn(&Body) -> bool) -> (Lane, &Message) {
    let found = node.outbox.iter().find_map(|it| match &it.message {
        EngineMessage::Protocol(message) if it.to.0 == to && is_wanted(&message.body) => Some((it.lane, message)),
        _ => None,
    });
    found.unwrap()
}

#[test]
fn a_hedge_follows_the_forwarded_bytes_to_the_leader() {
    let mut node = follower();
    node.step(Input::Propose { id: request(2, 1), data: large_data() });
    node.tick(DELAY_MS);
    let hedges = [1, 3].map(|to| outgoing(&node, to, |body| matches!(body, Body::Record(_))));
    assert_eq!(hedges.map(|(lane, hedge)| (lane, hedge.omitted.len())), [(Lane::Requests, 1), (Lane::Replication, 0)]);
}

#[test]
fn only_an_overtaken_leader_leaves_large_commands_to_their_origins() {
    for (ahead, forwarded, last) in
        [(&[2][..], large_value(2), 3), (&[2, 3], value(2), 3), (&[2, 3], large_value(2), 2)]
    {
        let mut leader = three_voters().into_node(1);
        leader.propose(1);
        ahead.iter().for_each(|peer| leader.receive(*peer, from_peer_at(2, heartbeat())));
        leader.receive(2, message(Body::Forward(vec![forwarded])));
        assert_eq!(leader.last(), last, "{ahead:?}");
    }
}

#[test]
fn the_fetch_of_a_leader_does_not_wait_behind_its_runs() {
    let mut leader = three_voters().into_node(1);
    leader.receive(2, from_peer_at(2, heartbeat()));
    assert_eq!(outgoing(&leader, 2, |body| matches!(body, Body::LearnRequest(_))).0, Lane::Control);
}

#[test]
fn a_known_large_decision_is_not_fetched_again() {
    let (mut node, hedge) = (follower(), Proposal { value: large_value(3), ..proposal(5, 3) });
    let decided = Body::Decided(EPOCH, [(LogIndex(3), hedge.rank.id)].into_iter().collect());
    node.receive(3, record(3, 4, hedge));
    node.receive(3, from_peer_at(3, decided));
    let (_, fetch) = outgoing(&node, 3, |body| matches!(body, Body::LearnRequest(_)));
    assert!(matches!(&fetch.body, Body::LearnRequest(LearnRequest { held, .. }) if *held == [known_decision(3)]));

    let mut source = three_voters().into_node(3);
    source.receive(1, learned(2, value(1)));
    source.receive(1, learned(3, large_value(3)));
    source.receive(2, fetch.clone());
    let skips = |body: &Body| matches!(body, Body::Learned(it) if it.page == Page::Held(known_decision(3)));
    assert!(bodies(&source).any(skips));
    source.sent_to(2).into_iter().for_each(|page| node.receive(3, page));
    assert_eq!(node.commit(), 3);
}

/// The page may reply to a process that knew the decision, and arrive at the next process.
#[test]
fn a_skipped_slot_does_not_decide_the_recorded_value() {
    let mut node = follower();
    node.receive(3, record(2, 4, proposal(5, 3)));
    node.receive(3, message(Body::Learned(Learned { page: Page::Held(known_decision(2)), completes: None })));
    assert_eq!(node.commit(), 1);
}
