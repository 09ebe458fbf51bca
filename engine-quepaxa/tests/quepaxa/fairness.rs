//! A command that keeps losing its slot is decided nevertheless, and costs no further copies of its bytes.

use std::sync::Arc;

use consensus_api::{Data, Entry, Input, Payload};
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, Learned, Page};

use crate::common::*;

const LARGE: usize = 2000;

/// Takes the runs that the leader has sent to node 2, and loses its other messages.
fn runs_to_2(cluster: &mut Cluster) -> Vec<Message> {
    let is_run = |message: &Message| matches!(&message.body, Body::RecordRun(entries) if !entries.is_empty());
    cluster.node(1).sent_to(2).into_iter().filter(is_run).collect()
}

fn command_bytes(run: &Message) -> usize {
    let Body::RecordRun(entries) = &run.body else { panic!("{run:?} is no run") };
    entries.iter().map(|entry| entry.payload_bytes()).sum()
}

/// Lets a hedge of node 2 decide slot 2 without the leader, and then tells the leader.
fn displace(cluster: &mut Cluster) {
    cluster.paused.insert(1);
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    let decided = cluster.payload(2).clone();
    cluster.node(1).receive(2, learned(2, engine_quepaxa::proposal::Value { payload: decided, ..value(2) }));
}

/// Returns a cluster and the leader's first two runs with a large command, which are still on their way to node 2.
fn displaced_large_command() -> (Cluster, Message, Message) {
    let mut cluster = three_voters();
    cluster.node(1).step(Input::Propose { id: request(1, 1), data: Data::from(vec![7; LARGE]) });
    let first = runs_to_2(&mut cluster).remove(0);
    displace(&mut cluster);
    let second = runs_to_2(&mut cluster).remove(0);
    (cluster, first, second)
}

#[test]
fn a_large_command_that_has_lost_its_slot_is_proposed_again_without_its_bytes() {
    let (mut cluster, first, second) = displaced_large_command();
    assert_eq!((command_bytes(&first), command_bytes(&second)), (LARGE, 0));
    cluster.node(2).receive(1, first);
    cluster.node(2).receive(1, second);
    cluster.paused = [3].into();
    cluster.run(DELAY_MS);
    assert_eq!(cluster.slots_of(request(1, 1)), [3]);
    assert_eq!(cluster.payload(3).command(), Some(&Data::from(vec![7; LARGE])));
}

#[test]
fn a_recorder_that_lacks_the_omitted_bytes_records_nothing_and_gets_them() {
    let (mut cluster, _, second) = displaced_large_command();
    cluster.node(2).receive(1, second);
    assert_eq!(cluster.node(2).last(), 2);
    assert!(bodies(cluster.node(2)).any(|body| *body == Body::Lacks(vec![request(1, 1)])));
    cluster.paused = [3].into();
    cluster.run(3 * DELAY_MS);
    assert_eq!(cluster.payload(3).command(), Some(&Data::from(vec![7; LARGE])));
}

#[test]
fn a_recorder_forgets_the_bytes_of_a_command_that_was_decided_long_ago() {
    let mut cluster = three_voters();
    cluster.node(1).step(Input::Propose { id: request(1, 1), data: Data::from(vec![7; LARGE]) });
    let mut late = runs_to_2(&mut cluster).remove(0);
    cluster.node(2).receive(1, late.clone());
    let Body::RecordRun(entries) = &late.body else { unreachable!() };
    let omit = |entry: &consensus_api::SharedEntry| {
        let Payload::Hedged { id, serial, .. } = entry.payload else { unreachable!() };
        Arc::new(Entry { payload: Payload::Hedged { id, data: Data::default(), serial }, ..Entry::clone(entry) })
    };
    (late.body, late.omitted) = (Body::RecordRun(entries.iter().map(omit).collect()), vec![request(1, 1)]);
    let mut lacks_it_after = |numbers: std::ops::Range<u64>| {
        for number in numbers {
            cluster.node(1).step(Input::Propose { id: request(1, number), data: Data::from(vec![7; 512 << 10]) });
            cluster.run(DELAY_MS);
        }
        cluster.node(2).receive(1, late.clone());
        bodies(cluster.node(2)).any(|body| matches!(body, Body::Lacks(_)))
    };
    assert!(!lacks_it_after(2..6), "a late copy finds the bytes");
    assert!(lacks_it_after(6..12));
}

#[test]
fn a_node_that_hedges_also_proposes_the_command_of_the_leader_that_came_too_late() {
    let mut cluster = three_voters();
    cluster.node(1).propose(1);
    let late = runs_to_2(&mut cluster).remove(0);
    displace(&mut cluster);
    cluster.node(2).receive(1, late);
    cluster.node(2).propose(2);
    cluster.run(DELAY_MS);
    assert_eq!((cluster.slots_of(request(1, 1)), cluster.slots_of(request(2, 2))), (vec![3], vec![4]));
}

#[test]
fn the_leader_does_not_propose_again_what_a_hedge_has_decided() {
    let mut cluster = three_voters();
    cluster.node(1).receive(2, message(Body::Forward(vec![value(2)])));
    cluster.node(1).receive(3, message(Body::Forward(vec![value(3)])));
    assert_eq!(runs_to_2(&mut cluster).len(), 2);
    cluster.node(1).receive(2, learned(2, value(3)));
    assert_eq!(runs_to_2(&mut cluster).len(), 1, "the command of node 2 has lost its slot");
    cluster.node(1).receive(2, learned(3, value(1)));
    assert_eq!(runs_to_2(&mut cluster), [], "the command of node 3 has lost its slot too, but is decided");
}

#[test]
fn a_hedge_that_has_lost_to_a_fetched_value_of_the_leader_is_forwarded_again() {
    let mut node = follower();
    node.propose(1);
    node.tick(DELAY_MS);
    node.sent();
    let Body::RecordRun(entries) = record_run(2, value(1)).body else { unreachable!() };
    node.receive(3, message(Body::Learned(Learned { page: Page::Entries(entries), completes: None })));
    assert!(bodies(&node).any(|body| matches!(body, Body::Forward(_))));
}

#[test]
fn the_slots_of_hedges_do_not_use_up_the_window_of_the_leader() {
    let mut leader = three_voters_with(|config| config.limits.uncommitted_entries_max = 2).into_node(1);
    (2..=3).for_each(|slot| leader.receive(2, record(slot, 4, proposal(5, 2))));
    leader.propose(1);
    assert_eq!(leader.last(), 4);
}

#[test]
fn the_leader_gives_no_slot_to_a_command_that_it_cannot_send_soon() {
    let mut leader = three_voters_with(|config| config.limits.inflight_bytes_max = 1).into_node(1);
    (1..=5).for_each(|sequence| leader.propose(sequence));
    assert_eq!((leader.last(), leader.rejections()), (2, vec![]));
}
